package patroni

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// failingStore models the REST APIs of the leader h1 and the standby h2, with default timers and failsafe mode.
// Their store does not respond between fails and returns.
type failingStore struct {
	fails, returns time.Time
	// mute reports whether a request for /primary gets no response, and more returns further keys for the response.
	// Both may be nil.
	mute func(host string) bool
	more func(host string) string

	sync.Mutex
	cost    time.Duration        // time that h1 needs for each request, even for an abandoned one
	free    time.Time            // when h1 has served the requests in its queue
	listed  map[string]time.Time // last successful GET /cluster, by host
	polls   []time.Time          // when each request for /primary arrived
	blocked []time.Duration      // when each request that waits for the store arrived, counted from fails
}

func (f *failingStore) RoundTrip(r *http.Request) (*http.Response, error) {
	if wait := f.queue(r.URL.Host); wait > 0 {
		select {
		case <-time.After(wait):
		case <-r.Context().Done():
			return nil, r.Context().Err()
		}
	}
	if w := httptest.NewRecorder(); f.respond(w, r.URL.Host, r.URL.Path) {
		return w.Result(), nil
	}
	<-r.Context().Done()
	return nil, r.Context().Err()
}

// queue adds a request to the queue of host, and returns the time until it is served.
func (f *failingStore) queue(host string) time.Duration {
	f.Lock()
	defer f.Unlock()
	if host != "h1" {
		return 0
	}
	f.free = time.Now().Add(max(time.Until(f.free), 0) + f.cost)
	return time.Until(f.free)
}

func (f *failingStore) respond(w http.ResponseWriter, host, path string) bool {
	f.Lock()
	defer f.Unlock()
	now := time.Now()
	down, run := !now.Before(f.fails) && now.Before(f.returns), now.Truncate(defaultTimers.LoopWait)
	if down {
		run = f.fails.Truncate(defaultTimers.LoopWait)
	}
	noticed := now.Sub(run) >= defaultTimers.LoopWait+defaultTimers.RetryTimeout
	switch {
	case path == "/primary":
		if f.polls = append(f.polls, now); f.mute != nil && f.mute(host) {
			return false
		}
		if host != "h1" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		more := ""
		if f.more != nil {
			more = f.more(host)
		}
		fmt.Fprintf(w, `{%s "state": "running", "dcs_last_seen": %d, "failsafe_mode_is_active": %t, "patroni": {"scope": "lab"}}`,
			more, max(run.Unix(), f.listed[host].Unix()), noticed)
	case path == "/config" && !noticed:
		fmt.Fprint(w, "{}")
	case down:
		f.blocked = append(f.blocked, now.Sub(f.fails))
		return false
	default:
		f.listed[host] = now
		fmt.Fprint(w, `{"members": [{"name": "h1", "host": "h1", "api_url": "http://h1"}, {"name": "h2", "host": "h2", "api_url": "http://h2"}]}`)
	}
	return true
}

func storeFailsIn(d time.Duration) *failingStore {
	return &failingStore{fails: time.Now().Add(d), returns: time.Now().Add(d + 2*time.Minute), listed: make(map[string]time.Time)}
}

// follow runs a new Tracker until the test ends.
func (f *failingStore) follow(t *testing.T, cfg Config) *Tracker {
	client := &Client{cfg: cfg, seeds: []string{"http://h1"}, load: func() (http.RoundTripper, error) { return f, nil }}
	client.cfg.URLs = client.seeds
	state := &cluster.State{Backends: []cluster.Backend{{Name: "h1", Address: "h1:5432"}, {Name: "h2", Address: "h2:5432"}}}
	tracker := NewTracker(client, Deps{
		File: filepath.Join(t.TempDir(), "patroni.json"), State: func() *cluster.State { return state },
		StateChanged: func() <-chan struct{} { return nil }, Changed: func() {}, Logger: slog.New(slog.DiscardHandler),
	})
	var running sync.WaitGroup
	running.Go(func() { _ = tracker.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return tracker
}

func TestNoRequestsWhileStoreFails(t *testing.T) {
	for phase := 100 * time.Millisecond; phase < defaultTimers.LoopWait; phase += time.Second {
		synctest.Test(t, func(t *testing.T) {
			f := storeFailsIn(time.Minute + phase)
			tracker, began := f.follow(t, Config{}), time.Now()
			for time.Since(f.returns) < 2*defaultTimers.LoopWait {
				if <-time.After(time.Second); tracker.Left("h1") <= 0 {
					t.Fatalf("%v after the failure, there is no lease on h1, want one", time.Since(f.fails))
				}
			}
			if r := tracker.Report(); r.ListAge > time.Since(f.returns) || r.Trouble != "" {
				t.Errorf("after the store has returned, Report() = %+v, want a new list and no trouble", r)
			}
			f.Lock()
			defer f.Unlock()
			if len(f.blocked) > 1 || len(f.blocked) == 1 && f.blocked[0] > pollEvery {
				t.Errorf("requests waited for the store %v after its failure, want at most one, within %v", f.blocked, pollEvery)
			}
			if want := 2 * int(time.Since(began)/pollEvery); len(f.polls) < want {
				t.Errorf("%d requests for /primary, want at least %d", len(f.polls), want)
			}
		})
	}
}

// TestLostResponsesDuringStoreFailure checks that a member that responds again is not taken to have read the store.
func TestLostResponsesDuringStoreFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := storeFailsIn(22 * time.Second)
		f.mute = func(host string) bool {
			return host == "h2" && time.Since(f.fails) > 0 && time.Since(f.fails) < 8*time.Second
		}
		for range 20 {
			f.follow(t, Config{})
		}
		<-time.After(time.Until(f.fails) + defaultTimers.TTL)
		f.Lock()
		defer f.Unlock()
		if slices.ContainsFunc(f.blocked, func(d time.Duration) bool { return d > pollEvery }) {
			t.Errorf("requests waited for the store %v after its failure, want none after %v", f.blocked, pollEvery)
		}
	})
}

// TestSlowLeader checks that 20 pgproxies keep their leases if the leader can serve only six requests per second.
func TestSlowLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := storeFailsIn(time.Hour)
		var trackers []*Tracker
		for range 20 {
			trackers = append(trackers, f.follow(t, Config{}))
		}
		<-time.After(2 * time.Second)
		f.Lock()
		f.cost = time.Second / 6
		f.Unlock()
		<-time.After(time.Minute)
		for range 30 {
			<-time.After(time.Second)
			if i := slices.IndexFunc(trackers, func(tr *Tracker) bool { return tr.Left("h1") <= 0 }); i >= 0 {
				t.Fatalf("with a queue of %v, pgproxy %d has no lease on h1, want one", f.queue("h1"), i)
			}
		}
	})
}

func TestPollsAreSpread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := storeFailsIn(time.Hour)
		for range 20 {
			f.follow(t, Config{})
		}
		<-time.After(3*pollEvery + pollEvery/2)
		f.Lock()
		defer f.Unlock()
		last := f.polls[len(f.polls)-20:]
		if span := last[len(last)-1].Sub(last[0]); span < pollEvery/20 {
			t.Errorf("20 pgproxies that started together sent %d requests within %v, want them spread over %v", len(last), span, pollEvery)
		}
	})
}

// TestChangeBringsListForward checks that a new standby or a changed tag makes pgproxy read the list after the next run
// of Patroni's loop.
func TestChangeBringsListForward(t *testing.T) {
	for _, key := range []string{`"tags": {"noloadbalance": true},`, `"replication": [{"application_name": "h3", "state": "streaming"}],`} {
		synctest.Test(t, func(t *testing.T) {
			f, changes := storeFailsIn(time.Hour), time.Now().Add(5*time.Second)
			f.more = func(string) string { return map[bool]string{true: key}[time.Now().After(changes)] }
			tracker := f.follow(t, Config{})
			<-time.After(defaultTimers.LoopWait + pollEvery + time.Millisecond)
			if age := tracker.Report().ListAge; age > time.Since(changes) {
				t.Errorf("%v after %s the list is %v old, want a newer one", time.Since(changes), key, age)
			}
		})
	}
}

func TestFirstStartInFailsafeMode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := storeFailsIn(-time.Minute)
		urls := map[string]string{"h1": "http://h1"}
		without := f.follow(t, Config{BackendURLs: urls})
		with := f.follow(t, Config{BackendURLs: urls, Timers: Timers{time.Hour, time.Second, time.Second}})
		<-time.After(2 * time.Second)
		if r := without.Report(); r.Leader != "" || !strings.Contains(r.Trouble, "failover.patroni.timers") {
			t.Errorf("without timers, Report() = %+v, want no leader and the name of the key", r)
		}
		if r := with.Report(); r.Leader != "h1" {
			t.Errorf("with timers, Report() = %+v, want the leader h1", r)
		}
		<-time.After(time.Until(f.returns) + defaultTimers.LoopWait)
		if left := with.Left("h1"); left <= 0 || left > defaultTimers.TTL {
			t.Errorf("after the store has returned, Left(h1) = %v, want a lease within Patroni's ttl", left)
		}
		if got, want := with.Report().Trouble, "set it to {ttl: 30s, loop_wait: 10s, retry_timeout: 10s}"; !strings.Contains(got, want) {
			t.Errorf("the trouble is %q, want %q", got, want)
		}
		f.Lock()
		defer f.Unlock()
		if len(f.blocked) > 0 {
			t.Errorf("%d requests waited for the store, want none", len(f.blocked))
		}
	})
}
