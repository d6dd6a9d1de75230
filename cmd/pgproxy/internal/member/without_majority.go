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
	if time.Since(c.leaseEnd()) >= pcp.CutOffAfter {
		return c.LastKnownState()
	}
	return c.Watchdog.State()
}

// foreignSlots returns the replication slots that this host's server keeps for backends outside the file.
func (s *stack) foreignSlots() []string {
	if s.cfg.Agent == nil {
		return nil
	}
	var listed []string
	for _, b := range s.cfg.Backends {
		listed = append(listed, b.Name)
	}
	return agent.ForeignSlots(s.cfg.Agent.DataDirectory, listed)
}
