package proxy

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// clientSession drives the core of one client's session: it owns the sockets and the
// goroutines, and serialises the calls of the core. Event loops move the bytes
// (session_input.go, session_output.go). No lock is held across I/O that blocks.
type clientSession struct {
	shared    *sessions
	client    *client
	env       *sessionEnv
	id        uint64
	began     time.Time
	parentCtx context.Context // of all sessions
	cond      sync.Cond       // on mu: something may have changed for a goroutine that waits
	state     stateValue      // written under mu
	clock     activityClock
	cancelKey *cancelEntry // in the registry
	io        ioState
	asOwner   socketOwner     // the session itself, as its sockets know it
	timeouts  sessionTimeouts // the sweep's

	mu struct {
		sync.Mutex
		core               *session.Core
		client             outbound
		servers            [session.Standby + 1]*attachedConn
		ctx                context.Context // ends with the session; nil: nobody has asked for it
		cancel             context.CancelFunc
		spawned            int  // goroutines that do something for the session
		waiting            int  // goroutines in wait
		progress           bool // something that the core waits for may have come since goOn looked
		stage              sessionStage
		attaching          session.Slot            // gets a connection; None: no slot does
		cancelAttach       context.CancelCauseFunc // gives that up
		visibilityRequest  uint32                  // number of the core's last question to sessions.shown
		checkingShutdown   bool                    // a goroutine finds out what a 57P01 means
		draining           bool                    // the core was told to let go of the primary
		pauseTimer         *time.Timer             // ends the wait of a batch that is queued beside its connection to the primary; nil: none is
		sampling           bool                    // a goroutine waits for a sample
		lingerUntil        time.Time               // until then the core keeps its connection to the primary; zero: it does not
		lingerTimerRunning bool                    // a goroutine sees to that

		cancelling bool // see cancelOverdue
	}
}

// sessionState is what a session does, for operators (pg_stat_activity.state, and held).
type sessionState uint32

const (
	stateIdle sessionState = iota
	stateActive
	stateInTransaction
	stateQueued // a statement waits for a primary: held
)

// String returns PostgreSQL's word for the state.
func (s sessionState) String() string {
	switch s {
	case stateActive:
		return "active"
	case stateInTransaction:
		return "idle in transaction"
	case stateQueued:
		return "held"
	case stateIdle:
	}
	return "idle"
}

// stateValue is a sessionState that anybody may read.
type stateValue struct{ v atomic.Uint32 }

func (s *stateValue) Load() sessionState { return sessionState(s.v.Load()) }

func (s *stateValue) store(state sessionState) {
	if s.Load() != state {
		s.v.Store(uint32(state))
	}
}

// attachedConn is a server connection in one of the session's slots.
type attachedConn struct {
	outbound
	slot       session.Slot
	serverConn *pool.LeasedConn
	pinned     bool // the session keeps it between two transactions
	unread     bool // bytes have come that nobody took
	stalled    bool // it is not read until the client has taken what waits for it

	awaitsLease bool // its standby was promoted, and this member has no lease on it yet
}

// newSession makes the session of a client. ctx ends when all sessions are to end at once.
func (sh *sessions) newSession(ctx context.Context, c *client) *clientSession {
	s := &clientSession{shared: sh, client: c, id: sh.lastID.Add(1), began: time.Now(), parentCtx: ctx}
	s.cond.L, s.asOwner = &s.mu, s
	s.env = newSessionEnv(sh, s)
	s.mu.core = session.New(s.env)
	return s
}

// context ends with the session. The lock is held.
func (s *clientSession) context() context.Context {
	if s.mu.ctx == nil {
		s.mu.ctx, s.mu.cancel = context.WithCancel(s.parentCtx)
		if s.over() {
			s.mu.cancel()
		}
	}
	return s.mu.ctx
}

// spawn has a goroutine do something for the session, which waits for it when it ends. The
// lock is held.
func (s *clientSession) spawn(f func()) {
	s.mu.spawned++
	go func() {
		f()
		s.locked(func() {
			s.mu.spawned--
			s.wakeAll()
		})
	}()
}

// recheck has the session look at what the cluster is about and whether it is to end:
// it ends if it is idle, and lets go of a primary that is to become a standby. Until
// that is so flush looks again after each answer.
func (s *clientSession) recheck() {
	s.update(func() {}) // what is queued may go
}

// locked calls f with the lock held, and then takes the session's end on: f may have called the core.
func (s *clientSession) locked(f func()) {
	s.mu.Lock()
	f()
	done := s.advanceEnd()
	s.mu.Unlock()
	if done {
		s.shared.sessionEnded(s.client)
	}
}

// serve has an event loop do f for the session, and what can go on after it.
func (s *clientSession) serve(l *eventLoop, f func()) {
	s.locked(func() {
		s.io.serving = l
		f()
		s.resumeInput(l)
		s.io.serving = nil
	})
}

// update calls f, which tells the core something outside of a loop's turn, and has the core look again.
func (s *clientSession) update(f func()) {
	s.locked(func() {
		f()
		s.noteProgress()
		s.flush()
	})
}

// progressed has the core asked again for what it did not take. The lock is held.
func (s *clientSession) noteProgress() {
	s.mu.progress = true
	s.wakeLoop()
}

// wait waits on cond; the lock is held.
func (s *clientSession) wait() {
	s.mu.waiting++
	s.cond.Wait()
	s.mu.waiting--
}

func (s *clientSession) wakeAll() {
	if s.mu.waiting > 0 {
		s.cond.Broadcast()
	}
}

// noteState publishes what the session does. The lock is held.
func (s *clientSession) noteState() {
	was := s.state.Load()
	if sv := s.mu.servers[session.Primary]; sv != nil && sv.pinned != s.mu.core.Pinned() {
		sv.pinned = !sv.pinned
		s.shared.pools.SetKept(sv.serverConn, sv.pinned)
	}
	switch {
	case s.mu.core.Busy() != session.None:
		s.state.store(stateActive)
	case s.mu.core.Requests().Conn.Slot == session.Primary, s.mu.core.Queued():
		s.state.store(stateQueued)
	case s.mu.core.InTransaction(), s.mu.core.OnPrimary(): // a pipeline without Sync is one, too
		s.state.store(stateInTransaction)
	default:
		s.state.store(stateIdle)
	}
	s.clock.note(s.env.time(), was, s.state.Load(), s.mu.core.InTransaction())
}
