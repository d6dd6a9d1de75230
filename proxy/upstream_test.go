package proxy

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
)

// endingLease is a lease that is not renewed.
type endingLease struct {
	unlimitedLease
	end time.Time
}

func (l endingLease) Left(string) time.Duration { return time.Until(l.end) }

// TestRoutingFollows checks that the routing is updated when each of its inputs changes.
func TestRoutingFollows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		end := time.Now().Add(time.Second)
		s := newTest(t, testConfig(t), newFakeCluster(testState("h:1", "h:2")), Deps{Lease: endingLease{end: end}})
		u := s.Upstream
		seen := make(chan struct{})
		standby := cluster.Observation{Ready: true, Role: cluster.RoleStandby, Timeline: 1, LagSeconds: 5}
		var observations atomic.Value
		observations.Store(map[string]cluster.Observation{})
		u.cluster.Observations = func() map[string]cluster.Observation { return observations.Load().(map[string]cluster.Observation) }
		u.cluster.ObservationsChanged = func() <-chan struct{} { return seen }
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() { u.runBackground(ctx); close(ended) }()
		check := func(when string, standbys int, primary bool) {
			t.Helper()
			synctest.Wait()
			r, open := u.cluster.Routing.Load(), u.cluster.Availability() == upstream.PrimaryOpen
			if len(r.Standbys) != standbys || open != primary {
				t.Errorf("%s: %d standbys, primary %v; want %d, %v", when, len(r.Standbys), open, standbys, primary)
			}
		}
		check("at the start", 0, true)
		observations.Store(map[string]cluster.Observation{"h2": standby})
		old := seen
		seen = make(chan struct{})
		close(old)
		check("with a standby that was seen", 1, true)
		cfg := *u.cfg.Load()
		cfg.Balance.MaxLag = time.Second
		if err := s.Reload(cfg, ""); err != nil {
			t.Fatal(err)
		}
		check("with another bound of the lag", 0, true)
		advance(time.Second)
		check("when the lease has run out", 0, false)
		stop()
		<-ended
	})
}

// fixedView is a cluster state and a lease that signal no changes.
type fixedView struct {
	state *cluster.State
	lease time.Duration
}

func (v *fixedView) State() *cluster.State     { return v.state }
func (v *fixedView) Left(string) time.Duration { return v.lease }
func (*fixedView) Changed() <-chan struct{}    { return nil }

// Kept treats a negative lease as one that has expired only just.
func (v *fixedView) Kept(string) time.Duration { return v.lease.Abs() }
func (*fixedView) Tenure() uint64              { return 0 }

// TestFreshReadNeedsLease checks that no sample counts for a read that arrives after the lease has ended, even before the
// routing is updated.
func TestFreshReadNeedsLease(t *testing.T) {
	state := testState("h:1", "h:2")
	view := fixedView{&state, time.Hour}
	s := newTest(t, testConfig(t), &view, Deps{Lease: &view})
	s.cluster.UpdateRouting()
	env := newSessionEnv(s.newSession(t.Context(), testClient("u")))
	if got, want := env.LastWrite(lb.Tables{}), env.Mark()+1; got != want {
		t.Errorf("with a lease, LastWrite = %d, want %d", got, want)
	}
	view.lease = 0
	if got := env.LastWrite(lb.Tables{}); got != core.InFlight {
		t.Errorf("without a lease, LastWrite = %d, want InFlight", got)
	}
}

// TestReadsFollowThePrimaryAtOnce changes the cluster state or grants a lease, and routes a read before the routing
// is updated. The read must not go to a primary that is down or paused, and must always see the last write.
func TestReadsFollowThePrimaryAtOnce(t *testing.T) {
	open, down, paused := testState("h:1", "h:2"), testState("h:1", "h:2"), testState("h:1", "h:2")
	down.Backends[0].Status = cluster.StatusDown
	paused.Paused = &cluster.Pause{}
	for name, c := range map[string]struct {
		before, after fixedView
		standby       string // the choice of a session that prefers the primary
	}{
		"declared down": {fixedView{&open, time.Hour}, fixedView{&down, time.Hour}, "h2"},
		"paused":        {fixedView{&open, time.Hour}, fixedView{&paused, time.Hour}, "h2"},
		"declared up":   {fixedView{&down, time.Hour}, fixedView{&open, time.Hour}, ""},
		"suspended":     {fixedView{&open, -time.Second}, fixedView{&open, -time.Second}, ""},
		"given up":      {fixedView{&open, -time.Second}, fixedView{&open, 0}, "h2"},
		"lease granted": {fixedView{&open, 0}, fixedView{&open, time.Hour}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			cfg, view := testConfig(t), c.before
			cfg.Balance.Redirects, cfg.Balance.Consistency = []lb.Redirect{{To: "primary"}}, lb.ConsistencyUser
			s := newTest(t, cfg, &view, Deps{Lease: &view})
			s.cluster.Observations = func() map[string]cluster.Observation {
				return map[string]cluster.Observation{"h2": {Ready: true, Role: cluster.RoleStandby, Timeline: 1}}
			}
			s.cluster.UpdateRouting()
			view = c.after
			env := newSessionEnv(s.newSession(t.Context(), testClient("u")))
			env.NoteWrites([]lb.Tables{{}})
			if got := env.Choose("", lb.ToAny); got != c.standby {
				t.Errorf("standby for the read: got %q, want %q", got, c.standby)
			}
			if got, want := env.LastWrite(lb.Tables{}), env.Mark()+1; got != want {
				t.Errorf("LastWrite = %d, want %d", got, want)
			}
			env.NoteWrites([]lb.Tables{{Shared: true}})
			if got, want := env.SchemaRound(), env.Mark()+1; got != want {
				t.Errorf("after a change of roles, SchemaRound = %d, want %d", got, want)
			}
		})
	}
}
