package member

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/watchdog"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// moveWait limits each of the waits during a shutdown: for the virtual IPs to move, for the leadership
// transfer, and for handing back the vote.
const moveWait = timing.HandoverWait

// releaseAddresses lets the leader move this member's virtual IPs before a shutdown. It first lets the
// transactions on those IPs finish. If no other member is available, the IPs stay and all sessions finish,
// because their clients have no other member to connect to. It returns true if no virtual IP is assigned to
// this member any more.
func (m *member) releaseAddresses(ctx context.Context) bool {
	cfg := m.running()
	limit := max(cfg.Listen.Drain, cfg.Hold.Drain)
	// The sessions on the host's own address get their listen.drain after the virtual IPs have moved.
	m.notifySystemd(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", (limit + cfg.Listen.Drain + afterMoveLimit).Microseconds()))
	m.draining.Lock()
	defer m.draining.Unlock()
	stays := false
	switch {
	case m.server == nil || len(m.heldAddresses()) == 0:
		// The listener closes at once, so that a load balancer or the client itself chooses another pgproxy.
	case m.anotherMemberAvailable(ctx):
		m.finishTransactions(ctx, proxy.Finish{Addrs: m.heldAddresses, Limit: limit, Hold: cfg.Hold.Drain})
	default:
		m.finishTransactions(ctx, proxy.Finish{Limit: cfg.Listen.Drain, Hold: cfg.Hold.Drain})
		m.server.LeaveAll()
		stays = true
	}
	m.leaving.Store(true)
	m.main.watchdog.Nudge()
	if stays {
		return false
	}
	moved := m.awaitMove(ctx, func() bool { return len(m.heldAddresses()) == 0 })
	if !moved && m.server != nil {
		m.server.ResumeAddrs()
	}
	return moved
}

// finishTransactions lets the transactions that f selects finish, and keeps their sessions from starting more.
func (m *member) finishTransactions(ctx context.Context, f proxy.Finish) {
	m.log.Info("waiting for running transactions to finish", "limit", f.Limit)
	if n := m.server.FinishTransactions(ctx, f); n > 0 {
		m.log.Warn("some transactions did not finish in time and will be ended; see listen.drain", "sessions", n)
	}
}

// awaitMove waits up to moveWait until moved returns true, and returns its last result. moved may depend on the
// cluster state and on the status of the virtual IPs.
func (m *member) awaitMove(ctx context.Context, moved func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, moveWait)
	defer cancel()
	for {
		state, links := m.main.watchdog.Changed(), m.addresses.LinkChanged()
		if moved() {
			return true
		}
		select {
		case <-state:
		case <-links:
		case <-ctx.Done():
			return false
		}
	}
}

// drainForMove lets the transactions on a virtual IP finish before an operator moves it. The sessions then wait
// until the address has left this host, or for moveWait if it stays.
func (m *member) drainForMove(ctx context.Context, address string) {
	p, err := netip.ParsePrefix(address)
	if err != nil || m.server == nil || !m.draining.TryLock() { // the operator's move overrides a running drain
		return
	}
	cfg := m.running()
	m.finishTransactions(ctx, proxy.Finish{
		Addrs: func() []netip.Addr { return []netip.Addr{p.Addr()} },
		Limit: min(max(cfg.Listen.Drain, cfg.Hold.Drain), pcp.MaxMoveDrain), Hold: cfg.Hold.Drain,
	})
	go func() {
		defer m.draining.Unlock()
		defer m.server.ResumeAddrs()
		m.awaitMove(context.WithoutCancel(ctx), func() bool {
			_, links := m.addresses.Links()
			return !slices.ContainsFunc(links, func(l cluster.Link) bool { return l.Address == address && l.Held })
		})
	}()
}

// heldAddresses returns the virtual IPs that the cluster state assigns to this member.
func (m *member) heldAddresses() (all []netip.Addr) {
	for _, a := range m.main.watchdog.State().Addresses {
		if a.Holder == m.cfg.Name {
			if p, err := netip.ParsePrefix(a.Address); err == nil { // the address was validated with the configuration
				all = append(all, p.Addr().Unmap())
			}
		}
	}
	return all
}

// anotherMemberAvailable reports whether another connected member, other than a witness, could take over a
// virtual IP. A member at another site counts only if it lists one that this member holds.
func (m *member) anotherMemberAvailable(ctx context.Context) bool {
	s := m.main.watchdog.State()
	var reports cluster.Reports
	if s.HasSites() {
		asking, cancel := context.WithTimeout(ctx, moveWait)
		defer cancel()
		reports, _ = m.main.watchdog.AllReports(asking) // without a leader, no virtual IP can move
	}
	return slices.ContainsFunc(m.main.watchdog.Status(ctx).Members, func(o watchdog.MemberStatus) bool {
		shares := func(a cluster.Address) bool { return a.Holder == m.cfg.Name && reports[o.Name].Link(a.Address) != nil }
		return o.Name != m.cfg.Name && !o.Witness && (o.State == watchdog.StateLeader || o.State == watchdog.StateFollower) &&
			(s.MemberSite(o.Name) == s.MemberSite(m.cfg.Name) || slices.ContainsFunc(s.Addresses, shares))
	})
}

// onAddressMoved ends the sessions on a virtual IP that is no longer assigned to this member, or that a reload
// has removed.
func (m *member) onAddressMoved(address string) {
	a := m.main.watchdog.State().Address(address)
	removed := !slices.ContainsFunc(m.running().VIP, func(c vip.Config) bool { return c.Address == address })
	if p, err := netip.ParsePrefix(address); err == nil && m.server != nil && (removed || a != nil && a.Holder != m.cfg.Name) {
		m.server.Leave(p.Addr().Unmap())
	}
}

// transferLeadership hands leadership to another member, if this member is the leader and another voter
// exists.
func (m *member) transferLeadership(ctx context.Context) {
	if _, _, leads := m.main.watchdog.Leading(); !leads || len(m.main.watchdog.Voters()) < 2 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, moveWait)
	defer cancel()
	if err := m.main.watchdog.Transfer(ctx); err != nil {
		m.log.Warn("leadership transfer failed", "err", err)
	}
}

// leaveCluster lets the other of two members continue without this one.
func (m *member) leaveCluster(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, moveWait)
	defer cancel()
	if err := m.main.watchdog.Leave(ctx); err != nil {
		m.log.Warn("the other member may lose its majority", "err", err)
	}
}
