package watchdog

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
)

// groupOf140 returns the stopped members h1 to h3 with the files that release 1.4.0 has written.
func groupOf140(t *testing.T) *group {
	return release{"level12", []string{"h1", "h2", "h3"}, "10.77.0.1%d:9000"}.group(t)
}

// startEarlier responds on the port of h3 as a member of 1.4.0 or 1.5.0 would, but takes no part in Raft.
func (g *group) startEarlier(version string) {
	id, err := identity.New(secret, "h3")
	if err != nil {
		g.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	port, err := g.network.listener("h3")(ctx, "tcp", g.cfg.member("h3").Address)
	if err != nil {
		g.t.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /hello", func(rw http.ResponseWriter, _ *http.Request) { fmt.Fprintf(rw, `{"id": %q}`, newID("h3")) })
	if version == "1.5.0" {
		mux.HandleFunc("GET /padded", respondPadded)
	}
	in, server := newListener(port, id, prometheus.NewCounter(prometheus.CounterOpts{Name: "failures"}), testLogger("h3")), &http.Server{Handler: mux}
	var running sync.WaitGroup
	running.Go(func() { _ = in.run(ctx) })
	running.Go(func() { _ = server.Serve(in.calls) })
	g.t.Cleanup(func() {
		cancel()
		server.Close()
		running.Wait()
	})
}

// storedLevel returns the last format level in the files of a stopped member.
func (m *member) storedLevel() int {
	files, err := m.openFiles(m.node.Load())
	if err != nil {
		m.g.t.Fatal(err)
	}
	defer files.store.Close()
	state, _, err := files.finalState()
	if err != nil {
		m.g.t.Fatal(err)
	}
	return state.Format
}

func TestLeaderRaisesTheLevelWithoutAnAbsentVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := groupOf140(t)
		g.start("h1", "h2")
		if got := g.leader().State().Format; got != cluster.MinFormat {
			t.Errorf("the leader serves at level %d, want %d", got, cluster.MinFormat)
		}
	})
}

// TestLeaderKeepsTheLevelForSilentVoters has a leader whose voter takes part in Raft, but does not respond to calls.
func TestLeaderKeepsTheLevelForSilentVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := groupOf140(t)
		var silent atomic.Bool
		silent.Store(true)
		for _, m := range g.members {
			m.before = func(w *Watchdog) {
				w.caller.repeatable = newCallClient(func(ctx context.Context, member, hostport, protocol string) (net.Conn, error) {
					if silent.Load() {
						return nil, context.DeadlineExceeded
					}
					return w.dial(ctx, member, hostport, protocol)
				})
			}
		}
		g.start("h1", "h2")
		time.Sleep(time.Minute)
		for _, m := range g.running() {
			if got := m.State().Format; got != cluster.Release140 {
				t.Errorf("%s has applied level %d, want %d", m.name, got, cluster.Release140)
			}
		}
		silent.Store(false)
		if got := g.leader().State().Format; got != cluster.MinFormat {
			t.Errorf("the leader serves at level %d, want %d", got, cluster.MinFormat)
		}
	})
}

func TestTakeoverRaisesTheLevel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := groupOf140(t)
		g.start("h1")
		h1 := g.members["h1"]
		g.until("h1 has opened its files", func() bool { return h1.node.Load() != nil })
		if plan, err := h1.PlanTakeover(t.Context()); err != nil || plan.State.Format != cluster.MinFormat {
			t.Fatalf("PlanTakeover = %+v, %v, want a state at level %d", plan.State, err, cluster.MinFormat)
		}
		if err := h1.Takeover(t.Context(), true, ""); err != nil {
			t.Fatal(err)
		}
		if s := g.leader().State(); s.Format != cluster.MinFormat || s.Primary != "h1" || len(s.Takeovers) != 1 {
			t.Errorf("level %d, primary %q and %d takeovers, want %d, h1 and 1", s.Format, s.Primary, len(s.Takeovers), cluster.MinFormat)
		}
	})
}

func TestStartNextToAnEarlierRelease(t *testing.T) {
	empty := func(t *testing.T) *group { return newGroup(t, "h1", "h2", "h3") }
	raised := func(t *testing.T) *group { // The members have no snapshot, so they start without an applied state.
		g := groupOf140(t)
		g.start("h1", "h2")
		g.leader()
		g.until("h1 has caught up", func() bool { return isReady(g.members["h1"]) })
		for _, m := range g.running() {
			m.stop()
		}
		return g
	}
	for _, tt := range []struct {
		files   string
		group   func(*testing.T) *group
		peer    string
		refused bool
	}{
		{"level 12", groupOf140, "1.4.0", true},
		{"level 12", groupOf140, "1.5.0", true},
		{"no log", empty, "1.4.0", true},
		{"no log", empty, "1.5.0", false},
		{"level 13", raised, "1.4.0", false},
		{"level 13", raised, "1.5.0", false},
	} {
		t.Run(tt.files+" next to "+tt.peer, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := tt.group(t)
				g.startEarlier(tt.peer)
				g.start("h1")
				h1 := g.members["h1"]
				time.Sleep(time.Minute)
				if refused := len(h1.ended) > 0; refused != tt.refused {
					t.Fatalf("refused = %t, want %t; Run returns %v", refused, tt.refused, h1.stop())
				}
				if tt.refused {
					wantError(t, h1.ends(), "h3 runs an earlier release of pgproxy")
				}
			})
		})
	}
}

// TestEarlierReleaseAppearsLater lets the member of 1.4.0 start just before the others can elect a leader.
func TestEarlierReleaseAppearsLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := groupOf140(t)
		g.network.cut("h1", "h2")
		g.start("h1", "h2")
		time.Sleep(2*(discoverTimeout+identityInterval) + discoverTimeout/2) // The periodic check has just found no h3.
		g.startEarlier("1.4.0")
		g.network.heal()
		for _, m := range g.running() {
			wantError(t, m.ends(), "h3 runs an earlier release of pgproxy")
			if got := m.storedLevel(); got != cluster.Release140 {
				t.Errorf("%s has stored level %d, want %d", m.name, got, cluster.Release140)
			}
		}
	})
}
