package hook

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
)

// world is a cluster state that several dispatchers share, and the receiver of their webhooks. The host of a URL
// names the hook.
type world struct {
	t       *testing.T
	changed notify.Notifier

	mu       sync.Mutex
	state    cluster.State
	leader   string // empty without a majority
	running  map[string]bool
	problems []cluster.Notice
	broken   map[string]string // "fails" or "hangs", by hook
	calls    map[string][]Event
}

// inWorld runs a test with a fake clock and without a network.
func inWorld(t *testing.T, test func(*testing.T, *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{
			t: t, state: cluster.State{Format: cluster.Format}, leader: "a",
			running: map[string]bool{}, broken: map[string]string{}, calls: map[string][]Event{},
		}
		defer func(was http.RoundTripper) { http.DefaultTransport = was }(http.DefaultTransport)
		http.DefaultTransport = w
		w.apply(cluster.Command{Kind: cluster.KindConfigure, Backends: []cluster.Spec{{Name: "h1"}}})
		w.apply(cluster.Command{Kind: cluster.KindAdoptPrimary, Backend: "h1", Timeline: 1, SystemID: 7})
		test(t, w)
	})
}

func (w *world) RoundTrip(r *http.Request) (*http.Response, error) {
	var e Event
	err := json.NewDecoder(r.Body).Decode(&e)
	var broken string
	w.locked(func() { w.calls[r.URL.Host], broken = append(w.calls[r.URL.Host], e), w.broken[r.URL.Host] })
	if broken == "hangs" {
		<-r.Context().Done()
	}
	if broken != "" {
		return nil, errors.New(broken)
	}
	return &http.Response{StatusCode: http.StatusNoContent, Body: http.NoBody}, err
}

func (w *world) locked(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func (w *world) apply(c cluster.Command) {
	c.At = time.Now()
	if _, err := (view{world: w}).Propose(w.t.Context(), c); err != nil {
		w.t.Fatal(err)
	}
}

// outage records the start and the end of an outage.
func (w *world) outage() {
	w.apply(cluster.Command{Kind: cluster.KindOutage})
	w.apply(cluster.Command{Kind: cluster.KindOutage, Off: true})
}

// expect lets time pass, and then checks and returns the calls of a hook since the last check.
func (w *world) expect(after time.Duration, hook, kinds string) (calls []Event) {
	w.t.Helper()
	<-time.After(after)
	synctest.Wait()
	w.locked(func() { calls, w.calls[hook] = w.calls[hook], nil })
	var got []string
	for _, e := range calls {
		got = append(got, string(e.Kind))
	}
	if !slices.Equal(got, strings.Fields(kinds)) {
		w.t.Fatalf("%s got %q, want %q", hook, got, kinds)
	}
	return calls
}

// start runs a member until stop is called or the test ends.
func (w *world) start(member string, hooks ...Config) (d *Dispatcher, stop func()) {
	d, err := New(hooks, Deps{
		Name: "main", Member: member, Cluster: view{w, member}, Members: w.members, Brief: strings.TrimSpace,
		Problems: func(context.Context) (all []cluster.Notice, _ error) {
			w.locked(func() { all = w.problems })
			return all, nil
		},
		Logger: slog.New(slog.DiscardHandler), Registerer: prometheus.NewRegistry(),
	})
	if err != nil {
		w.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(w.t.Context())
	w.locked(func() { w.running[member] = true })
	go func() { _ = d.Run(ctx) }() // Run never fails
	synctest.Wait()
	return d, func() {
		cancel()
		w.locked(func() { w.running[member] = false })
		synctest.Wait()
	}
}

func (w *world) members(context.Context) Members {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := Members{Leader: w.leader, Running: map[string]bool{}}
	for name, running := range w.running {
		m.Running[name] = running
	}
	return m
}

// view implements Cluster for one member.
type view struct {
	*world
	member string
}

func (v view) Ready() <-chan struct{} {
	ready := make(chan struct{})
	close(ready)
	return ready
}

func (v view) Changed() <-chan struct{} { return v.changed.Next() }

func (v view) State() *cluster.State {
	v.mu.Lock()
	defer v.mu.Unlock()
	s := v.state
	return &s
}

func (v view) Leading() (uint64, time.Time, bool) {
	return 1, time.Time{}, v.members(v.t.Context()).Leader == v.member
}

func (v view) Propose(_ context.Context, c cluster.Command) (_ cluster.State, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.leader == "" {
		return v.state, errors.New("no leader")
	}
	v.state, err = cluster.Apply(v.state, c)
	v.changed.Notify()
	return v.state, err
}

func webhook(name string, kinds ...cluster.NoticeKind) Config {
	return Config{URL: "http://" + name, Events: kinds, Timeout: time.Minute, Retries: 2}
}

func givenUp(t *testing.T, d *Dispatcher) float64 {
	t.Helper()
	var m dto.Metric
	if err := d.deliveries.WithLabelValues(hookName(0), outcomeGivenUp).Write(&m); err != nil {
		t.Fatal(err)
	}
	return m.GetCounter().GetValue()
}

func TestBrokenHookIsGivenUpAndDelaysNoOther(t *testing.T) {
	for _, how := range []string{"fails", "hangs"} {
		inWorld(t, func(t *testing.T, w *world) {
			w.broken["dead"] = how
			d, _ := w.start("a", webhook("dead"), webhook("live", cluster.NoticeOutageOver))
			w.outage()
			w.expect(tick/2, "live", "outage_over")
			w.expect(10*time.Minute, "dead", "outage outage outage outage_over outage_over outage_over")
			if n := givenUp(t, d); n != 2 {
				t.Errorf("%v events were given up, want 2", n)
			}
		})
	}
}

func TestNextMemberRepeatsAnUnconfirmedEvent(t *testing.T) {
	for _, leader := range []string{"b", "without the hook"} {
		inWorld(t, func(t *testing.T, w *world) {
			w.broken["x"] = "hangs"
			_, stop := w.start("a", webhook("x"))
			w.start("b", webhook("x"))
			w.start("c", webhook("x"))
			w.start("without the hook")
			w.outage()
			first := w.expect(5*tick, "x", "outage")
			stop()
			w.locked(func() { w.leader, w.broken["x"] = "", "" })
			w.expect(time.Minute, "x", "")
			w.locked(func() { w.leader = leader })
			if again := w.expect(5*tick, "x", "outage outage_over"); again[0] != first[0] || again[1].ID == first[0].ID {
				t.Errorf("got %+v after %+v", again, first)
			}
			w.start("a", webhook("x"))
			w.expect(time.Minute, "x", "")
		})
	}
}

func TestMemberWithoutTheProgramTakesNoEvents(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		missing := webhook("x")
		missing.URL, missing.Command = "", []string{t.TempDir() + "/missing"}
		d, _ := w.start("a", missing, webhook("y"))
		w.outage()
		w.expect(10*time.Minute, "y", "outage outage_over")
		if n := givenUp(t, d); n != 0 {
			t.Errorf("%v events were given up", n)
		}
	})
}

func TestReloadKeepsWaitingEventsAndReplaysNone(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.broken["old"] = "fails"
		d, _ := w.start("a", webhook("old"))
		w.outage()
		w.expect(0, "old", "outage")
		w.locked(func() { w.broken["old"] = "" })
		d.Configure([]Config{webhook("new"), webhook("old", cluster.NoticeOutage)})
		w.expect(time.Minute, "old", "outage")
		w.expect(0, "new", "")
		d.Configure(nil)
		if w.expect(tick, "new", ""); (view{world: w}).State().Outbox != nil {
			t.Error("the outbox remains without a hook")
		}
	})
}

func TestOverflowIsCounted(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		_, stop := w.start("a", webhook("x"))
		stop()
		for range cluster.MaxNotices/2 + 3 {
			w.outage()
		}
		d, _ := w.start("a", webhook("x"))
		w.expect(time.Minute, "x", strings.Repeat("outage outage_over ", cluster.MaxNotices/2))
		if n := givenUp(t, d); n != 6 {
			t.Errorf("%v events were given up, want 6", n)
		}
	})
}

func TestOnlyLastingProblemsAreEvents(t *testing.T) {
	inWorld(t, func(_ *testing.T, w *world) {
		w.start("a", webhook("x"))
		w.start("b", webhook("x"))
		lost := []cluster.Notice{{Problem: "member_lost", Member: "c"}}
		for _, step := range []struct {
			leader   string
			problems []cluster.Notice
			lasts    time.Duration
			want     string
		}{
			{"a", lost, settleTime - tick, ""},
			{"a", nil, time.Minute, ""},
			{"a", lost, time.Minute, "problem"},
			{"b", nil, settleTime - tick, ""},
			{"b", lost, time.Minute, ""},
			{"b", nil, time.Minute, "problem_over"},
		} {
			w.locked(func() { w.leader, w.problems = step.leader, step.problems })
			w.expect(step.lasts, "x", step.want)
		}
	})
}

func TestHookOfRemovedMemberIsDropped(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.start("a")
		_, stop := w.start("b", webhook("x"))
		stop()
		w.locked(func() { delete(w.running, "b") })
		if w.expect(2*tick, "x", ""); (view{world: w}).State().Outbox != nil {
			t.Error("the hook remains")
		}
	})
}
