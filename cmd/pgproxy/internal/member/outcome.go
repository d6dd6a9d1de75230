package member

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/outcome"
)

// newWriteWatcher returns the component that observes whether clients can write, or nil on a witness. For
// byReload, see stackDeps.
func (s *stack) newWriteWatcher(byReload bool) *outcome.Watcher {
	if s.cfg.Witness() {
		return nil
	}
	var lastWorked time.Time
	if !byReload {
		lastWorked = s.watchdog.LastMajority()
	}
	return outcome.New(outcome.Deps{
		State: s.watchdog.State, Traffic: s.upstream.Traffic, Suspect: s.suspectsWrites, Probe: s.upstream.ProbeWrite,
		Leased: func(primary string) (lease, usable bool) {
			return time.Now().Before(s.watchdog.LeaseEnd()), s.lease().Left(primary) > 0
		},
		Responds: s.responds,
		Changed:  s.watchdog.Nudge, LastWorked: lastWorked, Logger: s.log,
	})
}

// responds reports whether a server has responded to this member's last health check.
func (s *stack) responds(backend string) bool { return s.monitor.Observations()[backend].Alive }

// newCut returns the component that sends the clients to another site, or nil on a witness.
func (m *member) newCut() *outcome.Cut {
	if m.cfg.Witness() {
		return nil
	}
	return &outcome.Cut{
		Member: m.cfg.Name, State: m.main.watchdog.State, Reports: m.main.watchdog.AllReports, Responds: m.main.responds,
		TurnAway: m.proxyServer.TurnAway, Readmit: m.proxyServer.Readmit, Logger: m.main.log,
	}
}

// outcome returns this member's observation of writes, or nil for a witness and for a cluster without
// backends.
func (s *stack) outcome() *cluster.Outcome {
	if s.writes == nil || !s.running.Load().HasMain() {
		return nil
	}
	return s.writes.Outcome()
}

// suspectsWrites reports whether the health checks, the primary's agent or another member give a reason for a write probe.
func (s *stack) suspectsWrites(primary string) bool {
	if o, ok := s.monitor.Observations()[primary]; ok && (!o.Ready || o.LoginRefused != "" || o.CommitWaits) {
		return true
	}
	return s.watchdog.WritesFail() || s.host.suspectsWrites(primary)
}

// connectTo opens a connection to the client port of a virtual IP and closes it, as a load balancer's check does.
func (m *member) connectTo(ctx context.Context, address string) error {
	prefix, err := netip.ParsePrefix(address)
	if err != nil {
		return err
	}
	_, port, err := net.SplitHostPort(m.cfg.Listen.Address)
	if err != nil {
		return err
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(prefix.Addr().String(), port))
	if err != nil {
		return err
	}
	return conn.Close()
}

// addressFailurePenalty is how long a member is skipped for a virtual IP after it failed to add that IP to
// its interface.
const addressFailurePenalty = time.Minute

// missingAddresses tracks the virtual IPs that are assigned to this member but have not appeared on its
// interface.
type missingAddresses struct {
	mu struct {
		sync.Mutex
		since, failed map[string]time.Time
	}
}

// complete sets Missing and Failed in each link. wanted returns the time until which this member may hold an
// address. After that time the address does not count as missing, because a member without a lease must not
// hold any address.
func (a *missingAddresses) complete(links []cluster.Link, wanted func(address string) time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.since == nil {
		a.mu.since, a.mu.failed = make(map[string]time.Time), make(map[string]time.Time)
	}
	now := time.Now()
	for i := range links {
		l := &links[i]
		if l.Held {
			delete(a.mu.failed, l.Address)
		}
		if l.Held || !now.Before(wanted(l.Address)) {
			delete(a.mu.since, l.Address)
		} else if since, ok := a.mu.since[l.Address]; !ok {
			a.mu.since[l.Address] = now
		} else if l.Missing = now.Sub(since); l.Missing >= timing.OutageAfter && l.Foreign == "" {
			// This member has failed to acquire the address in time. That does not count as its failure if a
			// host outside the cluster (l.Foreign) is using the address.
			a.mu.failed[l.Address] = now
		}
		l.Failed = now.Sub(a.mu.failed[l.Address]) < addressFailurePenalty
	}
}
