package member

import (
	"time"

	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/watchdog"
)

// shownCluster is the cluster as operators see it. A member that has restarted without a majority shows the state
// in its data_dir, but only while its responses also say that the state may be stale.
type shownCluster struct {
	*watchdog.Watchdog
	leaseEnd func() time.Time
}

// State implements pcp.Cluster.
func (c shownCluster) State() *cluster.State {
	if !c.LeaseEnd().IsZero() {
		return c.Watchdog.State()
	}
	shown := *c.Watchdog.State()
	if time.Since(c.leaseEnd()) >= pcp.CutOffAfter {
		shown = *c.LastKnownState()
	}
	shown.Tolerance = 0 // a member that has not had a lease is in no silence
	return &shown
}

// founderCheck returns the value of watchdog.Deps.CheckFounder.
func (s *stack) founderCheck() func() error {
	if s.cfg.Agent == nil {
		return nil
	}
	var listed []string
	for _, b := range s.cfg.Backends {
		if b.Agent == "" || b.Agent == s.cfg.Name {
			listed = append(listed, b.Name)
		}
	}
	return func() error { return agent.CheckFounder(s.cfg.Agent.DataDirectory, listed) }
}
