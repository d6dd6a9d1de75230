package pcp

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/clustertest"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// commandFunc runs one command through a client.
type commandFunc func(context.Context, *Client) (string, error)

func attach(node string) commandFunc {
	return func(ctx context.Context, c *Client) (string, error) { return c.Attach(ctx, node) }
}

func detach(node string) commandFunc {
	return func(ctx context.Context, c *Client) (string, error) { return c.Detach(ctx, node, 0) }
}

func promote(node string) commandFunc {
	return func(ctx context.Context, c *Client) (string, error) {
		return c.Promote(ctx, node, 0, func(Event) error { return nil })
	}
}

func recovery(node string) commandFunc {
	return func(ctx context.Context, c *Client) (string, error) {
		return c.Recover(ctx, node, false, func(Progress) error { return nil })
	}
}

func failover(on bool) commandFunc {
	return func(ctx context.Context, c *Client) (string, error) { return c.SetFailover(ctx, on) }
}

func move(address, member string) commandFunc {
	return func(ctx context.Context, c *Client) (string, error) { return c.MoveAddress(ctx, address, member) }
}

func add(name, address string) commandFunc {
	return func(ctx context.Context, c *Client) (string, error) { return c.AddMember(ctx, name, address, true) }
}

func remove(name string) commandFunc {
	return func(ctx context.Context, c *Client) (string, error) { return c.RemoveMember(ctx, name) }
}

// expected reports whether the only pause or detach becomes a problem after the given time, and not before.
func expected(s *cluster.State, after time.Duration) bool {
	early, late := diagnosis.Recorded(s, time.Now().Add(after-time.Minute)), diagnosis.Recorded(s, time.Now().Add(after))
	return len(early) == 1 && early[0].Note && !late[0].Note
}

func TestOrders(t *testing.T) {
	f := newFixture(t)
	f.start()
	c := f.client()
	for _, tt := range []struct {
		give commandFunc
		want string
		is   func(*cluster.State) bool
	}{
		{
			detach("h2"), "h2 is detached",
			func(s *cluster.State) bool { return s.Backend("h2").Status == cluster.StatusDetached },
		},
		{
			attach("h2"), "h2 is attached and will be used as soon as it passes the health checks",
			func(s *cluster.State) bool { return s.Backend("h2").Status == cluster.StatusWaiting },
		},
		{
			func(ctx context.Context, c *Client) (string, error) { return c.Detach(ctx, "h2", 2*time.Hour) }, "h2 is detached",
			func(s *cluster.State) bool { return expected(s, 2*time.Hour) },
		},
		{
			func(ctx context.Context, c *Client) (string, error) { return c.Detach(ctx, "h2", 5*time.Hour) }, "h2 is detached",
			func(s *cluster.State) bool { return expected(s, 5*time.Hour) },
		},
		{attach("h2"), "h2 is attached and will be used as soon as it passes the health checks", func(s *cluster.State) bool { return len(s.Standing()) == 0 }},
		{failover(false), "failover is off", func(s *cluster.State) bool { return s.FailoverOff }},
		{failover(false), "failover was already off", func(s *cluster.State) bool { return s.FailoverOff }},
		{failover(true), "failover is on", func(s *cluster.State) bool { return !s.FailoverOff }},
		{
			move("10.77.0.100", "h2"), "10.77.0.100/24 is moving to h2",
			func(s *cluster.State) bool { return s.Addresses[0].Holder == "h2" },
		},
		{
			move("10.77.0.100/24", "h3"), "10.77.0.100/24 is moving to h3",
			func(s *cluster.State) bool { return s.Addresses[0].Holder == "h3" },
		},
		{add("h5", "10.77.0.16:9000"), "h5 is a witness", nil},
		{
			// h3 has lost its disk and is waiting to be added again.
			func(ctx context.Context, c *Client) (string, error) {
				return c.AddMember(ctx, "h3", "10.77.0.13:9000", false)
			},
			"h3 is a member", nil,
		},
		{remove("w"), "w was removed from the cluster", nil},
		{
			func(ctx context.Context, c *Client) (string, error) { return c.Kill(ctx, "", 7) }, "session h1/7 of alice@app from 10.77.0.1:40000 was terminated",
			func(*cluster.State) bool { return f.killed.Load() == 7 },
		},
		{
			func(ctx context.Context, c *Client) (string, error) { return c.Stop(ctx) }, "h1 is shutting down",
			func(*cluster.State) bool { return f.stopped.Load() },
		},
	} {
		got, err := tt.give(t.Context(), c)
		if err != nil || got != tt.want {
			t.Errorf("%q, %v; want %q", got, err, tt.want)
		}
		if tt.is != nil && !tt.is(f.log.State()) {
			t.Errorf("%q: the state is %+v", tt.want, f.log.State())
		}
	}
	last := f.log.State().Events
	if got := last[len(last)-1].Text(); got != "address 10.77.0.100/24 held by h3: ordered by "+userName(0) && !strings.Contains(got, "ordered by ") {
		t.Errorf("last event %q does not say who ordered it", got)
	}
}

// TestRemovedMember checks that removing a member clears its problems.
func TestRemovedMember(t *testing.T) {
	f := newFixture(t)
	for _, member := range []string{"w", "h1"} {
		f.apply(cluster.Command{Kind: cluster.KindFault, Member: member, Reason: "no colon"})
	}
	f.apply(cluster.Command{Kind: cluster.KindFault, Member: "w", Problem: cluster.ProblemCertificate, Reason: "w.pem"})
	f.start()
	if _, err := f.client().RemoveMember(t.Context(), "w"); err != nil {
		t.Fatal(err)
	}
	if left := f.log.State().Problems; len(left) != 1 || left[0].Member != "h1" {
		t.Errorf("%+v", left)
	}
}

// TestFailoverElsewhere checks that pgproxy does not claim to perform failovers if failover.mode is not
// managed, or if no backend has an agent.
func TestFailoverElsewhere(t *testing.T) {
	for name, prepare := range map[string]func(f *fixture){
		"another mode": func(f *fixture) { f.deps.Managed = false },
		"no agents": func(f *fixture) {
			f.apply(cluster.Command{Kind: cluster.KindConfigure, Backends: []cluster.Spec{{Name: "h1", Address: "10.77.0.11:5432"}}})
		},
	} {
		f := newFixture(t)
		prepare(f)
		f.start()
		c := f.client()
		if _, err := c.SetFailover(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		const want = "not handled by pgproxy (that requires agents and failover.mode: managed)"
		if done, err := c.SetFailover(t.Context(), true); err != nil || done != "failover is "+want {
			t.Errorf("%s: SetFailover = %q, %v, want %q", name, done, err, want)
		}
		if w, err := c.Watchdog(t.Context()); err != nil || !w.Failover || w.FailoverText() != want {
			t.Errorf("%s: Watchdog = %+v, %v, want %q", name, w, err, want)
		}
	}
}

// TestDetachLostCandidate checks that only an operator can abandon a failover candidate, and only if it
// cannot be promoted.
func TestDetachLostCandidate(t *testing.T) {
	for what, lose := range map[string]func(*fixture){
		"lost": func(f *fixture) {
			f.apply(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h2", Status: cluster.StatusDown})
		},
		"its agent has failed": func(f *fixture) {
			f.local("h2", cluster.Local{Server: cluster.ServerStandby, Timeline: 3, Operation: f.log.State().Operation.ID, Failed: "no room"})
		},
	} {
		t.Run(what, func(t *testing.T) { testDetachLostCandidate(t, lose) })
	}
}

func testDetachLostCandidate(t *testing.T, lose func(*fixture)) {
	f := newFixture(t)
	f.start()
	f.apply(cluster.Command{Kind: cluster.KindBegin, Backend: "h1", Operation: cluster.Failover})
	f.advance(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhaseDetach})
	f.advance(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	if _, err := f.client().Detach(t.Context(), "h2", 0); err == nil || !strings.Contains(err.Error(), "h2 is being promoted") {
		t.Errorf("a candidate that works: %v", err)
	}
	lose(f)
	if done, err := f.client().Detach(t.Context(), "h2", 0); err != nil || done != "h2 is detached" {
		t.Errorf("one that is lost: %q, %v", done, err)
	}
	s := f.log.State()
	if s.Backend("h2").Status != cluster.StatusDetached || s.Operation.Phase != cluster.PhaseDetach || s.Operation.Candidate != "" {
		t.Errorf("afterwards %+v, %+v", s.Backend("h2"), s.Operation)
	}
}

// TestDetachLostTarget checks that an operator can abandon the target of a switchover so that another server
// can take over. The old primary's host and the target's data are both lost.
func TestDetachLostTarget(t *testing.T) {
	f := newFixture(t)
	f.start()
	f.apply(cluster.Command{Kind: cluster.KindBegin, Backend: "h1", Operation: cluster.Switchover, Target: "h2"})
	for _, phase := range []cluster.Phase{cluster.PhaseDrain, cluster.PhaseBarrier, cluster.PhaseStop} {
		if f.log.State().Operation.Phase != phase {
			f.advance(cluster.Command{Kind: cluster.KindAdvance, Phase: phase})
		}
	}
	f.advance(cluster.Command{Kind: cluster.KindAdvance, Phase: cluster.PhasePromote, Backend: "h2"})
	f.apply(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h1", Status: cluster.StatusDown})
	f.apply(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h2", Status: cluster.StatusDown})
	if done, err := f.client().Detach(t.Context(), "h2", 0); err != nil {
		t.Errorf("%q, %v", done, err)
	}
}

// TestRefused checks that an invalid command reports the reason and changes nothing.
func TestRefused(t *testing.T) {
	lost := func(f *fixture) { f.mu.status.Quorum = false }
	recovering := func(f *fixture) { f.apply(cluster.Command{Kind: cluster.KindRecover, Backend: "h2"}) }
	failing := func(f *fixture) {
		f.apply(cluster.Command{Kind: cluster.KindBegin, Backend: "h1", Operation: cluster.Failover})
	}
	switching := func(f *fixture) {
		f.apply(cluster.Command{Kind: cluster.KindBegin, Backend: "h1", Operation: cluster.Switchover, Target: "h3"})
	}
	down := func(f *fixture) {
		f.apply(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h2", Status: cluster.StatusDown})
	}
	link := func(change func(*cluster.Reported)) func(*fixture) {
		return func(f *fixture) { f.report("h2", change) }
	}
	for _, tt := range []struct {
		name  string
		setup func(*fixture)
		give  commandFunc
		want  string
	}{
		{"attach nobody", nil, attach("h9"), `unknown server "h9"; the servers are h1, h2, h3, h4`},
		{"attach what is up", nil, attach("h2"), "h2 is up, not detached"},
		{"attach what must be rebuilt", func(f *fixture) {
			f.apply(cluster.Command{Kind: cluster.KindMarkRebuild, Backend: "h2"})
		}, attach("h2"), "h2 has status quarantine and must be rebuilt: run pgproxy recover h2"},
		{"detach nobody", nil, detach("h9"), `unknown server "h9"; the servers are h1, h2, h3, h4`},
		{"detach the primary", nil, detach("h1"), "h1 is the primary"},
		{"detach twice", func(f *fixture) {
			f.apply(cluster.Command{Kind: cluster.KindDetach, Backend: "h2"})
		}, detach("h2"), "h2 is already detached"},
		{"detach the target", switching, detach("h3"), "h3 is being promoted"},
		{"without a quorum", lost, detach("h2"), "h1 is not connected to a majority of the members; nothing was changed"},
		{"without a leader", func(f *fixture) { f.mu.status.Leader = "" }, detach("h2"), "the members have no leader yet; nothing was changed"},

		{"promote nobody", nil, promote("h9"), `unknown server "h9"; the servers are h1, h2, h3, h4`},
		{"promote the primary", nil, promote("h1"), "h1 is already the primary"},
		{"promote without an agent", nil, promote("h4"), "h4 has no agent"},
		{"promote what is down", down, promote("h2"), "h2 has status down and role standby, but the target must be a standby that is up"},
		{"promote what is detached", func(f *fixture) {
			f.apply(cluster.Command{Kind: cluster.KindDetach, Backend: "h2"})
		}, promote("h2"), "h2 has status detached and role standby, but the target must be a standby that is up"},
		{"promote in a failover", failing, promote("h2"), "a failover is in progress; nothing was changed"},
		{"promote in a switchover", switching, promote("h2"), "a switchover is in progress; nothing was changed"},
		{"promote without a primary", func(f *fixture) {
			f.apply(cluster.Command{Kind: cluster.KindClearPrimary})
		}, promote("h2"), "cannot switch over: there is no primary"},
		{
			"promote where the agent is away", link(func(r *cluster.Reported) { r.Local = nil }), promote("h2"),
			"the agent of h2 (member h2) does not report to the leader",
		},
		{"promote from where the agent is away", func(f *fixture) {
			f.report("h1", func(r *cluster.Reported) { r.Local = nil })
		}, promote("h2"), "the agent of h1 (member h1) does not report to the leader"},
		{"promote where another decides", func(f *fixture) { f.deps.Managed = false }, promote("h2"), "promote requires failover.mode: managed"},
		{"promote what does not stream", func(f *fixture) {
			f.report("h1", func(r *cluster.Reported) { r.Probes = nil })
		}, promote("h2"), "h2 does not stream from the primary and would not receive its remaining WAL; see pgproxy health"},
		{"promote without a quorum", lost, promote("h2"), "h1 is not connected to a majority of the members; nothing was changed"},

		{"recover nobody", nil, recovery("h9"), `unknown server "h9"; the servers are h1, h2, h3, h4`},
		{"recover the primary", nil, recovery("h1"), "h1 is the primary"},
		{"recover without an agent", nil, recovery("h4"), "h4 has no agent"},
		{"recover twice", recovering, recovery("h2"), "h2 is being recovered"},
		{"recover without a primary", failing, recovery("h2"), "there is no primary to copy from"},
		{"recover where the agent is away", link(func(r *cluster.Reported) { r.Local = nil }), recovery("h2"), "the agent of h2 (member h2) does not report to the leader"},
		{"recover where another decides", func(f *fixture) { f.deps.Managed = false }, recovery("h2"), "recover requires failover.mode: managed"},
		{"recover without the leader's table", func(f *fixture) {
			f.deps.Reports = func(context.Context) (map[string]cluster.Reported, error) { return nil, errors.New("no\nleader") }
		}, recovery("h2"), "fetch the members' reports from the leader: no leader"},

		{"move an unknown address", nil, move("10.77.0.1", "h2"), `unknown virtual IP "10.77.0.1"; the virtual IPs are: 10.77.0.100/24`},
		{"move to nobody", nil, move("10.77.0.100", "h9"), `unknown member "h9"; the members are h1, h2, h3, w`},
		{"move to where it is", nil, move("10.77.0.100", "h1"), "h1 already holds 10.77.0.100/24"},
		{"move to a witness", nil, move("10.77.0.100", "w"), "w is a witness and cannot hold a virtual IP"},
		{"move to one that is away", func(f *fixture) { delete(f.mu.reports, "h2") }, move("10.77.0.100", "h2"), "h2 is not connected to the leader"},
		{"move without carrier", link(func(r *cluster.Reported) { r.Links[0].Carrier = false }), move("10.77.0.100", "h2"), "h2 has no carrier on the interface of 10.77.0.100/24"},
		{"move without the interface", link(func(r *cluster.Reported) {
			r.Links[0].Carrier, r.AddressFaults = false, []cluster.AddressFault{{Kind: "no_interface", Detail: "there is no interface eth0"}}
		}), move("10.77.0.100", "h2"), "h2: there is no interface eth0; correct vip[].interface in pgproxy.yaml on that host, and run pgproxy reload"},
		{
			"move to a holder that has failed", link(func(r *cluster.Reported) { r.Links[0].Failed = true }), move("10.77.0.100", "h2"),
			"h2 has failed to add 10.77.0.100/24 to its interface within the last minute, so the leader would move it away again; repeat the command in a minute",
		},
		{"move to one that stops", link(func(r *cluster.Reported) { r.Leaving = true }), move("10.77.0.100", "h2"), "h2 is stopping"},
		{"move to one that cannot serve", link(func(r *cluster.Reported) { r.Fault = "data_dir is full" }), move("10.77.0.100", "h2"), "h2 cannot serve clients: data_dir is full"},
		{"move without gateway", link(func(r *cluster.Reported) { r.Links[0].Gateway = false }), move("10.77.0.100", "h2"), "h2 cannot reach any address in vip.check"},
		{"move to one without it", link(func(r *cluster.Reported) { r.Links = nil }), move("10.77.0.100", "h2"), "the configuration of h2 does not contain the virtual IP 10.77.0.100/24"},

		{"add twice", nil, add("h2", "10.77.0.12:9000"), "h2 is already a member"},
		{"add with another's address", nil, add("h5", "10.77.0.12:9000"), "10.77.0.12:9000 is the address of member h2"},
		{"add what is refused", nil, add("refused", "10.77.0.17:9000"), "the command failed: it speaks another format"},
		{"add without a quorum", lost, add("h5", "10.77.0.16:9000"), "h1 is not connected to a majority of the members; nothing was changed"},
		{"move to one that has not reported of late", func(f *fixture) { f.age("h2", timing.IgnoredReport) }, move("10.77.0.100", "h2"), "h2 is not connected to the leader"},
		{"promote where the agent has not reported of late", func(f *fixture) { f.age("h2", timing.IgnoredReport) }, promote("h2"), "the agent of h2 (member h2) does not report to the leader"},
		{"remove who only stands in the file", func(f *fixture) { f.mu.status.Members[2].State = "not a member" }, remove("h3"), `unknown member "h3"; the members are h1, h2, w`},
		{"remove nobody", nil, remove("h9"), `unknown member "h9"; the members are h1, h2, h3, w`},
		{"remove the only one", func(f *fixture) { f.mu.status.Members = f.mu.status.Members[:1] }, remove("h1"), "cannot remove h1: it is the only member"},

		{"kill nobody", nil, func(ctx context.Context, c *Client) (string, error) { return c.Kill(ctx, "", 9) }, "session 9 not found; see pgproxy sessions"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel() // some cases wait for a second or two
			f := newFixture(t)
			if tt.setup != nil {
				tt.setup(f)
			}
			f.start()
			before := f.log.State().Epoch
			got, err := tt.give(t.Context(), f.client())
			if err == nil || err.Error() != tt.want {
				t.Errorf("%q, error %v; want %s", got, err, tt.want)
			}
			if f.log.State().Epoch != before {
				t.Errorf("the state has changed: %+v", f.log.State().Events)
			}
		})
	}
}

// lateCluster is a Cluster whose proposals time out or are rejected.
type lateCluster struct {
	*clustertest.Log
	err error
}

func (l *lateCluster) Propose(context.Context, cluster.Command) (cluster.State, error) {
	return cluster.State{}, l.err
}

// TestNotTaken checks that a rejected proposal is reported, and that a timeout reports the outcome as
// unknown.
func TestNotTaken(t *testing.T) {
	for err, want := range map[error]string{
		cluster.ErrEpoch:         "the command failed: the cluster state has changed",
		context.DeadlineExceeded: "no response from the leader within 10s; the command may still have been applied, see pgproxy events",
	} {
		f := newFixture(t)
		f.deps.Cluster = &lateCluster{f.log, err}
		f.start()
		if _, err := f.client().Detach(t.Context(), "h2", 0); err == nil || err.Error() != want {
			t.Errorf("%v, want %s", err, want)
		}
	}
}

// TestNotSettled checks that a member that has just started runs a command only after it has caught up with
// the cluster state.
func TestNotSettled(t *testing.T) {
	known := make(chan struct{})
	f := newFixture(t)
	f.deps.Ready = known
	f.start()
	const want = "h1 has not caught up with the cluster state yet; nothing was changed"
	if _, err := f.client().Detach(t.Context(), "h2", 0); err == nil || err.Error() != want {
		t.Errorf("%v, want %s", err, want)
	}
	if b := f.log.State().Backend("h2"); b.Status != cluster.StatusUp {
		t.Errorf("h2 is %s", b.Status)
	}
	done := make(chan error)
	go func() {
		_, err := f.client().Detach(t.Context(), "h2", 0)
		done <- err
	}()
	close(known)
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// TestAcceptLossSaysWhatItDeletes checks the dry run of promote --accept-loss, and the plan of a takeover.
func TestAcceptLossSaysWhatItDeletes(t *testing.T) {
	f := newFixture(t)
	f.apply(cluster.Command{Kind: cluster.KindMaxLoss, MaxLoss: time.Minute})
	f.start()
	dryRun := func() (said string, err error) {
		_, err = f.client().Switchover(t.Context(), "h2", SwitchoverOptions{AcceptLoss: true, DryRun: true}, func(e Event) error {
			said += e.Text + "\n"
			return nil
		})
		return said, err
	}
	if said, err := dryRun(); err == nil || said != "" {
		t.Errorf("while the primary works, got %q and %v, want only a refusal", said, err)
	}
	f.apply(cluster.Command{Kind: cluster.KindSetStatus, Backend: "h1", Status: cluster.StatusDown})
	said, err := dryRun()
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{said, NewTakeoverPlan("h2", []string{"h1"}, "the last commits", f.log.State()).Question()} {
		if !strings.Contains(text, "deleted from h1 as soon as its pgproxy runs") || !strings.Contains(text, "To keep them, run pgproxy detach h1") {
			t.Errorf("got %q, want it to say when the commits are deleted, and how to keep them", text)
		}
	}
}
