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

// Cluster is the agreed truth about the backends.
type Cluster interface {
	// State returns the latest state. It is never nil, and another value only when
	// something changed.
	State() *cluster.State
	// Changed returns a channel that is closed when State is about to return something
	// newer than it did before the call.
	Changed() <-chan struct{}
}

// Deps is what a Pool needs of others. All of it must be set.
type Deps struct {
	Cluster Cluster
	Lease   Lease
	// Connect logs in on a backend as requested: as the primary of that term, unless it is nil.
	Connect func(ctx context.Context, b cluster.Backend, t *PrimaryTerm, r *Request) (*BackendConn, error)
	// RequestProbe asks for a probe of a backend: a connection to it has just failed.
	RequestProbe func(backend string)
	// GoesOn checks a backend and reports whether the run of the server goes on that
	// began at that time (BackendConn.Started). It bounds the time that this takes.
	GoesOn func(ctx context.Context, backend string, began uint64) bool
	Waited func(time.Duration) // observes how long a request has waited for its connection
	Nudge  func()              // is called when BarrierAcknowledged has changed; it must not block
	Log    *slog.Logger
}

// Settings are the bounds of a Pool, which may change at any time.
type Settings struct {
	Config
	Hold   HoldConfig
	Limits []Limit
	Trust  time.Duration // for how long initial parameters are passed on without asking the server
	// Retry is how often one login is tried on a primary that takes none, unless the cluster or the
	// lease changes before.
	Retry time.Duration
}

// Pool holds the server connections to all backends: lent, idle and being
// cleaned. It is safe for concurrent use.
type Pool struct {
	refused      atomic.Uint64 // see Refused
	deps         Deps
	acknowledged atomic.Uint64 // see BarrierAcknowledged

	lastID     atomic.Uint64
	logins     loginCounts
	queued     atomic.Int64   // waiters in the queues of all user pools
	background sync.WaitGroup // connections that are cleaned, logins that nobody waits for
	wake       notify.Signal  // has Run go through the pools again

	mu struct {
		sync.Mutex
		cfg Settings
		// awaitingPrimary are the *Waiter in that state, in order of arrival.
		awaitingPrimary list.List
		// loginsAwaitingPrimary is the same of those whose sessions have not begun.
		loginsAwaitingPrimary list.List
		arrivals              uint64 // seq of the last waiter
		// exchanges is the seq of the last one that has exchanged its connection, less than all
		// others.
		exchanges uint64
		state     *cluster.State // that byName was last made to agree with
		byName    map[string]*backendPool
		term      *PrimaryTerm   // of the connections to the primary; nil: there are none
		leaving   []*PrimaryTerm // over, their connections not known to be closed
		shutdown  bool
	}
}

// backendPool is the part of a Pool for one backend. All fields are guarded by
// Pool.mu.
type backendPool struct {
	parent  *Pool
	backend cluster.Backend
	primary bool
	// gen is raised when the connections of before must not be used again. genCtx, which bounds
	// logins, ends then, too, but for CloseIdle.
	gen    uint64
	genCtx context.Context
	endGen context.CancelCauseFunc

	open    int                       // places taken: connections, and the rights to open one
	opening int                       // logins under way
	conns   map[*BackendConn]struct{} // logged in: idle, lent, being cleaned
	users   map[User]*userPool
	byLimit []int // places taken, by entry of `limits`
	// initial parameters are of this generation only.
	initialParams map[Key]*InitialParams

	queues         []*userPool    // with waiters that have no place
	logins         list.List      // of *Waiter with a place, until a login may begin
	round          uint64         // of dispatch
	primaryWaiters int            // with a place or without, for whichever server is the primary
	backoff        backoff        // of a primary that takes no logins
	suspectSince   time.Time      // when a connection has ended that makes the idle ones suspect
	check          *livenessCheck // because of that; nil: none is under way
	ended          time.Time      // when a connection has ended last, whose slot the server frees soon
}

// grant is an idle connection, the right to open one, or the reason why neither
// will come.
type grant struct {
	pool    *backendPool
	backend cluster.Backend
	conn    *BackendConn
	check   *livenessCheck // after which the connection may be of use; nil: it is
	gen     uint64
	genCtx  context.Context
	term    *PrimaryTerm // of a new connection to the primary; nil: to a standby
	err     error
}

// New makes a Pool, which opens no connection before it is asked for one.
func New(cfg Settings, deps Deps) *Pool {
	p := &Pool{deps: deps, wake: notify.NewSignal()}
	p.mu.cfg = cfg
	p.mu.byName, p.mu.arrivals = make(map[string]*backendPool), 1<<32
	return p
}

// Acquire returns a connection to that backend as requested: an idle one of the
// same key, else a new one, for which it waits in the order of arrival while there are
// as many as there may be. The backend must have the role in the cluster that it
// has in b. The error is a *pgwire.Error, a *pgwire.ServerError to be
// forwarded, ErrRetryable, ctx's, or one of the network.
func (p *Pool) Acquire(ctx context.Context, b cluster.Backend, r *Request) (*LeasedConn, error) {
	return p.waiterFor(b, r).Wait(ctx)
}

// AcquireFirst is Acquire for a client whose session has not begun.
func (p *Pool) AcquireFirst(ctx context.Context, b cluster.Backend, r *Request) (*LeasedConn, error) {
	w := p.waiterFor(b, r)
	w.starting = true
	return w.Wait(ctx)
}

// waitAndConnect waits, and uses what it is granted.
func (p *Pool) waitAndConnect(ctx context.Context, w *Waiter) (*LeasedConn, error) {
	var useless *BackendConn
	for {
		g := p.awaitGrant(ctx, w, useless)
		useless = nil
		if g.err != nil {
			return nil, g.err
		}
		c := g.conn
		fresh := c == nil
		switch {
		case fresh:
			var err error
			limited, done := p.boundLogin(ctx, w)
			var again bool
			c, again, err = p.dial(limited, g, w.request, w.starting)
			done()
			if again {
				w.again = true
				continue
			}
			if err != nil {
				return nil, err
			}
		case !g.check.healthy(ctx, g.genCtx), !c.quiet():
			// The server has closed it or said something: a restart, a shutdown, a new
			// setting. None is worth a guess.
			useless = c
			p.deps.RequestProbe(c.Backend)
			continue
		}
		if lc := p.lend(g.pool, c, fresh); lc != nil {
			return lc, nil
		}
		if g.genCtx.Err() != nil {
			p.discard(g.pool, c)
			return nil, context.Cause(g.genCtx)
		}
		useless = c // CloseIdle has not left it out
	}
}

// Exchange exchanges a connection that does not suit its session for one that does. The new one
// takes the place of the old one: the session does not wait in the queue again, behind those who
// came after it. The errors are those of Acquire.
func (p *Pool) Exchange(ctx context.Context, lc *LeasedConn, r *Request) (*LeasedConn, error) {
	w := p.waiterFor(lc.pool.backend, r)
	bp, c := lc.pool, lc.BackendConn
	if _, ok := lc.end(); ok {
		if p.scarce(c) {
			c.terminateAndWait()
		}
		p.locked(func() []*BackendConn {
			w.backend, w.primary = bp.backend, bp.primary
			c.closedFor.Store(uint32(LoginUnsuitable))
			bp.drop(c)
			if c.gen == bp.gen && !p.mu.shutdown {
				bp.enqueueFirst(w)
			}
			return append(bp.dispatch(), c)
		})
	}
	return w.Wait(ctx)
}

// TryAcquire is Acquire without waiting. It returns false unless an idle connection is there that
// nobody waits for and that is not suspect.
func (p *Pool) TryAcquire(b cluster.Backend, r *Request) (lc *LeasedConn, ok bool) {
	lc, _ = p.tryFor(b, r, func(up *userPool) *BackendConn { return up.takeKnown(r) })
	return lc, lc != nil
}

// AcquireExact returns the connection of that id, if nobody has used it since it had had
// that many uses, else nil.
func (p *Pool) AcquireExact(ctx context.Context, b cluster.Backend, r *Request, id, uses uint64) *LeasedConn {
	lc, check := p.tryFor(b, r, func(up *userPool) *BackendConn { return up.takeExact(r, id, uses) })
	if check.healthy(ctx, ctx) {
		return lc
	}
	lc.Close()
	return nil
}

// trustedFor is for how long after its release a connection is lent without asking its socket, which
// costs more than all the rest: the server may always die just after that.
const trustedFor = time.Millisecond

// tryFor lends what take returns. If it returns a check, the connection may be of use only after that.
func (p *Pool) tryFor(b cluster.Backend, r *Request, take func(*userPool) *BackendConn) (*LeasedConn, *livenessCheck) {
	for {
		p.mu.Lock()
		bp := p.available(b)
		if bp == nil {
			p.mu.Unlock()
			return nil, nil
		}
		// While somebody waits who could use it no connection is idle.
		up := bp.users[r.User]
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
		lc := bp.loan(c, false)
		up.last = r
		p.mu.Unlock()
		if time.Since(idleSince) < trustedFor || c.quiet() {
			return lc, check
		}
		lc.MarkBroken()
		lc.Close()
		p.deps.RequestProbe(b.Name)
	}
}

// dial uses the right to open a connection, and gives it back on failure. again: the server gives no
// further connection now, and there is something to wait for.
func (p *Pool) dial(ctx context.Context, g grant, r *Request, starting bool) (c *BackendConn, again bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(g.genCtx, func() { cancel(context.Cause(g.genCtx)) })()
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
			bp.leavePlace(of)
			again = bp.gen == g.gen && bp.refused(of, err, starting)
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
	c.gen, c.Term = g.gen, g.term
	c.Created, c.jitter = time.Now(), rand.Float64()/10
	c.sock, _ = c.Conn.(Socket)
	p.locked(func() []*BackendConn {
		g.pool.opening--
		g.pool.recover()
		if c.Key != "" {
			g.pool.noteParams(c)
		}
		c.userPool = g.pool.userPool(r.User)
		c.userPool.account = c.Account
		c.use = connLent
		g.pool.conns[c] = struct{}{}
		c.userPool.accepted()
		c.userPool.noteLogin()
		return g.pool.dispatch()
	})
	return c, false, nil
}

// lend enters a loan into the books, unless its generation has ended.
func (p *Pool) lend(bp *backendPool, c *BackendConn, fresh bool) *LeasedConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.gen != bp.gen || p.mu.shutdown {
		return nil
	}
	return bp.loan(c, fresh)
}

// loan lends a connection that is not idle any more.
func (bp *backendPool) loan(c *BackendConn, fresh bool) *LeasedConn {
	c.Uses++
	c.use = connLent
	if bp.short(c.userPool) {
		bp.parent.wake.Set()
	}
	c.loan = &c.sole
	c.sole.begin(c, bp, fresh)
	c.sole.Defaults = bp.initialParams[c.Key]
	return c.loan
}

// closed takes a loan that was closed out of the books.
func (bp *backendPool) closed(lc *LeasedConn) {
	bp.parent.locked(func() []*BackendConn {
		bp.drop(lc.BackendConn)
		return bp.dispatch()
	})
}

// discard closes a connection that is neither lent nor idle.
func (p *Pool) discard(bp *backendPool, c *BackendConn) {
	p.locked(func() []*BackendConn {
		bp.drop(c)
		return append(bp.dispatch(), c)
	})
}

// drop takes a connection that is to be closed, or was, out of the books.
func (bp *backendPool) drop(c *BackendConn) {
	c.userPool.noteClosed(c)
	c.endLoan()
	delete(bp.conns, c)
	bp.leavePlace(c.userPool)
	bp.freed(c.userPool)
}

// endLoan notes that no session has the connection any more, so that none keeps it either.
func (c *BackendConn) endLoan() {
	c.loan = nil
	if c.kept {
		c.kept = false
		c.userPool.kept--
	}
}
