package watchdog

import (
	"context"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

const limitWindow = 30 * time.Second

// firewall stands in front of the members' ports, and records the attempts to connect.
type firewall struct {
	limits  atomic.Bool // like ufw limit, it rejects the sixth attempt in limitWindow, and counts the rejected ones too
	rejects atomic.Pointer[string]
	drops   atomic.Pointer[string]
	ignores atomic.Pointer[string] // the connections to this member open, but its process does not accept them

	mu       sync.Mutex
	attempts map[[2]string][]time.Time // by member and address
}

// behindFirewall returns a cluster whose start is more than a limitWindow ago.
func behindFirewall(t *testing.T) (*group, *member, *firewall) {
	g, f := newGroup(t, "h1", "h2", "h3"), &firewall{attempts: map[[2]string][]time.Time{}}
	for _, m := range g.members {
		m.before = func(w *Watchdog) {
			dial := w.dialer
			w.dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
				recent, to := f.record(m.name, address), address[:len("h1")]
				switch {
				case f.limits.Load() && recent >= 6 || valueOf(&f.rejects) == to:
					return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
				case valueOf(&f.drops) == to:
					<-ctx.Done()
					return nil, &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
				case valueOf(&f.ignores) == to:
					conn, _ := net.Pipe()
					return conn, nil
				}
				return dial(ctx, network, address)
			}
		}
	}
	leader := g.lease()
	time.Sleep(limitWindow + time.Second)
	return g, leader, f
}

// record adds an attempt, and returns the number of attempts in the window that ends with it.
func (f *firewall) record(from, address string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	pair := [2]string{from, address}
	f.attempts[pair] = append(f.attempts[pair], time.Now())
	return inWindow(f.attempts[pair])
}

func inWindow(times []time.Time) int {
	return len(times) - slices.IndexFunc(times, func(at time.Time) bool { return times[len(times)-1].Sub(at) < limitWindow })
}

// busiest returns the highest number of attempts of one pair in a limitWindow after the given time.
func (f *firewall) busiest(since time.Time) (most int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, times := range f.attempts {
		times = slices.DeleteFunc(slices.Clone(times), since.After)
		for i := range times {
			most = max(most, inWindow(times[:i+1]))
		}
	}
	return most
}

func (m *member) blockageTo(other *member) cluster.Blockage {
	return cluster.Report{MemberLinks: m.Links()}.BlockageToMember(other.name)
}

func TestRateOfConnections(t *testing.T) {
	for name, c := range map[string]struct {
		fault func(*group, *firewall, *member)
		most  int
		want  cluster.Traffic
	}{
		"no fault":             {func(*group, *firewall, *member) {}, 2, ""},
		"large packets lost":   {func(g *group, _ *firewall, m *member) { g.network.limit(9000, m.name) }, 3, cluster.LargePackets},
		"connections rejected": {func(_ *group, f *firewall, m *member) { f.rejects.Store(&m.name) }, 3, cluster.RejectedConnection},
		"connections dropped":  {func(_ *group, f *firewall, m *member) { f.drops.Store(&m.name) }, 3, cluster.SilentConnection},
		"nothing is accepted":  {func(_ *group, f *firewall, m *member) { f.ignores.Store(&m.name) }, 2, ""},
		"the member has ended": {func(_ *group, _ *firewall, m *member) { _ = m.stop() }, 3, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g, leader, f := behindFirewall(t)
				victim, began := g.followers(leader)[0], time.Now()
				c.fault(g, f, victim)
				for second := range 50 {
					time.Sleep(time.Second)
					if b := leader.blockageTo(victim); b.Of != c.want && (b.Of != "" || second >= 25) {
						t.Fatalf("after %d s, the blockage is %+v, want %q", second+1, b, c.want)
					}
				}
				if got := f.busiest(began); got > c.most {
					t.Errorf("a pair has made %d attempts in 30 s, want at most %d", got, c.most)
				}
				g.network.limit(0)
				f.rejects.Store(nil)
				f.drops.Store(nil)
				time.Sleep(timing.ConnectInterval * 5 / 3)
				if b := leader.blockageTo(victim); b.Lasted(0) {
					t.Errorf("after the repair, the blockage is %+v, want it to have ended", b)
				}
			})
		})
	}
}

func TestElectionBehindRateLimit(t *testing.T) {
	for _, after := range []time.Duration{0, 5 * time.Second, 10 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			g, old, f := behindFirewall(t)
			f.limits.Store(true)
			time.Sleep(after)
			old.cutOff()
			g.network.off.Store(old.name+":9000", true)
			began := time.Now()
			leader := g.next(old)
			for _, m := range g.followers(old) {
				m.propose(configure("a", m.name))
				g.until(m.name+" has a new lease", func() bool { return m.LeaseEnd().After(time.Now().Add(m.cfg.Lease / 2)) })
			}
			if took := time.Since(began); took > 3*time.Second {
				t.Errorf("%s has served both survivors after %v, want at most 3s", leader.name, took)
			}
		})
	}
}

// TestRefusedCheckDelaysNoElection connects for Raft just after a firewall has stopped rejecting the checks.
func TestRefusedCheckDelaysNoElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, old, f := behindFirewall(t)
		survivors := g.followers(old)
		a, b := survivors[0], survivors[1]
		f.rejects.Store(&b.name)
		g.until("several checks have failed", func() bool { return a.blockageTo(b).Lasted(22 * time.Second) })
		f.rejects.Store(nil)
		conn, err := a.dial(t.Context(), b.name, "", protocolRaft)
		if err != nil {
			t.Fatalf("Raft's connection fails with %v, want it to open at once", err)
		}
		conn.Close()
	})
}

// TestReturnAfterRefusals checks that the pauses end with the member's start, and that a rate limit does not keep it out.
func TestReturnAfterRefusals(t *testing.T) {
	for limited, within := range map[bool]time.Duration{false: time.Second, true: 50 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			g, leader, f := behindFirewall(t)
			f.limits.Store(limited)
			m := g.followers(leader)[0]
			if err := m.stop(); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * time.Second)
			m.start()
			began := time.Now()
			m.leases("a")
			g.until("all links are up", func() bool {
				return !slices.ContainsFunc(g.running(), func(m *member) bool { return m.linksIn(cluster.LinkDown) != "" })
			})
			if took := time.Since(began); took > within {
				t.Errorf("with a limit = %t, the member was back after %v, want at most %v", limited, took, within)
			}
		})
	}
}

// TestBriefRefusalCausesNoPause lets a firewall reject all of a member's traffic for less than the tolerance.
func TestBriefRefusalCausesNoPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader, f := behindFirewall(t)
		m := g.followers(leader)[0]
		f.rejects.Store(&leader.name)
		g.network.cut(m.name, leader.name)
		time.Sleep(3 * time.Second)
		f.rejects.Store(nil)
		g.network.heal()
		conn, err := m.dial(t.Context(), leader.name, "", protocolCall)
		if err != nil {
			t.Fatalf("the next connection fails with %v, want it to open at once", err)
		}
		conn.Close()
	})
}

func TestUnreachedAddressBringsTheCheckForward(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader, f := behindFirewall(t)
		holder, since := g.followers(leader)[0], time.Now()
		g.until("a check has just passed", func() bool {
			f.mu.Lock()
			defer f.mu.Unlock()
			return slices.ContainsFunc(f.attempts[[2]string{leader.name, holder.name + ":9000"}], since.Before)
		})
		f.rejects.Store(&holder.name)
		leader.report.Store(&cluster.Report{Unreached: []cluster.Unreached{{Holder: holder.name, For: time.Second}}})
		time.Sleep(3 * time.Second)
		if b := leader.blockageTo(holder); !b.Lasted(0) {
			t.Errorf("after 3 s, the blockage is %+v, want a lasting one", b)
		}
	})
}
