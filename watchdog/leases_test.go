package watchdog

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/watchdog/lease"
)

// newLeased starts three members that hold leases on backend a, and returns them with their leader.
func newLeased(t *testing.T) (g *group, leader *member) {
	t.Helper()
	g = newGroup(t, "h1", "h2", "h3")
	return g, g.lease()
}

// lease starts all members and waits until they hold leases on backend a.
func (g *group) lease() (leader *member) {
	g.t.Helper()
	g.start()
	leader = g.leader()
	leader.propose(configure("a", "b"))
	leader.propose(adopt("a"))
	for _, m := range g.running() {
		m.leases("a")
	}
	return leader
}

func TestFollowerThatIsCutOffLosesItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		lost := g.followers(leader)[0]
		lost.cutOff()
		time.Sleep(g.cfg.Lease)
		if left := lost.Left("a"); left > 0 {
			t.Errorf("it has a lease for %v more", left)
		}
		if err := lost.Confirm(t.Context(), Check{Primary: "a"}); err == nil {
			t.Error("what nobody can know is confirmed")
		}
		if _, _, leads := leader.Leading(); !leads {
			t.Error("the leader leads no more")
		}
		leader.leases("a")
		g.network.heal()
		lost.leases("a")
	})
}

// TestReportsStayFresh checks that the leader's reports of healthy members stay recent under any lease. An
// outdated one would be recorded as an outage.
func TestReportsStayFresh(t *testing.T) {
	for _, length := range []time.Duration{Default().Lease, 13 * time.Second, timing.MaxLease} {
		t.Run(length.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, "h1", "h2", "h3")
				g.cfg.Lease = length
				leader := g.lease()
				for range 200 {
					time.Sleep(100 * time.Millisecond)
					for name := range g.members {
						if r := leader.Reports()[name]; time.Since(r.At) > timing.MaxReportInterval {
							t.Fatalf("the report of %s is %v old, want at most %v", name, time.Since(r.At), timing.MaxReportInterval)
						}
					}
				}
			})
		})
	}
}

func TestLeaderThatIsCutOffGrantsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, old := newLeased(t)
		old.cutOff()
		cut := time.Now()
		g.until("the old leader leads no more", func() bool { _, _, leads := old.Leading(); return !leads })
		if took := time.Since(cut); took > g.cfg.Heartbeat*5/4 {
			t.Errorf("it has led for %v more", took)
		}
		leader := g.next(old)
		if took := time.Since(cut); took > 4*g.cfg.Heartbeat {
			t.Errorf("nobody led for %v", took)
		}
		leader.leases("a")
		time.Sleep(time.Until(cut.Add(g.cfg.Lease)))
		if left := old.Left("a"); left > 0 {
			t.Errorf("the old leader has a lease for %v more", left)
		}
		before := leader.State().Epoch
		leader.propose(cluster.Command{Kind: cluster.KindSetFailover, At: time.Now(), Off: true})
		if old.State().Epoch != before {
			t.Error("a member that is cut off has learned of a new state")
		}
		g.network.heal()
		old.leases("a")
		g.until("the old leader has the state", func() bool { return old.State().Epoch == leader.State().Epoch })
	})
}

// TestNewLeaderWaitsForTheLeasesOfTheOldOne checks that a new leader waits out the leases of its predecessor.
// It has no record of them, and the old leader holds one itself.
func TestNewLeaderWaitsForTheLeasesOfTheOldOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, old := newLeased(t)
		for _, m := range g.followers(old) {
			m.acknowledge(t.Context())
		}
		old.cutOff()
		leader := g.next(old)
		elected := time.Now()
		s := leader.propose(cluster.Command{Kind: cluster.KindBegin, At: time.Now(), Backend: "a", Operation: cluster.Failover})
		if old.Left("a") <= 0 {
			t.Error("the old leader's lease has ended already: this test shows nothing")
		}
		g.until("the barrier is done", func() bool { done, _ := leader.BarrierPassed(s.Operation); return done })
		if left := old.Left("a"); left > 0 {
			t.Errorf("the barrier is done, and the old leader has a lease for %v more", left)
		}
		if took := time.Since(elected); took > lease.Stretched(g.cfg.Lease)+time.Millisecond {
			t.Errorf("the barrier took %v", took)
		}
	})
}

// TestBarrier checks rule S2 by driving a barrier as a failover does.
func TestBarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		time.Sleep(lease.Stretched(g.cfg.Lease)) // a new leader passes no barrier before this time
		silent := g.followers(leader)[0]
		silent.cutOff()
		cut := time.Now()
		s := leader.propose(cluster.Command{Kind: cluster.KindBegin, At: time.Now(), Backend: "a", Operation: cluster.Failover})
		if leader.Left("a") > 0 {
			t.Error("the leader holds a lease in the barrier")
		}
		if done, wait := leader.BarrierPassed(s.Operation); done != (wait <= 0) || wait > lease.Stretched(g.cfg.Lease) || done && silent.Left("a") > 0 {
			t.Errorf("at once: done %t, wait %v, the silent one has a lease for %v", done, wait, silent.Left("a"))
		}
		for _, m := range g.followers(silent) {
			g.until(m.name+" has no lease", func() bool { return m.Left("a") <= 0 })
			m.report.Store(&cluster.Report{BarrierAcknowledged: s.Operation.ID})
			m.Nudge()
		}
		g.until("only the silent one is missing", func() bool {
			missing := leader.Missing(s.Operation)
			return len(missing) == 0 || len(missing) == 1 && missing[0] == silent.name
		})
		g.until("the barrier is done", func() bool {
			done, _ := leader.BarrierPassed(s.Operation)
			if done && silent.Left("a") > 0 {
				t.Fatal("the barrier is done and a member holds a lease")
			}
			return done
		})
		if took := time.Since(cut); took > lease.Stretched(g.cfg.Lease)+time.Millisecond {
			t.Errorf("the barrier took %v", took)
		}
		for _, m := range g.followers(silent) {
			if !time.Now().Before(m.LeaseEnd()) {
				t.Errorf("%s may not hold addresses", m.name)
			}
			if m.Left("a") > 0 {
				t.Errorf("%s: a for %v", m.name, m.Left("a"))
			}
		}
	})
}

// TestBarrierIsDoneWhenAllAcknowledge checks that the barrier passes before the leases expire if all members
// acknowledge it.
func TestBarrierIsDoneWhenAllAcknowledge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		time.Sleep(lease.Stretched(g.cfg.Lease)) // a new leader passes no barrier before this time
		for _, m := range g.running() {
			m.acknowledge(t.Context())
		}
		began := time.Now()
		s := leader.propose(cluster.Command{Kind: cluster.KindBegin, At: time.Now(), Backend: "a", Operation: cluster.Failover})
		g.until("the barrier is done", func() bool { done, _ := leader.BarrierPassed(s.Operation); return done })
		// A follower may acknowledge the barrier before the leader has applied it. Its next request then
		// repeats the acknowledgment.
		if took := time.Since(began); took > g.cfg.Lease/2 {
			t.Errorf("it took %v", took)
		}
	})
}

// acknowledge acknowledges each barrier as soon as the member has applied it, as the proxy does.
func (m *member) acknowledge(ctx context.Context) {
	go func() {
		for {
			changed := m.Changed()
			if o := m.State().Operation; o.BarrierBegun() {
				m.report.Store(&cluster.Report{BarrierAcknowledged: o.ID})
				m.Nudge()
			}
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	}()
}

func TestConfirm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		follower := g.followers(leader)[0]
		confirm := func(m *member, c Check, want string) { // want is part of the expected error, or "" for success
			t.Helper()
			if err := m.Confirm(t.Context(), c); want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
				t.Errorf("%s: %+v: %v, want %q", m.name, c, err, want)
			}
		}
		for _, m := range []*member{leader, follower} {
			confirm(m, Check{Primary: "a"}, "")
			confirm(m, Check{Idle: true}, "")
			confirm(m, Check{Primary: "b"}, "not the primary")
			confirm(m, Check{Idle: true, Vacant: true, Former: "a"}, `changed: primary "a"`)
			confirm(m, Check{Operation: 3, Phase: cluster.PhaseDetach}, "not under way")
			confirm(m, Check{Backend: "b", Recovery: 4}, "not under way")
			confirm(m, Check{}, "nothing")
		}
		s := leader.propose(cluster.Command{Kind: cluster.KindBegin, At: time.Now(), Backend: "a", Operation: cluster.Failover})
		barrier := Check{Operation: s.Operation.ID, Phase: cluster.PhaseBarrier}
		confirm(follower, barrier, "")
		other := barrier
		other.Candidate = "b"
		confirm(follower, other, "has candidate")
		vacant := barrier
		vacant.Vacant, vacant.Former, vacant.Timeline = true, "a", s.Timeline
		confirm(follower, vacant, "")
		vacant.Former = "b"
		confirm(follower, vacant, `former primary "a"`)
		confirm(follower, Check{Operation: s.Operation.ID, Phase: cluster.PhasePromote}, "is in phase")
		confirm(follower, Check{Idle: true}, "is under way")
		confirm(follower, Check{Primary: "a"}, "not the primary")
	})
}

func TestAskAndReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, leader := newLeased(t)
		follower := g.followers(leader)[0]
		g.until("all have reported", func() bool { return len(leader.Reports()) == 3 })
		if err := leader.ProbeAll(t.Context(), "a"); err != nil {
			t.Error(err)
		}
		for _, m := range g.running() {
			if n := m.probes.Load(); n != 1 {
				t.Errorf("%s was asked %d times", m.name, n)
			}
		}
		if err := follower.ProbeAll(t.Context(), "a"); !errors.Is(err, ErrNotLeader) {
			t.Errorf("a follower asks: %v", err)
		}

		probe := cluster.ProbeResult{Backend: "a", Alive: true, LSN: 1}
		follower.report.Store(&cluster.Report{Probes: []cluster.ProbeResult{probe}, Links: []cluster.Link{{Address: "10.0.0.9/24", Hardware: "02:00:00:00:00:01"}}})
		g.until("the probe has come", func() bool { return len(leader.Reports()[follower.name].Probes) == 1 })
		at := leader.Reports()[follower.name].At
		probe.LSN, probe.Age = 2, time.Second
		follower.report.Store(&cluster.Report{Probes: []cluster.ProbeResult{probe}})
		g.until("a later one has come", func() bool {
			r := leader.Reports()[follower.name]
			return r.At.After(at) && r.Probes[0].LSN == 2
		})
		g.until("all know the link", func() bool {
			for _, m := range g.running() {
				if hw := m.Hardware(); len(hw) != 1 || hw[0] != "02:00:00:00:00:01" {
					return false
				}
			}
			return true
		})
		woken := leader.ReportsChanged()
		follower.Nudge()
		select {
		case <-woken:
		case <-time.After(time.Second):
			t.Error("a nudge wakes nobody")
		}
		all, err := follower.AllReports(t.Context())
		if err != nil || len(all) != 3 || all[follower.name].Probes[0].LSN != 2 {
			t.Errorf("all reports at a follower: %+v, %v", all, err)
		}

		gone := g.followers(leader)[1]
		if err := gone.stop(); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		if err := leader.ProbeAll(ctx, "a"); err == nil || !strings.Contains(err.Error(), gone.name) {
			t.Errorf("ask with %s gone: %v", gone.name, err)
		}
	})
}

func TestWhatIsNews(t *testing.T) {
	t.Parallel()
	old := cluster.Report{
		Epoch:  4,
		Probes: []cluster.ProbeResult{{Backend: "a", Alive: true, LSN: 1}},
		Local:  &cluster.Local{Backend: "a", Server: cluster.ServerStandby},
	}
	for name, c := range map[string]struct {
		change func(*cluster.Report)
		news   bool
	}{
		"nothing":        {func(*cluster.Report) {}, false},
		"ages":           {func(r *cluster.Report) { r.Up, r.Probes[0].Age, r.Probes[0].Took, r.Local.Age = 1, 2, 3, 4 }, false},
		"positions":      {func(r *cluster.Report) { r.Probes[0].LSN, r.Local.End = 9, 9 }, false},
		"lag":            {func(r *cluster.Report) { r.Probes[0].LagBytes = 9 }, false},
		"progress":       {func(r *cluster.Report) { r.Local.Progress, r.Local.Detail = 0.5, "50 of 100 MB" }, false},
		"epoch":          {func(r *cluster.Report) { r.Epoch = 5 }, true},
		"a backend dies": {func(r *cluster.Report) { r.Probes[0].Alive = false }, true},
		"no agent":       {func(r *cluster.Report) { r.Local = nil }, true},
		"server stopped": {func(r *cluster.Report) { r.Local.Server = cluster.ServerStopped }, true},
		"barrier":        {func(r *cluster.Report) { r.BarrierAcknowledged = 4 }, true},
	} {
		r := old
		r.Probes = slices.Clone(old.Probes)
		local := *old.Local
		r.Local = &local
		c.change(&r)
		if got := reportChanged(old, r); got != c.news {
			t.Errorf("%s: news %t", name, got)
		}
	}
}

// TestRequestOfAnEndedProcessArrivesLate checks that a member keeps getting leases after the leader has received a
// request of its earlier process, which the kernel has retransmitted.
func TestRequestOfAnEndedProcessArrivesLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2") // With three members, a change of the leader would also end the refusals.
		leader := g.lease()
		m := g.followers(leader)[0]
		if err := leader.leader.Load().acceptLeaseRequest(m.name, leaseRequest{ID: m.node.Load().id, Boot: "ended", Seq: 7}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * m.cfg.Lease)
		if left := time.Until(m.LeaseEnd()); left <= 0 {
			t.Errorf("the member's lease has %v left, want a valid lease", left)
		}
	})
}

// TestRoundOfAnOldLeaderIsRefused checks that a deposed leader's quorum round fails. It delays the Raft
// responses to the leader while the other members elect a new one. Raft's VerifyLeader counts such stale
// responses, but the quorum round of S1 must not.
func TestRoundOfAnOldLeaderIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, "h1", "h2", "h3")
		for _, m := range g.members {
			m.before = func(w *Watchdog) {
				w.raftDial = func(ctx context.Context, member, hostport, protocol string) (net.Conn, error) {
					c, err := w.dial(ctx, member, hostport, protocol)
					if err == nil {
						c.(*tls.Conn).NetConn().(*trackedConn).Conn.(*memoryConn).relabel("raft of ")
					}
					return c, err
				}
			}
		}
		old := g.lease()
		l := old.leader.Load()
		for _, m := range g.followers(old) {
			g.network.cut("raft of "+m.name, "raft of "+old.name)
		}
		n := g.followers(old)[0].node.Load()
		now := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
		if err := n.network.TimeoutNow(raft.ServerID(n.id), n.address, now, &raft.TimeoutNowResponse{}); err != nil {
			t.Fatal(err)
		}
		g.next(old)
		if _, _, leads := old.Leading(); !leads {
			t.Fatal("the old leader knows already")
		}
		if _, err := l.confirmQuorum(t.Context()); !errors.Is(err, errNoQuorum) {
			t.Errorf("the round of a leader although there is a newer one: %v", err)
		}
		if granted, err := l.lease(t.Context(), old.name, leaseRequest{ID: l.n.id, Boot: old.bootID, Seq: old.seq.Add(1)}); err == nil {
			t.Errorf("it grants %+v", granted)
		}
	})
}
