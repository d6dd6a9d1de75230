package member

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/outcome"
)

// newOutcome creates the components that observe whether clients can connect and write.
func (m *member) newOutcome() {
	m.reach = &outcome.Reach{Member: m.cfg.Name, State: m.watchdog.State, Connect: m.connectTo}
	if m.server == nil {
		return
	}
	m.writes = outcome.New(outcome.Deps{
		State: m.watchdog.State, Traffic: m.server.Traffic, Suspect: m.suspectsWrites, Probe: m.server.ProbeWrite,
		Leased: func(primary string) (lease, usable bool) {
			return time.Now().Before(m.watchdog.LeaseEnd()), m.watchdog.Left(primary) > 0
		},
		Responds: func(primary string) bool { return m.monitor.Observations()[primary].Alive },
		Changed:  m.watchdog.Nudge, LastWorked: m.watchdog.LastMajority(), Logger: m.log,
	})
}

// outcome returns this member's observation of writes, or nil for a witness.
func (m *member) outcome() *cluster.Outcome {
	if m.writes == nil {
		return nil
	}
	return m.writes.Outcome()
}

// suspectsWrites reports whether the health checks, the primary's agent or another member give a reason for a write probe.
func (m *member) suspectsWrites(primary string) bool {
	if o, ok := m.monitor.Observations()[primary]; ok && (!o.Ready || o.LoginRefused != "" || o.CommitWaits) {
		return true
	}
	return m.watchdog.WritesFail() || m.agent != nil && m.ownBackend() == primary && m.agent.SuspectsWrites()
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
		} else if l.Missing = now.Sub(since); l.Missing >= cluster.OutageAfter && l.Foreign == "" {
			// This member has failed to acquire the address in time. That does not count as its failure if a
			// host outside the cluster (l.Foreign) is using the address.
			a.mu.failed[l.Address] = now
		}
		l.Failed = now.Sub(a.mu.failed[l.Address]) < addressFailurePenalty
	}
}
