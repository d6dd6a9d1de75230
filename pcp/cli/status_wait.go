package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
)

// waitInterval is the time between two queries of status --wait.
const waitInterval = 250 * time.Millisecond

// awaitReport queries the status until nothing is missing or the time is up, and returns the last result. The member
// may be unreachable meanwhile.
func (c *console) awaitReport(ctx context.Context, wait time.Duration) (report, error) {
	for deadline := time.Now().Add(wait); ; {
		s, err := c.readReport(ctx)
		if err == nil && s.missing() == nil || !time.Now().Before(deadline) {
			return s, err
		}
		if !sleep.For(ctx, min(waitInterval, time.Until(deadline))) {
			return nil, errors.New("interrupted")
		}
	}
}

// waitVerdict returns the error that determines the exit status of status --wait.
func waitVerdict(s report, wait time.Duration) error {
	missing := s.missing()
	if missing == nil {
		return nil
	}
	err := fmt.Errorf("not ready after %v: %s", wait, missing.Error()) // It must not count as printed.
	if _, unknown := errors.AsType[unknownStatusError](s.verdict()); unknown {
		return unknownStatusError{err}
	}
	return err
}

func (s clusterStatus) missing() error {
	if err := s.verdict(); err != nil {
		return err
	}
	w := s.Watchdog
	for _, m := range w.Members {
		if m.State != "leader" && m.State != "follower" && m.State != "not a member" {
			return fmt.Errorf("member %s is %s", m.Name, m.State)
		}
	}
	switch {
	case w.Operation != nil:
		return fmt.Errorf("a %s is in progress", w.Operation.Kind)
	case s.Primary == "" && len(s.Nodes) > 0 && !s.standbyCluster():
		return errors.New("there is no primary")
	}
	for _, n := range s.Nodes {
		switch {
		case n.ReplicationState == "up to date": // the passive copy of a DRBD disk
		case n.Status != "up":
			return fmt.Errorf("%s has the status %s", n.Name, n.Status)
		case s.Primary != "" && n.Name != s.Primary && n.ReplicationState != "streaming":
			return fmt.Errorf("%s does not stream from the primary", n.Name)
		}
	}
	return nil
}

func (o overview) missing() error {
	for _, c := range o.Clusters {
		if err := c.missing(); err != nil {
			return fmt.Errorf("cluster %s: %w", c.Cluster, err)
		}
	}
	if o.Members != nil {
		return o.Members.missing()
	}
	return nil
}
