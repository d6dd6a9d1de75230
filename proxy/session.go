package proxy

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/cancel"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// clientSession is the I/O driver for one client's core.Core, the protocol state machine that this package
// calls "the core". It owns the sockets and goroutines of the session, and serializes all calls into the
// core. Event loops do the reading and writing (session_input.go, session_output.go). No lock is held during
// blocking I/O.
type clientSession struct {
	upstream  *Upstream
	cluster   *upstream.Cluster // upstream.cluster, which every statement needs
	client    *client
	env       *sessionEnv
	id        uint64
	began     time.Time
	parentCtx context.Context // shared by all sessions; canceled to end them immediately
	cond      sync.Cond       // uses mu; wakes the goroutines that are blocked in wait
	state     stateValue      // written while mu is held; readable without it
	loginPID  uint32          // process ID that the client received at login
	clock     activityClock
	cancelKey *cancel.Entry // the session's entry in the cancel registry
	io        ioState
	// asOwner holds this session as an interface value. socket.owner is an atomic pointer, so it needs such a
	// variable to point to.
	asOwner  socketOwner
	timeouts sessionTimeouts // used by the periodic timeout check, Upstream.sweep

	mu struct {
		sync.Mutex
		core    *core.Core
		client  outbound
		servers [core.Standby + 1]*attachedConn
		ctx     context.Context // canceled when the session ends; created on first use
		cancel  context.CancelCauseFunc
		spawned int // number of goroutines and pool waits that must finish before the session is done
		waiting int // number of goroutines blocked in wait
		// progress is true if the session's state machine may now accept client input that it refused
		// earlier.
		progress      bool
		stage         sessionStage
		attaching     core.Slot               // slot for which a connection is being acquired, or None
		cancelAttach  context.CancelCauseFunc // cancels the acquisition for the slot in attaching
		attachStopped error                   // the cause that stopAttach has given to that acquisition, or nil
		// visibilityRequest is the sequence number of the last check that was submitted to the
		// visibilityChecker. It keeps the same check from being submitted twice.
		visibilityRequest uint32
		checkingShutdown  bool // true while checkShutdown asks whether the primary is shutting down
		draining          bool // true while the session core must not start new work on the primary
		// pauseTimer fails the statements that have waited hold.timeout inside the session for a paused or
		// draining primary. It is nil if none are waiting there.
		pauseTimer *time.Timer
		held       heldState
		departure  departureState
		suspension suspension
		sampleWait sampleWait
		lastLoss   *lostConn       // nil until the session loses a server connection
		timer      *statementTimer // nil while log.slow is off
		// lingerUntil is the time until which the session keeps its idle connection to the primary instead of
		// releasing it. It is zero if the session is not doing so.
		lingerUntil         time.Time
		lingerTimerRunning  bool // true while a goroutine (endLinger) waits for lingerUntil
		parkTimerRunning    bool // true while a timer is due to call parkIdleTx
		presumeTimerRunning bool // true while the timer of limitPresuming runs

		rerouted   bool // true if the destination of the session's route has changed, so that the session must end
		cancelling bool // true while client input is blocked to cancel a timed-out statement
	}
}

// sessionState is the state of a session as shown to operators. The values are those of
// pg_stat_activity.state, plus "held".
type sessionState uint32

const (
	stateIdle sessionState = iota
	stateActive
	stateInTransaction
	stateQueued // a statement is waiting for the primary; shown as "held"
)

// String returns the name of the state as shown to operators.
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

// stateValue is a sessionState that any goroutine may read without a lock.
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
	quietSince int64 // monotonic time of the last data from the server, or of the end of a stall
	slot       core.Slot
	serverConn *pool.LeasedConn
	pinned     bool // true if the session keeps the connection between transactions
	unread     bool // true if the session core has not consumed all bytes from the server
	stalled    bool // true if reading is suspended until the client has read its pending output

	awaitsLease bool // true if the standby was promoted and this member has no lease on it yet
	stopping    bool // true if the server is in a smart shutdown
	closed      bool // true while examineLoss finds out why the server has closed the connection
}

// newSession creates the session of a client. ctx is canceled when all sessions must end immediately.
func (u *Upstream) newSession(ctx context.Context, c *client) *clientSession {
	s := &clientSession{upstream: u, cluster: u.cluster, client: c, id: u.server.lastID.Add(1), began: time.Now(), parentCtx: ctx}
	u.served.Add(1)
	s.cond.L, s.asOwner = &s.mu, s
	s.env = newSessionEnv(s)
	s.mu.core = core.New(s.env)
	return s
}

// context returns a context that is canceled when the session ends. s.mu must be held.
func (s *clientSession) context() context.Context {
	if s.mu.ctx == nil {
		s.mu.ctx, s.mu.cancel = context.WithCancelCause(s.parentCtx)
		if s.over() {
			s.mu.cancel(s.endCause())
		}
	}
	return s.mu.ctx
}

// spawn runs f in a new goroutine. The session does not finish ending until f has returned. s.mu must be
// held.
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

// recheck makes the session react to the current cluster state and to a shutdown. An idle session ends if
// pgproxy is stopping. If the primary is paused or being drained, an idle session releases its connection to
// it where possible. A busy session repeats these checks after each response.
func (s *clientSession) recheck() {
	// The update also retries statements that were waiting for the primary.
	s.update(func() {})
}

// locked calls f with s.mu held. Afterwards it tears the session down if f has ended it.
func (s *clientSession) locked(f func()) {
	s.mu.Lock()
	f()
	done := s.advanceEnd()
	s.mu.Unlock()
	if done {
		s.upstream.server.sessionEnded(s.client)
	}
}

// serve calls f with s.mu held on event loop l, and then resumes any client input that f has unblocked.
func (s *clientSession) serve(l *eventLoop, f func()) {
	s.locked(func() {
		s.io.serving = l
		f()
		s.resumeInput(l)
		if s.io.inputBlocked || s.mu.stage == stageClientGone {
			s.watchDeparture()
		}
		s.io.serving = nil
	})
}

// update calls f with s.mu held, from outside an event loop. It then writes the session core's output and
// schedules a retry of blocked client input.
func (s *clientSession) update(f func()) {
	s.locked(func() {
		f()
		s.noteProgress()
		s.flush()
	})
}

// noteProgress records that the session's state machine may now accept client input that it refused earlier,
// and schedules a retry on the event loop. s.mu must be held.
func (s *clientSession) noteProgress() {
	s.mu.progress = true
	s.wakeLoop()
}

// wait blocks until wakeAll is called. s.mu must be held.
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

// noteState publishes the session's current state for operators, metrics and timeouts. s.mu must be held.
func (s *clientSession) noteState() {
	was := s.state.Load()
	s.noteHeld()
	if sv := s.mu.servers[core.Primary]; sv != nil && sv.pinned != s.mu.core.Pinned() {
		sv.pinned = !sv.pinned
		s.cluster.Pools.SetKept(sv.serverConn, sv.pinned)
	}
	inTransaction := s.mu.core.InTransaction()
	switch {
	case s.mu.core.Busy() != core.None:
		s.state.store(stateActive)
	case s.mu.core.RequestedSlot() == core.Primary, s.mu.core.Queued(), s.holdsUnseenInput():
		s.state.store(stateQueued)
	case inTransaction, s.mu.core.OnPrimary(): // a pipeline without Sync is an open implicit transaction
		s.state.store(stateInTransaction)
		s.watchStandbyTx()
	default:
		s.state.store(stateIdle)
	}
	s.timeStatement(s.clock.answered)
	s.clock.note(s.env.time(), was, s.state.Load(), inTransaction)
}
