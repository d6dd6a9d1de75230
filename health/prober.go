package health

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/pgprobe"
)

// minProbeGap is the least time between two probes of a backend, however many are
// requested.
const minProbeGap = 50 * time.Millisecond

// errSkipped marks a probe that could not be tried for a reason on our side, as when clients have taken all file descriptors.
var errSkipped = errors.New("probe not possible")

// maxUnderWay bounds the probes of one backend that are under way at once. The second
// is for a request that comes while the first waits for a server that hangs.
const maxConcurrentProbes = 2

// prober probes one backend. Its goroutine owns the fields below outcomes.
type prober struct {
	target Target
	cfg    *atomic.Pointer[Config]
	conn   ConnConfig
	log    *slog.Logger
	post   func(*prober, lastProbe)

	requested chan struct{} // capacity 1: probe now
	stats     atomic.Pointer[Stats]
	retained  atomic.Pointer[pgprobe.Conn] // on which the next probe asks; nil: it logs in
	ended     chan struct{}                // closed when run has returned

	base    context.Context // of run, for the logins
	queries sync.WaitGroup  // logins, too

	mu struct {
		sync.Mutex
		posted           chan struct{} // closed when a probe that has not been sent yet is posted; nil: nobody waits
		forceLogin       bool          // that probe is to log in
		loginRequestedAt time.Time     // when somebody last asked for a login

		login         *login    // the last one that is under way; nil: none
		logins        int       // how many are
		loggedIn      time.Time // when a login last began
		loginAnswered time.Time // when a new server process last answered

		// What evidence says beside the retained connection. Zero: nothing of that kind.
		answered  time.Time // when a probe or a login was last answered
		failed    time.Time // the start of the first probe that failed since the last answer
		unreached time.Time // the start of the first attempt to connect since the host last answered one
		noLogin   time.Time // the start of the first login that no new process has answered since one did

		loginRefused string // what the server has said to the last login, if it does not let the role in; "" it does
	}

	outcomes chan outcome // of the probes under way
	last     lastProbe
	started  time.Time // of the last probe
	recorded time.Time // start of the probe that was recorded last
	failures failureLog
}

// outcome is how a probe ended.
type outcome struct {
	info          *serverInfo
	err           error
	started, done time.Time
	posted        chan struct{} // to be closed; nil: nobody waits
}

func newProber(t Target, cfg *atomic.Pointer[Config], conn ConnConfig, log *slog.Logger, post func(*prober, lastProbe)) *prober {
	p := &prober{
		target: t, cfg: cfg, conn: conn, log: log.With("backend", t.Name), post: post,
		requested: make(chan struct{}, 1), ended: make(chan struct{}), outcomes: make(chan outcome, maxConcurrentProbes),
	}
	p.mu.loginRequestedAt = time.Now()
	p.stats.Store(&Stats{})
	p.last.obs = cluster.Observation{Backend: t.Name, Address: t.Address}
	return p
}

// request has the backend probed at once. It never blocks.
func (p *prober) request() {
	select {
	case p.requested <- struct{}{}:
	default:
	}
}

// next returns a channel that is closed when a probe has been posted that is sent
// after this call; anew: one that has a new server process answer.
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

// wait returns d after the last probe started, or minProbeGap after it if a probe is
// requested.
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
	t.Reset(time.Until(p.started.Add(min(d, minProbeGap))))
	select {
	case <-ctx.Done():
	case <-t.C:
	}
}

// check is one health check: a probe, and its retries if the backend has just stopped
// answering. Retries follow sooner than an interval, because clients wait for the result.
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

// probe makes a probe, and another if one is requested meanwhile, and publishes the
// results. The error is that of the last result.
func (p *prober) probe(ctx context.Context) error {
	p.send(ctx)
	gap := time.NewTimer(minProbeGap)
	defer gap.Stop()
	var err error
	gapElapsed := false // minProbeGap is over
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

// send begins a probe, whose result comes to p.outcomes.
func (p *prober) send(ctx context.Context) {
	due := p.loginDue()
	p.mu.Lock()
	posted, forceLogin := p.mu.posted, p.mu.forceLogin || due
	p.mu.posted, p.mu.forceLogin = nil, false
	p.mu.Unlock()
	started, last := time.Now(), p.last.info
	p.started = started
	p.queries.Go(func() {
		f, err := p.query(ctx, last, forceLogin)
		p.outcomes <- outcome{info: f, err: err, started: started, done: time.Now(), posted: posted}
	})
}

// record publishes the outcome of a probe, unless that of a later one is there already.
func (p *prober) record(ctx context.Context, a outcome) error {
	if ctx.Err() != nil {
		return ctx.Err() // we are stopping: says nothing about the backend
	}
	if a.posted != nil {
		defer close(a.posted) // by then its answer is posted, or a later one is already
	}
	if a.started.Before(p.recorded) {
		return a.err
	}
	p.recorded = a.started
	p.recordEvidence(a)
	p.last.obs = p.observation(a)
	p.last.seen = p.last.seen || p.last.obs.Alive
	if a.err == nil {
		p.last.info = a.info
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
	switch f := a.info; {
	case a.err == nil:
		o.Alive, o.Ready = true, true
		o.Role, o.SystemID, o.Timeline = f.role, f.systemID, f.timeline
		o.PostmasterAt = f.startedAt
		o.SyncNames, o.Streaming, o.CommitWaits, o.KeepsLog = f.syncNames, f.streaming, f.commitStillWaiting, f.replicationSlots
		o.Slots, o.FreeSlots = f.connectionSlots, f.connectionSlots-f.clients
		if f.role == cluster.RolePrimary {
			o.LSN, o.ReplayLSN = f.insert, f.insert
		} else {
			o.LSN, o.ReplayLSN = max(f.received, f.replayed), f.replayed
		}
	case errors.Is(a.err, errSkipped):
		o.Alive, o.Failures = p.last.obs.Alive, p.last.obs.Failures
	case isServerResponse(a.err):
		o.Alive = true
	default:
		o.Failures, o.Refused = p.last.obs.Failures+1, refused(a.err)
	}
	return o
}

// query reads the facts of the backend within the timeout. last is what it read before,
// nil if nothing; anew: by a new session.
//
// A login costs a server a hundred times what a question costs, so the question goes to the
// connection that is kept. One that is not answered there is waited for by the next probe, too:
// another session would only add to the load.
func (p *prober) query(ctx context.Context, last *serverInfo, forceLogin bool) (*serverInfo, error) {
	timeout := p.cfg.Load().Timeout
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var kept *serverInfo
	if c := p.retained.Load(); c != nil && stuck(c, timeout) {
		c.Remind()
	} else if c != nil {
		var err error
		if kept, err = queryServerInfo(ctx, c, executeInfoSQL, last); err == nil && !forceLogin || ctx.Err() != nil {
			return kept, err
		}
	}
	f, err := p.login(ctx, last, kept == nil)
	if startingOrStopping(err) {
		p.retain(nil) // a smart shutdown waits for it
	}
	if kept != nil && (serverFull(err) || loginRefused(err) != "" || errors.Is(err, errSkipped)) {
		return kept, nil
	}
	return f, err
}

// stopping reports that a server lets nobody in because it starts or shuts down.
func startingOrStopping(err error) bool {
	pgErr, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pgErr.Code == pgerrcode.CannotConnectNow
}

// stuckAfter is how many timeouts a question may wait on the kept connection before another one is
// tried: it may be the session alone that hangs.
const stuckAfter = 3

// stuck reports whether a new connection could find out what this one does not: a host that
// is back is found by it at once, by an old one when the kernel tries again.
func stuck(c *pgprobe.Conn, timeout time.Duration) bool {
	asked := c.Question().Asked
	return c.Unacknowledged() >= timeout || !asked.IsZero() && time.Since(asked) >= stuckAfter*timeout
}

// retain keeps c for the next probe and closes the connection that was kept before.
func (p *prober) retain(c *pgprobe.Conn) {
	if old := p.retained.Swap(c); old != nil {
		old.Close()
	}
}

// answered reports whether err came from a PostgreSQL server: an ErrorResponse
// (57P03 starting up, 53300 too many connections, 28P01 ...), or a certificate
// that we do not accept. Such a server is alive, though of no use.
func isServerResponse(err error) bool {
	var pgErr *pgconn.PgError
	var certErr *tls.CertificateVerificationError
	return errors.As(err, &pgErr) || errors.As(err, &certErr)
}

// failureLog logs that a backend does not answer once, then each minute, and when it
// answers again.
type failureLog struct {
	throttle logthrottle.Throttle
	failures int // probes in a row
}

func (f *failureLog) probed(log *slog.Logger, err error) {
	if err == nil {
		if f.failures > 0 {
			log.Info("backend answers", "after_failures", f.failures)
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
