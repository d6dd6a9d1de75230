package member

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/watchdog"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// moveWait limits each of the waits during a shutdown: for the virtual IPs to move, for the leadership
// transfer, and for handing back the vote.
const moveWait = 3 * time.Second

// releaseAddresses lets the leader move this member's virtual IPs before a shutdown. It first waits up to
// hold.drain for work in the sessions on those IPs to finish. If no other member is available, the IPs stay.
// It returns true if no virtual IP is assigned to this member any more.
func (m *member) releaseAddresses(ctx context.Context) bool {
	held := m.heldAddresses()
	moves := len(held) > 0 && m.anotherMemberAvailable(ctx)
	if moves && m.server != nil {
		within, cancel := context.WithTimeout(ctx, m.running().Hold.Drain)
		m.server.DrainAddrs(within, held)
		cancel()
	}
	m.leaving.Store(true)
	m.main.watchdog.Nudge()
	ctx, cancel := context.WithTimeout(ctx, moveWait)
	defer cancel()
	for moves {
		changed := m.main.watchdog.Changed()
		if len(m.heldAddresses()) == 0 {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			moves = false
		}
	}
	if m.server != nil {
		m.server.ResumeAddrs()
	}
	return len(held) == 0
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
// virtual IP.
func (m *member) anotherMemberAvailable(ctx context.Context) bool {
	return slices.ContainsFunc(m.main.watchdog.Status(ctx).Members, func(o watchdog.MemberStatus) bool {
		return o.Name != m.cfg.Name && !o.Witness && (o.State == watchdog.StateLeader || o.State == watchdog.StateFollower)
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
