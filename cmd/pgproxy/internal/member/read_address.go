package member

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// readAddresses returns the configured virtual IPs for reads.
func readAddresses(c *configs.Config) (all []proxy.ReadAddress) {
	for i := range c.VIP {
		if p, err := netip.ParsePrefix(c.VIP[i].Address); err == nil && c.VIP[i].Role == vip.RoleStandby {
			all = append(all, proxy.ReadAddress{Addr: p.Addr(), StandbysOnly: c.VIP[i].Fallback == vip.FallbackNone})
		}
	}
	return all
}

// lagTracker tracks whether this host's standby lags too much to hold a virtual IP for reads, and for how
// long.
type lagTracker struct {
	mu struct {
		sync.Mutex
		since   time.Time // when the lag began to exceed the limit; zero if it does not
		standby time.Time // last time that the cluster state listed the server as a standby
	}
}

// reads compares the observed lag with maxLag and returns the result for the member's report.
func (l *lagTracker) reads(o cluster.Observation, maxLag time.Duration) cluster.Reads {
	l.mu.Lock()
	defer l.mu.Unlock()
	if maxLag <= 0 || o.LagSeconds <= maxLag.Seconds() {
		l.mu.since = time.Time{}
		return cluster.Reads{Near: maxLag <= 0 || o.LagSeconds < maxLag.Seconds()/2}
	}
	if l.mu.since.IsZero() {
		l.mu.since = time.Now()
	}
	return cluster.Reads{Late: max(time.Since(l.mu.since), 1)}
}

// standbyUntil returns when the backend was last seen as a standby, if it is now the primary or a failover or
// switchover is running. Otherwise it returns the zero time. Any running operation counts, whichever server
// it promotes, because the leader reassigns the virtual IP for reads at the same moment as it records the new
// primary.
func (l *lagTracker) standbyUntil(s *cluster.State, backend string) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := s.Backend(backend)
	if b != nil && b.Role == cluster.RoleStandby {
		l.mu.standby = time.Now()
	}
	if s.Primary == backend || s.Operation != nil {
		return l.mu.standby
	}
	return time.Time{}
}

// addReadStatus sets Link.Reads for each virtual IP for reads. links has an entry for each of cfgs.
func (m *member) addReadStatus(cfgs []vip.Config, links []cluster.Link) {
	if !slices.ContainsFunc(cfgs, func(c vip.Config) bool { return c.Role == vip.RoleStandby }) {
		return
	}
	reads := m.lag.reads(m.main.monitor.Observations()[m.running().managedBackend()], m.running().Balance.MaxLag)
	standbyUntil := m.lag.standbyUntil(m.main.watchdog.State(), m.running().managedBackend())
	for i := range links {
		if cfgs[i].Role == vip.RoleStandby {
			own := reads
			own.StandbysOnly = cfgs[i].Fallback == vip.FallbackNone
			if p, err := netip.ParsePrefix(links[i].Address); err == nil && links[i].Held && !standbyUntil.IsZero() {
				own.Promoted = m.server.HasSessionsAt(p.Addr(), standbyUntil)
			}
			links[i].Reads = &own
		}
	}
}
