package watchdog

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// TestCutBetweenTwoMembersOnly checks that if only the link between two members is cut, the third member
// becomes the leader and all members get leases.
func TestCutBetweenTwoMembersOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		followers := g.followers(leader)
		lost, third := followers[0], followers[1]
		time.Sleep(2 * g.cfg.Lease) // a new leader does not hand over during its first two leases
		began := time.Now()
		g.network.cut(leader.name, lost.name)
		g.until("the member that hears both leads", func() bool {
			_, _, leads := third.Leading()
			return leads
		})
		for _, m := range g.running() {
			g.until(m.name+" has a lease of the new leader", func() bool { return m.Left("a") > time.Until(began.Add(g.cfg.Lease)) })
		}
		if took := time.Since(began); took > g.cfg.Lease*3/2 {
			t.Errorf("it took %v", took)
		}
		if !lost.QuorumUntil().After(began) {
			t.Error("it had nobody to ask for the state")
		}
	})
}

// TestReturningMember checks that a member that reaches a follower a moment before the leader does not move the
// leadership. If it still does not reach the leader a lease later, the follower leads.
func TestReturningMember(t *testing.T) {
	for _, absence := range []string{"stopped", "cut off"} {
		for _, lasting := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, lasting=%t", absence, lasting), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					g, leader := newLeased(t)
					followers := g.followers(leader)
					away, want := followers[0], leader
					if absence == "stopped" {
						if err := away.stop(); err != nil {
							t.Fatal(err)
						}
					} else {
						away.cutOff()
					}
					time.Sleep(5 * g.cfg.Lease)
					g.network.healExcept(leader.name, away.name)
					if absence == "stopped" {
						away.start()
					}
					if lasting {
						want = followers[1]
					} else {
						time.Sleep(g.cfg.Lease / 2)
						g.network.heal()
					}
					time.Sleep(4 * g.cfg.Lease)
					if got := nameOf(away.leaderAddress()); got != want.name {
						t.Fatalf("%s follows %q, want %s", away.name, got, want.name)
					}
					g.undisturbed(want, 2*g.cfg.Lease)
				})
			})
		}
	}
}

// TestOneThatIsCutOffIsVouchedForByNobody checks that no peer confirms the primary of an isolated member, so
// that the primary is eventually fenced.
func TestOneThatIsCutOffIsVouchedForByNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		lost := g.followers(leader)[0]
		lost.cutOff()
		g.until("it looks for a leader", func() bool { return lost.leaderAddress() == "" })
		lost.confirmPrimaryWithPeers(t.Context(), lost.node.Load(), helloRequest{Stranded: true})
		if lost.QuorumUntil() != lost.LeaseEnd() {
			t.Error("somebody has vouched for it")
		}
	})
}

// TestNobodyVouchesForAnotherPrimary checks that peers confirm a member's primary only if they have the same
// one.
func TestNobodyVouchesForAnotherPrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		m := g.followers(leader)[0]
		n := m.node.Load()
		g.until("the others, that have the same primary and a leader, vouch for it", func() bool {
			m.confirmPrimaryWithPeers(t.Context(), n, helloRequest{Stranded: true})
			return m.confirmedByPeer.Load() != nil
		})
		m.confirmedByPeer.Store(nil)
		old := *m.State()
		old.Primary = "b"
		m.state.Store(&old)
		m.confirmPrimaryWithPeers(t.Context(), n, helloRequest{Stranded: true})
		if m.confirmedByPeer.Load() != nil {
			t.Error("a primary is vouched for that is none")
		}
	})
}

// TestLeaderHandsOverToOthersOnly checks that the leader does not become its own handover candidate. A
// stranded member may reach the leader itself without receiving its responses.
func TestLeaderHandsOverToOthersOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		over, end := context.WithCancel(t.Context())
		end()
		l := leader.newLeadership(leader.node.Load(), over.Done(), end)
		for _, m := range g.running() {
			// fails because this leadership has ended
			_, _ = l.lease(over, m.name, leaseRequest{ID: m.node.Load().id, Boot: "b", Seq: 1, Stranded: []string{"h9"}})
			if asked := len(l.handoverCandidate) == 1; asked != (m != leader) {
				t.Errorf("%s leads; whether %s hears more is asked: %t", leader.name, m.name, asked)
			}
			for len(l.handoverCandidate) > 0 {
				<-l.handoverCandidate
			}
		}
	})
}
