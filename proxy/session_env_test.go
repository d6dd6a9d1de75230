package proxy

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
)

// TestSessionsKeepTheirStandby checks that a session keeps its chosen standby even before it could read from
// it, so that each standby keeps its share of the sessions.
func TestSessionsKeepTheirStandby(t *testing.T) {
	s := newTest(t, testConfig(t), newFakeCluster(testState("h:1", "h:2", "h:3")), Deps{})
	standbys := []lb.Candidate{{Name: "h2", Weight: 1}, {Name: "h3", Weight: 3}}
	s.cluster.Routing.Store(&upstream.Routing{Standbys: standbys, All: standbys, StandbyWeight: 4})
	now := monotonic.Now()
	got := make(map[string]int)
	for range 64 {
		env := newSessionEnv(s.newSession(t.Context(), testClient("u")))
		env.setTime(now)
		first := env.Choose("", lb.ToAny)
		got[first]++
		for n := range 5 {
			env.setTime(now + int64(n+1)*int64(readBackendTime))
			if again := env.Choose("", lb.ToAny); again != first {
				t.Fatalf("%s, and then %s", first, again)
			}
		}
	}
	if got["h2"] != 16 || got["h3"] != 48 {
		t.Errorf("sessions by standby %v", got)
	}
}

// TestAnotherStandbyWhereOneRefuses checks that a session that cannot connect to one standby gets another,
// unless the operator has excluded that one from reads.
func TestAnotherStandbyWhereOneRefuses(t *testing.T) {
	state := testState("h:1", "h:2", "h:3", "h:4")
	state.Paused = &cluster.Pause{}
	s := newTest(t, testConfig(t), newFakeCluster(state), Deps{})
	standbys := []lb.Candidate{{Name: "h4"}, {Name: "h2", Weight: 1}, {Name: "h3", Weight: 1}}
	s.cluster.Routing.Store(&upstream.Routing{Standbys: standbys, All: standbys, StandbyWeight: 2})
	env := newSessionEnv(s.newSession(t.Context(), testClient("u")))
	env.setTime(monotonic.Now())
	env.avoid("h2")
	for range 4 {
		if got := env.Choose("h2", lb.ToAny); got != "h3" {
			t.Errorf("chose %q", got)
		}
	}
	if env.takesReads("h2") || !env.takesReads("h3") || env.takesReads("h4") {
		t.Error("reads may go where they must not, or not where they may")
	}
}

// TestNothingIsProvenWhileTheCatalogIsRead checks that verdicts carry no guarantees during a catalog reload,
// because a migration may have changed the objects that a statement uses.
func TestNothingIsProvenWhileTheCatalogIsRead(t *testing.T) {
	s := newTest(t, testConfig(t), newFakeCluster(testState("h:1")), Deps{})
	env := newSessionEnv(s.newSession(t.Context(), testClient("u")))
	env.settings = lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}
	functions := lbtest.Catalog(lbtest.Schema{Functions: []lbtest.Function{{Name: "lower"}}})
	for trust, current := range map[catalog.Trust]bool{catalog.TrustUnwatched: true, catalog.TrustProven: true, catalog.TrustListenerLost: false, catalog.TrustChanged: false, catalog.TrustNewSettings: false} {
		env.database.Catalog.Replace(functions, trust)
		v := env.Classify([]byte("SELECT lower('A')"))
		for what, proven := range map[string]bool{
			"leaves nothing": v.Clean, "leaves no values of sequences": v.NoNextval, "asks for none": v.NoCurrval,
			"has no types": v.Untyped, "reads known tables": v.Reads.Known, "writes known tables": v.Writes.Known,
		} {
			if proven != current {
				t.Errorf("with trust %d it %s: %v", trust, what, proven)
			}
		}
	}
}

// TestDeniedStatementsThatArePrepared checks that a statement that failed on a standby goes to the primary,
// even in sessions that prepared it earlier.
func TestDeniedStatementsThatArePrepared(t *testing.T) {
	s := newTest(t, testConfig(t), newFakeCluster(testState("h:1")), Deps{})
	env := newSessionEnv(s.newSession(t.Context(), testClient("u")))
	other := newSessionEnv(s.newSession(t.Context(), testClient("u")))
	functions := lbtest.Catalog(lbtest.Schema{Functions: []lbtest.Function{{Name: "lower"}}})
	env.database.Catalog.Replace(functions, catalog.TrustProven)
	for _, sql := range []string{"SELECT lower('A')", "PREPARE p AS SELECT lower('A')", "EXECUTE p ('A')"} {
		before := other.Sharing().Schema
		if v := other.Classify([]byte(sql)); !v.Read && !v.Inner {
			t.Errorf("%s: not a read before: %s", sql, v.Why)
		}
		env.DenyOnStandby([]byte(sql))
		if other.Sharing().Schema == before {
			t.Errorf("%s: prepared statements are not classified again", sql)
		}
		if v := other.Classify([]byte(sql)); v.Read || v.Inner {
			t.Errorf("%s: still a read", sql)
		}
	}
}

// TestSessionIDsOfTwoProcesses checks that two processes use different session IDs, so that an ID cannot kill
// the wrong session on another member or after a restart.
func TestSessionIDsOfTwoProcesses(t *testing.T) {
	ids := make(map[uint64]bool)
	for range 2 {
		s := newTest(t, testConfig(t), newFakeCluster(testState("h:1")), Deps{})
		for range 100 {
			id := s.newSession(t.Context(), testClient("u")).id
			if ids[id] || id >= 1<<53 {
				t.Fatalf("session %d: there is one already, or JSON cannot have it", id)
			}
			ids[id] = true
		}
	}
}
