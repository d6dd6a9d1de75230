package scenario

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	lookEvery   = 500 * time.Millisecond // interval at which the operator looks at the cluster
	lookTimeout = 5 * time.Second
	patience    = 8 * time.Second // how long the operator leaves a problem to pgproxy
)

func viewOf(ctx context.Context, h *rig.Host) (clusterstatus.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	return h.Status(ctx)
}

func votes(s clusterstatus.Status, h *rig.Host) bool {
	return slices.ContainsFunc(s.Watchdog.Members, func(m clusterstatus.Member) bool { return m.Name == h.Name && m.Votes() })
}

func statusOf(ctx context.Context, h *rig.Host) string {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	text, _ := h.PCP(ctx, "status") // the command fails if there is a problem
	return text
}

func (o *operator) statusOfAll(ctx context.Context) string {
	var b strings.Builder
	for _, h := range o.Hosts {
		if h.IsOff() {
			fmt.Fprintf(&b, "-- %s is off\n", h.Name)
		} else {
			fmt.Fprintf(&b, "-- status on %s\n%s", h.Name, statusOf(ctx, h))
		}
	}
	return b.String()
}

// oftenSilent is a problem that the faults of earlier rounds cause. It has no remedy, and lasts for up to ten minutes.
const oftenSilent = "often_silent"

// rebuildAdvice matches the problems of a server that has no data or is in quarantine.
var rebuildAdvice = regexp.MustCompile(`pgproxy recover|an operator must (inspect|decide)`)

// tend takes the steps that follow the end of a fault: it switches hosts on, corrects a differing key that keeps the
// cluster from recovering, and rebuilds the servers or moves the primary if status asks for that. It returns the
// problems that remain.
func (o *operator) tend(ctx context.Context) error {
	if !o.tookOver {
		if err := each(o.Hosts, (*rig.Host).SwitchOn); err != nil {
			return err
		}
	}
	key := &o.chaos.key
	if key.host != nil && key.name == modeKey && key.reported && !key.host.IsOff() && o.hasLasted(modeKey, writesReturn) {
		o.Log("  the operator corrects %s", key.name)
		return errors.Join(errors.New("a member is restarting"), key.correct(ctx))
	}
	leader := o.Cluster.Leader(ctx)
	if leader == nil {
		return errors.New("no member leads")
	}
	v, err := viewOf(ctx, leader)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(o.Hosts, func(h *rig.Host) bool { return !h.IsOff() && !votes(v, h) }); i >= 0 {
		return fmt.Errorf("%s has no vote", o.Hosts[i].Name)
	}
	if i := slices.IndexFunc(o.Hosts, (*rig.Host).IsOff); i >= 0 { // after a takeover, one host at a time
		return errors.Join(fmt.Errorf("%s is starting", o.Hosts[i].Name), o.Hosts[i].SwitchOn())
	}
	for i, p := range slices.Concat(v.Trouble, v.Notes) {
		if rebuildAdvice.MatchString(p.Reason) && o.hasLasted(p.Node, patience) {
			return errors.Join(errors.New(p.Reason), o.run(ctx, leader, "recover", p.Node, "--yes"))
		}
		if p.Kind == "site_majority" && o.hasLasted(p.Kind, patience/2) {
			return errors.Join(errors.New(p.Reason), o.returnPrimary(ctx))
		}
		if p.Kind == "slot_lost" && o.chaos.slots != nil { // see checkConsumers
			continue
		}
		if p.Kind == oftenSilent {
			continue
		}
		// A new problem is a note at first, but the next round must not begin without a synchronous standby.
		if !key.explains(p) && (i < len(v.Trouble) || p.Kind == "unprotected" || strings.HasPrefix(p.Kind, "site_")) {
			err = errors.Join(err, fmt.Errorf("status shows %s %s: %s", p.Kind, p.Node, p.Reason))
		}
	}
	return err
}

// hasLasted reports whether the given time has passed since the first call for a subject. If so, the next call counts as
// the first.
func (o *operator) hasLasted(subject string, length time.Duration) bool {
	since, known := o.noticed[subject]
	if !known {
		o.noticed[subject] = time.Now()
	} else if time.Since(since) >= length {
		delete(o.noticed, subject)
		return true
	}
	return false
}

// requireAgents corrects a differing failover.mode before an operation that needs the agents of all hosts.
func (o *operator) requireAgents(ctx context.Context) error {
	key := &o.chaos.key
	if key.host == nil || key.name != modeKey {
		return nil
	}
	o.Log("  the operator corrects %s", key.name)
	return errors.Join(key.correct(ctx), o.chaos.settle(ctx, o.Run))
}
