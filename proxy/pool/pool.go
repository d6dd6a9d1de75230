package pool

import (
	"container/list"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
)

// Cluster provides the replicated cluster state.
type Cluster interface {
	// State returns the latest cluster state, which is never nil. The pointer changes only when the state
	// does.
	State() *cluster.State
	// Changed returns a channel that is closed when a newer state becomes available from State.
	Changed() <-chan struct{}
}

// Deps holds the dependencies of a Pool. All fields must be set.
type Deps struct {
	Cluster Cluster
	Lease   Lease
	// Connect opens a connection to b and logs in as r specifies. If b is the primary, t is the period in
	// which this member may use it, and the connection must belong to t. For a standby, t is nil.
	Connect func(ctx context.Context, b cluster.Backend, t *PrimaryTerm, r *Request) (*BackendConn, error)
	// RequestProbe requests a health probe of a backend after a connection to it has failed.
	RequestProbe func(backend string)
	// GoesOn reports whether a server is still running and has not been restarted. began is the server's
	// start time, as recorded in BackendConn.Started. GoesOn must apply its own timeout.
	GoesOn func(ctx context.Context, backend string, began uint64) bool
	Waited func(time.Duration) // records how long a request waited for its connection
	// WaitedIn replaces Waited if it is set. It also gets Requester.Shard, so that event loops need not share a counter.
	WaitedIn func(shard int, d time.Duration)
	Nudge    func() // called when the result of BarrierAcknowledged changes; must not block
	Log      *slog.Logger
}

// Settings holds the limits and timeouts of a Pool. Configure can change them at any time.
type Settings struct {
	Config
	Hold   HoldConfig
	Limits []Limit
	// Trust is how long the cached parameters of an earlier login (InitialParams) may be used for new clients
	// without confirmation from the server.
	Trust time.Duration
	// Retry is the interval between login attempts on a primary that is not accepting logins. A change of the
	// cluster state or the lease triggers an attempt earlier.
	Retry time.Duration
}

// Pool holds the server connections to all backends, whether checked out, idle or being reset. It is safe for
// concurrent use.
type Pool struct {
	refused      atomic.Uint64 // requests that failed because no primary was available
	turnedAway   atomic.Uint64 // see TurnedAway
	deps         Deps
	acknowledged atomic.Uint64 // operation ID that BarrierAcknowledged returns

	lastID     atomic.Uint64
	logins     loginCounts
	queued     atomic.Int64   // total number of waiters in the queues of all user pools
	background sync.WaitGroup // goroutines that reset, close or open connections, or check a server
	wake       notify.Signal  // makes Run start another iteration

	standbyQueued notify.Signal // see StandbyQueued

	mu struct {
		poolLock
		cfg    Settings
		routes map[string]RouteConfig // by User.Route
		// borrowed maps the ID of each connection that Ask is using to a channel that is closed afterward.
		borrowed map[uint64]chan struct{}
		// awaitingPrimary holds the requests (*Waiter) that are waiting for a usable primary, in order of
		// arrival.
		awaitingPrimary list.List
		// loginsAwaitingPrimary holds the requests of clients that are still logging in and are waiting for a
		// usable primary, in order of arrival.
		loginsAwaitingPrimary list.List
		// upgradePause is the limit for the pause of the last major upgrade, and upgradeEnded is when this pool saw
		// that upgrade end. See holdTimeout.
		upgradePause time.Duration
		upgradeEnded time.Time
		arrivals     uint64 // sequence number of the most recent waiter
		// exchanges is the sequence number of the most recent request from Exchange, which replaces an
		// unsuitable connection. These numbers are lower than those of ordinary requests, so replacements are
		// served first. Urgent requests take their numbers from here too.
		exchanges uint64
		state     *cluster.State // cluster state with which byName was last reconciled
		byName    map[string]*backendPool
		term      *PrimaryTerm   // current term of the primary, or nil
		leaving   []*PrimaryTerm // ended terms whose connections may still be open
		shutdown  bool
	}
}

// backendPool holds the connections and waiters for one backend. All fields are guarded by Pool.mu.
type backendPool struct {
	parent  *Pool
	backend cluster.Backend
	primary bool
	// server is the server that the address was last found to lead to, or 0. probed holds when each standby
	// behind the address was last found, and moved is when the last new one was. See servers.go.
	server uint64
	probed map[uint64]time.Time
	moved  time.Time
	// gen is the pool's generation, a counter that is incremented when the existing connections must not be
	// reused. Except in CloseIdle, genCtx is canceled at the same time, which aborts running logins.
	gen    uint64
	genCtx context.Context
	endGen context.CancelCauseFunc

	reserved  int                       // number of open connections plus logins that are running or about to start
	opening   int                       // number of logins in progress
	conns     map[*BackendConn]struct{} // all established connections: idle, checked out or being reset
	users     map[User]*userPool
	lastFound *userPool // an element of users, or nil; see find
	byLimit   []int     // number of reservations for each entry of `limits`
	// initialParams caches the parameters that the server reported at login, by connection key. An entry from
	// an earlier generation of this pool is stale.
	initialParams map[Key]*InitialParams
	// config is the last argument of NoteConfig, and reloads counts its changes. reloads may be read without the lock.
	config  string
	reloads atomic.Uint64

	lastLogin time.Time // when a login last succeeded

	// queues lists the user pools that have requests waiting for an idle connection or for room under the
	// limits.
	queues []*userPool
	// logins holds the requests (*Waiter) that the limits allow to open a connection but whose login has not
	// started yet.
	logins list.List
	round  uint64 // counts the calls of dispatch, which serves the waiters
	// primaryWaiters counts the requests queued on this backend that asked for the current primary and not
	// for a specific server.
	primaryWaiters int
	backoff        backoff        // active while this is the primary and it is not accepting logins
	suspectSince   time.Time      // time of the connection loss that started the last liveness check
	check          *livenessCheck // liveness check in progress, or nil
	lastClosed     time.Time      // when a connection was last closed; the server frees its slot shortly afterwards
	ceiling        ceiling
}

// grant is the result of a wait: an idle connection, permission to open a new one, or an error.
type grant struct {
	pool    *backendPool
	backend cluster.Backend
	conn    *BackendConn
	check   *livenessCheck // liveness check that must succeed before conn is used, or nil
	gen     uint64
	genCtx  context.Context
	term    *PrimaryTerm // term for a new connection to the primary; nil for a standby
	err     error
}

// New returns an empty Pool. It opens no connections until the first request.
func New(cfg Settings, deps Deps) *Pool {
	if deps.WaitedIn == nil {
		deps.WaitedIn = func(_ int, d time.Duration) { deps.Waited(d) }
	}
	p := &Pool{deps: deps, wake: notify.NewSignal(), standbyQueued: notify.NewSignal()}
	p.mu.cfg = cfg
	p.mu.byName, p.mu.arrivals = make(map[string]*backendPool), 1<<32
	return p
}

// Acquire returns a connection to b that matches r. It reuses an idle connection if possible and otherwise
// opens a new one. If a limit is reached, callers wait in order of arrival. The backend must still have the
// role given in b.
//
// The error is a *pgwire.Error, a *pgwire.ServerError to forward to the client, ErrRetryable, the error of
// ctx, or a network error.
func (p *Pool) Acquire(ctx context.Context, b cluster.Backend, r *Request) (*LeasedConn, error) {
	return p.waiterFor(b, r).Wait(ctx)
}

// AcquireFirst is like Acquire, but for a client that is still logging in.
func (p *Pool) AcquireFirst(ctx context.Context, b cluster.Backend, r *Request) (*LeasedConn, error) {
	w := p.waiterFor(b, r)
	w.starting = true
	return w.Wait(ctx)
}

// AcquireUnlessFull is like Acquire, but fails with ErrRetryable instead of waiting for room under the limits.
func (p *Pool) AcquireUnlessFull(ctx context.Context, b cluster.Backend, r *Request) (*LeasedConn, error) {
	w := p.waiterFor(b, r)
	w.unlessFull = true
	return w.Wait(ctx)
}

// waitAndConnect waits until w is given an idle connection or permission to open one, and returns that
// connection checked out. It waits again if the connection turns out to be unusable.
func (p *Pool) waitAndConnect(ctx context.Context, w *Waiter) (*LeasedConn, error) {
	var unusable *BackendConn
	for {
		g := p.awaitGrant(ctx, w, unusable)
		unusable = nil
		if g.err != nil {
			return nil, g.err
		}
		c := g.conn
		fresh := c == nil
		switch {
		case fresh:
			var err error
			login, endLogin := outlastClient(ctx)
			limited, done := p.withHoldTimeout(login, w)
			var again bool
			c, again, err = p.dial(limited, g, w.request, w.starting)
			done()
			endLogin()
			if again {
				w.requeued = true
				continue
			}
			if err != nil {
				return nil, err
			}
		case !g.check.healthy(ctx, g.genCtx), !c.quiet():
			// The liveness check failed, or the server closed the idle connection or sent a message on it.
			// The cause may be a restart, a shutdown or a changed setting. Discard the connection instead of
			// guessing which.
			unusable = c
			p.deps.RequestProbe(c.Backend)
			continue
		case w.starting && !g.pool.refreshParams(c):
			unusable = c
			continue
		}
		if lc := p.checkOutIfCurrent(g.pool, c, fresh); lc != nil {
			return lc, nil
		}
		if g.genCtx.Err() != nil {
			p.discard(g.pool, c)
			return nil, context.Cause(g.genCtx)
		}
		// CloseIdle was called in the meantime, so this connection must not be used. Wait for another one.
		unusable = c
	}
}

// Exchange closes lc, which does not suit its session, and returns a connection that matches r. The new
// connection takes the place of the old one under the pool's limits, so the session does not go to the back
// of the queue. The errors are the same as for Acquire.
func (p *Pool) Exchange(ctx context.Context, lc *LeasedConn, r *Request) (*LeasedConn, error) {
	w := p.waiterFor(lc.pool.backend, r)
	bp, c := lc.pool, lc.BackendConn
	if _, ok := lc.end(); ok {
		if p.atServerLimit(c) {
			c.terminateAndWait()
		}
		p.locked(func() []*BackendConn {
			w.backend, w.primary = bp.backend, bp.primary
			c.closedFor.Store(uint32(LoginUnsuitable))
			bp.forget(c)
			if c.gen == bp.gen && !p.mu.shutdown {
				bp.enqueueFirst(w)
			}
			return append(bp.dispatch(), c)
		})
	}
	return w.Wait(ctx)
}

// TryAcquire is like Acquire, but does not wait or log in. It succeeds only if a matching connection is idle
// and is not waiting for a liveness check.
func (p *Pool) TryAcquire(b cluster.Backend, r *Request) (lc *LeasedConn, ok bool) {
	lc, _ = p.tryAcquireIdle(b, r, func(up *userPool) *BackendConn { return up.takeUnlessSuspect(r) })
	return lc, lc != nil
}

// AcquireExact returns the connection with the given ID if it is idle and nobody else has used it since the
// caller did. uses is the checkout count (BackendConn.Uses) that the caller last saw. It returns nil if that
// connection is not available. It waits while Ask is using it.
func (p *Pool) AcquireExact(ctx context.Context, b cluster.Backend, r *Request, id, uses uint64) *LeasedConn {
	var returned chan struct{}
	take := func(up *userPool) *BackendConn {
		returned = p.mu.borrowed[id]
		return up.takeExact(r, id, uses)
	}
	lc, check := p.tryAcquireIdle(b, r, take)
	if lc == nil && returned != nil {
		select {
		case <-returned:
			lc, check = p.tryAcquireIdle(b, r, take)
		case <-ctx.Done():
		}
	}
	if check.healthy(ctx, ctx) {
		return lc
	}
	lc.Close()
	return nil
}

// socketCheckAfter is the idle time after which a connection's socket is checked before checkout. The check
// costs more than the rest of the checkout, and the server can fail right after it in any case.
const socketCheckAfter = time.Millisecond

// tryAcquireIdle checks out the idle connection that take selects, if any. If it also returns a liveness
// check, the connection may be used only after that check succeeds.
func (p *Pool) tryAcquireIdle(b cluster.Backend, r *Request, take func(*userPool) *BackendConn) (*LeasedConn, *livenessCheck) {
	for {
		p.mu.Lock()
		bp := p.available(&b)
		if bp == nil {
			p.mu.Unlock()
			return nil, nil
		}
		// Taking an idle connection here does not bypass the queue, because a connection is never idle while
		// a waiter could use it.
		up := bp.find(&r.User)
		if up == nil {
			p.mu.Unlock()
			return nil, nil
		}
		c := take(up)
		if c == nil {
			p.mu.Unlock()
			return nil, nil
		}
		check, idleSince := bp.pendingCheck(c), c.idleSince
		lc := bp.checkOut(c, false)
		up.lastRequest = r
		p.mu.Unlock()
		if time.Since(idleSince) < socketCheckAfter || c.quiet() {
			return lc, check
		}
		lc.MarkBroken()
		lc.Close()
		p.deps.RequestProbe(b.Name)
	}
}

// dial opens the connection that g permits. On failure it frees the capacity that was reserved for the
// connection. again is true if the server refused the login and the caller should go back to waiting.
func (p *Pool) dial(ctx context.Context, g grant, r *Request, starting bool) (c *BackendConn, again bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(g.genCtx, func() { cancel(context.Cause(g.genCtx)) })()
	reloads := g.pool.reloads.Load()
	c, err = p.deps.Connect(ctx, g.backend, g.term, r)
	if err != nil {
		if cause := context.Cause(ctx); cause != nil {
			err = cause
		}
		suspect := MayRetry(err) && !errors.Is(err, ErrRetryable)
		p.locked(func() []*BackendConn {
			bp := g.pool
			of := bp.userPool(r.User)
			bp.opening--
			bp.releaseReservation(of)
			again = bp.gen == g.gen && bp.handleRefusal(of, err, starting)
			if suspect && bp.primary && bp.gen == g.gen {
				bp.backOff()
			}
			return bp.dispatch()
		})
		if suspect {
			p.deps.RequestProbe(g.backend.Name)
		}
		return nil, again, err
	}
	c.ID = p.lastID.Add(1)
	c.gen, c.Term, c.reloads = g.gen, g.term, reloads
	c.Created, c.jitter = time.Now(), rand.Float64()/10
	c.sock, _ = c.Conn.(Socket)
	p.locked(func() []*BackendConn {
		g.pool.opening--
		g.pool.endBackoff()
		g.pool.lastLogin = c.Created
		if c.Key != "" {
			g.pool.noteParams(c)
		}
		c.userPool = g.pool.userPool(r.User)
		c.userPool.accepted = true
		c.userPool.account = c.Account
		c.status = connCheckedOut
		g.pool.conns[c] = struct{}{}
		c.userPool.noteLoginSuccess()
		c.userPool.noteLogin()
		return g.pool.dispatch()
	})
	return c, false, nil
}

// checkOutIfCurrent checks c out. It returns nil if the pool has shut down, or if bp has stopped reusing its
// existing connections since c was opened.
func (p *Pool) checkOutIfCurrent(bp *backendPool, c *BackendConn, fresh bool) *LeasedConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.gen != bp.gen || p.mu.shutdown {
		return nil
	}
	return bp.checkOut(c, fresh)
}

// checkOut marks c as checked out and returns its LeasedConn. c must not be in the idle list.
func (bp *backendPool) checkOut(c *BackendConn, fresh bool) *LeasedConn {
	c.Uses++
	c.status = connCheckedOut
	if bp.belowMinIdle(c.userPool) {
		bp.parent.wake.Set()
	}
	c.checkout = &c.checkoutStorage
	c.checkoutStorage.begin(c, bp, fresh)
	c.checkoutStorage.Defaults = bp.initialParams[c.Key]
	return c.checkout
}

// removeClosed removes lc from the pool after its holder has closed it.
func (bp *backendPool) removeClosed(lc *LeasedConn) {
	bp.parent.locked(func() []*BackendConn {
		bp.forget(lc.BackendConn)
		return bp.dispatch()
	})
}

// discard removes and closes a connection that is neither checked out nor idle.
func (p *Pool) discard(bp *backendPool, c *BackendConn) {
	p.locked(func() []*BackendConn {
		bp.forget(c)
		return append(bp.dispatch(), c)
	})
}

// forget removes c from the pool, so that it no longer counts against the limits. It does not close c.
func (bp *backendPool) forget(c *BackendConn) {
	c.userPool.noteClosed(c)
	c.endCheckout()
	delete(bp.conns, c)
	bp.releaseReservation(c.userPool)
	bp.noteSlotFreed(c.userPool)
}

// endCheckout marks c as no longer checked out and no longer kept by a session between transactions (pinned).
func (c *BackendConn) endCheckout() {
	c.checkout = nil
	if c.pinned {
		c.pinned = false
		c.userPool.pinned--
	}
}
