package patroni

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/host/suspend"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// pollEvery is the interval between the requests to one backend's Patroni. It is shorter for a short lease.
	pollEvery = time.Second
	// storeRetry is the time between two attempts to write the file.
	storeRetry = 10 * time.Second
	// troubleAfter is how long a trouble must last before it is reported. A switchover is shorter.
	troubleAfter = 3 * time.Second
)

// Deps holds the dependencies of a Tracker.
type Deps struct {
	File         string // path of the file in which the Tracker stores the members
	State        func() *cluster.State
	StateChanged func() <-chan struct{}
	// Changed is called when a lease is gained or lost, and when the members or the pause change. It must not
	// block.
	Changed func()
	Logger  *slog.Logger
}

// Tracker follows Patroni for one member of pgproxy.
type Tracker struct {
	deps       Deps
	clock      suspend.Clock
	client     atomic.Pointer[Client]
	leases     atomic.Pointer[map[string]lease] // by backend name; immutable
	configured notify.Notifier                  // notified when client changes
	learned    notify.Notifier                  // notified when mu.stored changes
	storeRead  notify.Notifier                  // notified when a response shows that a member has read the store

	mu struct {
		sync.Mutex
		knowledge
		tried        bool      // the first attempt to read the members has ended
		listed       time.Time // when the request for the members was sent; zero if they come from the file
		listErr      error     // error of the last attempt to read the members
		scopeErr     error     // not nil if the configured URLs lead to different clusters
		encoded      []byte    // stored, as JSON
		leased       []string  // backends that had a lease after the last change
		pausedSince  time.Time // last change at which Patroni was not known to be paused
		troubleSince time.Time
		troubleLog   logthrottle.Throttle
	}
}

// NewTracker returns a Tracker that knows the members from Deps.File, but grants no lease until Patroni has
// responded.
func NewTracker(client *Client, deps Deps) *Tracker {
	t := &Tracker{deps: deps, clock: suspend.NewClock()}
	t.client.Store(client)
	t.leases.Store(new(map[string]lease))
	t.mu.servers = make(map[string]*server)
	var err error
	if t.mu.stored, err = readStored(deps.File); err != nil {
		deps.Logger.Warn("patroni: cannot read the stored list of members", "file", deps.File, "err", err)
	}
	return t
}

// Configure replaces the client after a reload. The current lease stays valid.
func (t *Tracker) Configure(client *Client) {
	t.client.Store(client)
	t.configured.Notify()
}

// Left returns how much longer this member may use the backend as the primary. A result of zero or less means
// that it must not. Left takes no lock.
func (t *Tracker) Left(backend string) time.Duration {
	l, ok := (*t.leases.Load())[backend]
	now := time.Now()
	if !ok || t.clock.SuspendedSince(l.from, now) {
		return 0
	}
	return l.until.Sub(now)
}

// FailoverTime returns how long Patroni may need to replace a lost leader, or 0 if that is unknown.
func (t *Tracker) FailoverTime() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.currentTimers().failoverTime()
}

// StandbyCluster reports whether Patroni's last known leader was that of a standby cluster.
func (t *Tracker) StandbyCluster() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.standby
}

// Report returns this member's view of Patroni, for the leader of the watchdog.
func (t *Tracker) Report() *cluster.PatroniReport {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	r := &cluster.PatroniReport{ListAge: math.MaxInt64, Paused: now.Before(t.mu.pause().until)}
	if leaders := t.mu.leaders(now); len(leaders) == 1 && t.Left(leaders[0]) > 0 {
		r.Leader = leaders[0]
	}
	r.Standby = t.mu.anyResponse(status.leadsStandbys)
	r.Starting = r.Leader == "" && (!t.mu.tried || len(t.mu.servers) == 0 && t.mu.listErr == nil && t.mu.scopeErr == nil)
	for _, s := range t.mu.servers {
		r.Starting = r.Starting || r.Leader == "" && s.sent.IsZero()
	}
	if !t.mu.listed.IsZero() {
		r.ListAge = now.Sub(t.mu.listed)
	}
	for _, m := range t.mu.Members {
		if !m.Gone {
			r.Members = append(r.Members, m.PatroniMember)
		}
	}
	if r.Paused {
		r.PausedFor = now.Sub(t.mu.pausedSince)
	}
	r.Trouble, r.TroubleFor = t.trouble(now)
	return r
}

// trouble returns what keeps this member from following Patroni, and for how long. It omits a trouble that
// has just begun, unless Patroni has never responded. t.mu must be held.
func (t *Tracker) trouble(now time.Time) (string, time.Duration) {
	all := slices.Concat(t.mu.troubles(now), t.mu.mismatches(t.backends(), &t.client.Load().cfg))
	// If no Patroni responds, the errors of the backends already explain why there is no list.
	polled := slices.ContainsFunc(slices.Collect(maps.Values(t.mu.servers)), (*server).responds)
	if t.mu.listErr != nil && (polled || len(t.mu.servers) == 0) {
		all = append(all, t.mu.listErr.Error())
	}
	if t.mu.scopeErr != nil {
		all = append(all, t.mu.scopeErr.Error())
	}
	if len(all) == 0 {
		t.mu.troubleSince = time.Time{}
		return "", 0
	}
	if t.mu.troubleSince.IsZero() {
		t.mu.troubleSince = now
	}
	lasted := now.Sub(t.mu.troubleSince)
	if lasted < troubleAfter && len(t.mu.Members) > 0 {
		return "", 0
	}
	return strings.Join(all, "; "), lasted
}

func (t *Tracker) backends() []cluster.Spec {
	var all []cluster.Spec
	for _, b := range t.deps.State().Backends {
		all = append(all, b.Spec())
	}
	return all
}

// update calls change with t.mu held, and then publishes the resulting leases.
func (t *Tracker) update(change func(k *knowledge)) {
	t.mu.Lock()
	change(&t.mu.knowledge)
	t.mu.configured = timers(t.client.Load().cfg.Timers)
	now := time.Now()
	if !now.Before(t.mu.pause().until) {
		t.mu.pausedSince = now
	}
	expired := slices.ContainsFunc(t.mu.leased, func(name string) bool { return t.Left(name) <= 0 })
	leases := t.mu.leases(now)
	t.leases.Store(&leases)
	leased := slices.Sorted(maps.Keys(leases))
	encoded, _ := json.Marshal(t.mu.stored) // these types always encode
	learned, moved := !bytes.Equal(encoded, t.mu.encoded), !slices.Equal(leased, t.mu.leased)
	t.mu.leased, t.mu.encoded = leased, encoded
	trouble, _ := t.trouble(now)
	t.mu.Unlock()

	if learned {
		t.learned.Notify()
	}
	if learned || moved || expired {
		t.deps.Changed()
	}
	if moved {
		t.deps.Logger.Info("patroni: the servers that may be used as the primary have changed", "servers", strings.Join(leased, " "))
	}
	if trouble == "" {
		t.mu.troubleLog.Reset()
	} else if n := t.mu.troubleLog.Count(trouble); n > 0 {
		t.deps.Logger.Warn("patroni: "+trouble, "times", n)
	}
}

// Run follows Patroni until ctx ends.
func (t *Tracker) Run(ctx context.Context) error {
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() { (&refresher{tracker: t}).run(ctx) })
	all.Go(func() { t.store(ctx) })
	pollers := make(map[*server]context.CancelFunc)
	for {
		state, learned, configured := t.deps.StateChanged(), t.learned.Next(), t.configured.Next()
		wanted := t.matchBackends()
		for s, stop := range pollers {
			if !slices.Contains(wanted, s) {
				stop()
				delete(pollers, s)
			}
		}
		for _, s := range wanted {
			if pollers[s] == nil {
				ctx, stop := context.WithCancel(ctx)
				pollers[s] = stop
				all.Go(func() { t.poll(ctx, s) })
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-state:
		case <-learned:
		case <-configured:
		}
	}
}

// matchBackends finds the Patroni of each backend in the cluster state, and returns the servers to poll.
func (t *Tracker) matchBackends() (all []*server) {
	t.update(func(k *knowledge) {
		next := make(map[string]*server)
		for _, b := range t.backends() {
			url := k.urlOf(b, &t.client.Load().cfg)
			if url == "" {
				continue
			}
			s := k.servers[b.Name]
			if s == nil || s.url != url {
				s = &server{url: url}
			}
			next[b.Name], all = s, append(all, s)
		}
		k.servers = next
	})
	return all
}

// poll asks the Patroni of one backend for its status until ctx ends.
//
// After the first request, it keeps to a schedule with a random phase. Pgproxies that start or time out together would
// otherwise keep connecting together, and Patroni's listen queue has room for only five connections.
func (t *Tracker) poll(ctx context.Context, s *server) {
	var next time.Time
	var took time.Duration
	for {
		t.mu.Lock()
		timeout, interval := t.mu.timeoutAfter(took), t.mu.pollInterval()
		t.mu.Unlock()
		sent := t.clock.Now()
		got, err := t.client.Load().status(ctx, timeout, s.url)
		if ctx.Err() != nil {
			return
		}
		took = time.Since(sent.Time)
		read := false
		t.update(func(k *knowledge) {
			read = s.responds() && err == nil && got.LastSeen != s.status.LastSeen
			k.hear(s, sent, got, err)
		})
		if read {
			t.storeRead.Notify()
		}
		if next.IsZero() {
			next = sent.Add(rand.N(interval))
		}
		for !next.After(sent.Time) {
			next = next.Add(interval)
		}
		if !sleep.For(ctx, time.Until(next)) {
			return
		}
	}
}

// store writes the file after each change, until ctx ends. It has its own goroutine, so that a slow disk
// delays no request.
func (t *Tracker) store(ctx context.Context) {
	var written []byte
	var failures logthrottle.Throttle
	for last := false; !last; {
		learned := t.learned.Next()
		last = ctx.Err() != nil // a change just before the end is still written
		t.mu.Lock()
		encoded, known := t.mu.encoded, len(t.mu.Members) > 0
		t.mu.Unlock()
		var retry <-chan time.Time
		if known && !bytes.Equal(encoded, written) {
			if err := atomicfile.Write(t.deps.File, encoded, 0o600); err == nil {
				written = encoded
			} else if retry = time.After(storeRetry); failures.Count(fmt.Sprint(err)) > 0 {
				t.deps.Logger.Warn("patroni: cannot store the list of members", "err", err)
			}
		}
		select {
		case <-ctx.Done():
		case <-learned:
		case <-retry:
		}
	}
}

// Certificates returns the certificates of Patroni's REST API that are about to expire.
func (t *Tracker) Certificates() []certfile.Fault { return t.client.Load().certificates.Faults() }
