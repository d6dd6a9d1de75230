package health

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/postgres/pgprobe"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// minProbeGap is the minimum time between two probes of a backend, however many are requested.
const minProbeGap = 50 * time.Millisecond

// errSkipped marks a probe that could not be attempted because of a local problem, such as running out of
// file descriptors.
var errSkipped = errors.New("probe not possible")

// maxConcurrentProbes limits the concurrent probes of one backend. The second probe serves a request that
// arrives while the first is waiting for a hung server.
const maxConcurrentProbes = 2

// prober probes one backend. The fields from last onward belong to the prober's own goroutine.
type prober struct {
	target Target
	cfg    *atomic.Pointer[Config]
	conn   ConnConfig
	log    *slog.Logger
	post   func(*prober, lastProbe)
	// members returns the number of members that take turns to test logins.
	members     func() int
	walOptional func() bool                 // see Monitor.AllowMissingPositions
	watched     *watchedSettings            // may be nil
	beginRound  func(backend string) uint64 // see Sampler.beginProbeRound

	connector connector
	requested chan struct{} // requests an immediate probe; capacity 1
	stats     atomic.Pointer[Stats]
	retained  atomic.Pointer[pgprobe.Conn] // connection for the next probe; if nil, the probe logs in
	ended     chan struct{}                // closed when run has returned
	// zonesWanted requests a reading of the time zones, and carries the result of listedZones; capacity 1.
	zonesWanted chan *zoneRules

	base    context.Context // run's context, so that a login can outlive its probe
	queries sync.WaitGroup  // tracks the goroutines of probes and logins

	mu struct {
		sync.Mutex
		// posted is closed when the result of the next probe to be sent is published. It is nil if no caller
		// is waiting.
		posted           chan struct{}
		forceLogin       bool      // true if the next probe must log in
		loginRequestedAt time.Time // when a caller last requested a login
		movesUntil       time.Time // until when every probe logs in; see moveWindow

		login         *login    // most recent login if it is still in progress, or nil
		logins        int       // number of logins in progress
		loggedIn      time.Time // when the last login started
		loginAnswered time.Time // when the server last responded to a login

		// The following four times are reported to the leader, which decides whether the backend has failed.
		// A zero time means that the event has not occurred.
		answered time.Time // when the server last responded to a probe or login
		failed   time.Time // start of the first failed probe since the last response
		// start of the first in the current series of attempts to connect that did not reach the host
		unreached time.Time
		noLogin   time.Time // start of the first unanswered login since the last answered one

		blockage       cluster.BlockageWatch // of new connections, while the retained one works
		exchangedLarge time.Time             // see cluster.Evidence

		reconnected time.Time      // see cluster.Observation
		peer        netip.AddrPort // see cluster.Observation

		loginRefused string // server's error if it rejected the monitor role's last login, otherwise empty

		crashWarning, recovered, stoppingSince time.Time // see cluster.Vitals
	}

	outcomes chan outcome // receives the results of probes in progress
	last     lastProbe
	started  time.Time // start of the last probe
	recorded time.Time // start of the last probe whose result was recorded
	failures failureLog
}

// outcome is the result of one probe.
type outcome struct {
	info          *serverInfo
	err           error
	started, done time.Time
	round         uint64        // sampling round that began before started; 0 for a standby
	posted        chan struct{} // closed after the result is published; nil if no caller is waiting
}

func newProber(t Target, cfg *atomic.Pointer[Config], conn ConnConfig, log *slog.Logger, post func(*prober, lastProbe), members func() int) *prober {
	p := &prober{
		target: t, cfg: cfg, conn: conn, log: log.With("backend", t.Name), post: post, members: members,
		connector: connector{purpose: "a health check", log: log},
		requested: make(chan struct{}, 1), ended: make(chan struct{}), outcomes: make(chan outcome, maxConcurrentProbes),
		zonesWanted: make(chan *zoneRules, 1),
	}
	p.mu.loginRequestedAt = time.Now()
	p.stats.Store(&Stats{})
	p.last.obs = cluster.Observation{Backend: t.Name, Address: t.Address}
	return p
}

// request triggers a probe as soon as minProbeGap allows. It never blocks.
func (p *prober) request() {
	select {
	case p.requested <- struct{}{}:
	default:
	}
}

// nextResult returns a channel that is closed when the result of a probe sent after this call is published.
// If forceLogin is true, that probe opens a new session.
func (p *prober) nextResult(forceLogin bool) <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if forceLogin {
		p.mu.forceLogin, p.mu.loginRequestedAt = true, time.Now()
	}
	if p.mu.posted == nil {
		p.mu.posted = make(chan struct{})
	}
	return p.mu.posted
}

// run checks the backend every interval, and on request, until ctx ends.
func (p *prober) run(ctx context.Context) {
	p.base = ctx
	defer close(p.ended)
	defer func() {
		p.queries.Wait()
		p.retain(nil)
	}()
	for ctx.Err() == nil {
		p.check(ctx)
		p.wait(ctx, p.cfg.Load().Interval)
	}
}

// wait waits until d after the start of the last probe. If a probe is requested, it waits only until
// minProbeGap after that start.
func (p *prober) wait(ctx context.Context, d time.Duration) {
	t := time.NewTimer(time.Until(p.started.Add(d)))
	defer t.Stop()
	select {
	case <-ctx.Done():
		return
	case <-t.C:
		return
	case <-p.requested:
	}
	sleep.For(ctx, time.Until(p.started.Add(min(d, minProbeGap))))
}

// check runs one health check: a probe, plus retries if the backend has just stopped responding. Retries are
// only a fifth of an interval apart, because clients are waiting for the result.
func (p *prober) check(ctx context.Context) {
	start := time.Now()
	retries := 0
	for {
		err := p.probe(ctx)
		if ctx.Err() != nil {
			return
		}
		if errors.Is(err, errSkipped) {
			s := p.stats.Load().skipped(p.last.obs.At)
			p.stats.Store(&s)
			return
		}
		if p.last.obs.Alive || p.last.obs.Failures > p.cfg.Load().Retries {
			break
		}
		retries++
		p.wait(ctx, p.cfg.Load().Interval/5)
	}
	s := p.stats.Load().checked(p.last.obs.At, time.Since(start), retries, p.last.obs.Alive)
	p.stats.Store(&s)
}

// probe sends a probe, and further ones if they are requested while it is in progress, and publishes the
// results. It returns the error of the probe that finished last.
func (p *prober) probe(ctx context.Context) error {
	p.send(ctx)
	gap := time.NewTimer(minProbeGap)
	defer gap.Stop()
	var err error
	gapElapsed := false // true if minProbeGap has passed since the last send
	for inFlight := 1; inFlight > 0; {
		var requested <-chan struct{}
		if gapElapsed && inFlight < maxConcurrentProbes {
			requested = p.requested
		}
		select {
		case a := <-p.outcomes:
			inFlight--
			err = p.record(ctx, a)
		case <-gap.C:
			gapElapsed = true
		case <-requested:
			p.send(ctx)
			inFlight++
			gapElapsed = false
			gap.Reset(minProbeGap)
		}
	}
	return err
}

// send starts a probe in a new goroutine, which delivers the result to p.outcomes.
func (p *prober) send(ctx context.Context) {
	due := p.loginDue()
	p.mu.Lock()
	posted, forceLogin := p.mu.posted, p.mu.forceLogin || due
	p.mu.posted, p.mu.forceLogin = nil, false
	p.mu.Unlock()
	round := p.beginRound(p.target.Name)
	started, last := time.Now(), p.last.info
	p.started = started
	p.queries.Go(func() {
		f, err := p.query(ctx, last, forceLogin)
		p.outcomes <- outcome{info: f, err: err, started: started, done: time.Now(), round: round, posted: posted}
	})
}

// record publishes the outcome of a probe, unless the outcome of a probe that started later is already
// published.
func (p *prober) record(ctx context.Context, a outcome) error {
	if ctx.Err() != nil {
		return ctx.Err() // the prober is stopping, so the outcome says nothing about the backend
	}
	if a.posted != nil {
		// Wake the waiting callers on return. By then, this result or a newer one has been published.
		defer close(a.posted)
	}
	if a.started.Before(p.recorded) {
		return a.err
	}
	p.recorded = a.started
	p.recordEvidence(a)
	p.recordVitals(a)
	p.last.obs = p.observation(a)
	p.last.seen = p.last.seen || p.last.obs.Alive
	if a.err == nil {
		p.last.info, p.last.round = a.info, a.round
		if a.info.queriedAt.Before(a.started) { // the probe has shared an earlier login
			p.last.round = 0
		}
	}
	p.failures.probed(p.log, a.err)
	p.post(p, p.last)
	return a.err
}

func (p *prober) observation(a outcome) cluster.Observation {
	o := cluster.Observation{
		Backend: p.target.Name, Address: p.target.Address,
		At: a.done, ProbeDuration: a.done.Sub(a.started), Err: a.err, LoginRefused: p.loginRefused(),
	}
	p.mu.Lock()
	o.Reconnected, o.Peer = p.mu.reconnected, p.mu.peer
	p.mu.Unlock()
	switch f := a.info; {
	case a.err == nil:
		o.Alive, o.Ready = true, true
		o.Role, o.SystemID, o.Timeline = f.role, f.systemID, f.timeline
		o.PostmasterAt, o.ConfigVersion, o.DefaultsToReadOnly = f.startedAt, f.configVersion, f.defaultsToReadOnly
		o.Isolation, o.NoPositions, o.LockWaiters, o.EmptySettings = f.isolation, f.noPositions, f.lockWaiters, f.emptySettings
		o.SyncNames, o.Streaming, o.CommitWaits, o.KeepsLog = f.syncNames, f.streaming, f.commitStillWaiting, f.replicationSlots
		o.HidesWarnings = f.settings["client_min_messages"] == "error"
		o.Slots, o.FreeSlots = f.connectionSlots, f.connectionSlots-f.clients
		if f.role == cluster.RolePrimary {
			o.LSN, o.ReplayLSN, o.Run = f.insert, f.insert, f.run()
		} else {
			o.LSN, o.ReplayLSN, o.EndUnknown = max(f.received, f.replayed), f.replayed, f.received == 0
		}
	case errors.Is(a.err, errSkipped):
		o.Alive, o.Failures = p.last.obs.Alive, p.last.obs.Failures
	case isServerResponse(a.err):
		o.Alive, o.StartsOrStops = true, startingOrStopping(a.err)
	default:
		o.Failures, o.Refused = p.last.obs.Failures+1, refused(a.err)
		o.FailingSince = cmp.Or(p.last.obs.FailingSince, a.started)
	}
	return o
}

// query runs the probe query within the configured timeout. last is the previous result, or nil. If
// forceLogin is true, it also opens a new session.
//
// A login costs the server about a hundred times as much as the query, so query prefers the connection that
// is kept open between probes. If a query there gets no response, the next probe waits for the same query,
// because another session would only add load.
func (p *prober) query(ctx context.Context, last *serverInfo, forceLogin bool) (*serverInfo, error) {
	if c := p.retained.Load(); c != nil && c.Moved(ctx) && p.retained.CompareAndSwap(c, nil) {
		c.Close() // its server no longer stands for this backend, however well it responds
	}
	timeout := p.cfg.Load().Timeout
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var kept *serverInfo
	defer func() {
		if kept == nil {
			p.noteConnect("", time.Now()) // The rules for a silent or stopped server apply instead.
		}
	}()
	if c := p.retained.Load(); c != nil && stuck(c, timeout) {
		c.Remind()
	} else if c != nil {
		var err error
		if kept, err = queryServerInfo(ctx, c, p.executeSQL(last), last); err == nil && !forceLogin || ctx.Err() != nil {
			return kept, err
		}
	}
	if kept != nil && p.blocked() {
		p.beginLogin(last, false) // The server still serves the open connections, so the probe has not failed.
		return kept, nil
	}
	f, err := p.login(ctx, last, kept == nil)
	if kept != nil && (serverFull(err) || loginRefused(err) != "" || errors.Is(err, errSkipped)) {
		return kept, nil
	}
	return f, err
}

// executeSQL returns the statements that each probe runs.
func (p *prober) executeSQL(last *serverInfo) string { return p.watched.sql() + executeInfoSQL(last) }

// startingOrStopping reports whether the server rejected a login because it is starting up or shutting down
// (SQLSTATE 57P03).
func startingOrStopping(err error) bool {
	pgErr, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pgErr.Code == pgerrcode.CannotConnectNow
}

// stuckAfter is the number of probe timeouts that a query may go unanswered on the existing probe connection
// before a new connection is tried. The server may be healthy, with only that one session hanging.
const stuckAfter = 3

// stuck reports whether the retained connection has been unresponsive for so long that a new one should be
// tried. A new connection finds a recovered host at once, while an old one has to wait for the next TCP
// retransmission.
func stuck(c *pgprobe.Conn, timeout time.Duration) bool {
	asked := c.Question().Asked
	return c.Unacknowledged() >= timeout || !asked.IsZero() && time.Since(asked) >= stuckAfter*timeout
}

// retain keeps c for the next probe and closes the previously retained connection. c may be nil.
func (p *prober) retain(c *pgprobe.Conn) {
	if old := p.retained.Swap(c); old != nil {
		old.Close()
	}
}

// isServerResponse reports whether err proves that a PostgreSQL server responded. That is the case for an
// ErrorResponse (such as 57P03, 53300 or 28P01) and for a certificate that fails verification. Such a server
// is alive, although it is not usable.
func isServerResponse(err error) bool {
	var pgErr *pgconn.PgError
	var certErr *tls.CertificateVerificationError
	return errors.As(err, &pgErr) || errors.As(err, &certErr)
}

// failureLog logs the first failed probe of a backend, further failures once a minute, and the recovery.
type failureLog struct {
	throttle logthrottle.Throttle
	failures int // consecutive failed probes
}

func (f *failureLog) probed(log *slog.Logger, err error) {
	if err == nil {
		if f.failures > 0 {
			log.Info("backend is ready again", "after_failures", f.failures)
		}
		f.failures = 0
		f.throttle.Reset()
		return
	}
	f.failures++
	if f.throttle.Count("") > 0 {
		log.Warn("backend is not ready", "err", err, "probes", f.failures)
	}
}
