package pool

import (
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/core"
)

// BackendConn is an authenticated connection to a server. The pool owns it while it is not checked out. A
// caller uses it through a LeasedConn.
type BackendConn struct {
	// Deps.Connect sets the following fields. Only Params and Notices are replaced later, by the pool.

	// Conn must implement Socket if the connection is to be reused. No received data may be buffered outside
	// of Conn.
	net.Conn
	Raw      net.Conn // underlying TCP or Unix connection; closing it also ends Conn
	Owner    any      // arbitrary data for the holder; the pool does not touch it
	Backend  string   // name of the backend
	Address  string   // network address of the backend
	User     string   // user name as given by the client
	Database string   // database name as given by the client
	// Key identifies the requests that this connection can serve.
	Key Key
	// Basis is like Key, but leaves out the settings from ALTER ROLE and ALTER DATABASE.
	Basis Key
	// Account is a comparable value that identifies the role and database as they were at the time of the
	// login.
	Account any
	PID     uint32             // process ID of the server process
	Secret  []byte             // cancel key issued by the server
	Params  []pgwire.Parameter // parameters that the server reported at login, in order
	Notices []byte             // complete NoticeResponse messages received during the login
	// Started is the server's start time in microseconds since 1970, or 0 if unknown. It changes with every
	// restart.
	Started uint64

	// The pool sets the following fields when the connection is opened.

	ID      uint64       // unique within this process
	Term    *PrimaryTerm // term of the primary; nil for a connection to a standby
	Created time.Time
	// gen is the value of backendPool.gen when the connection was opened. The connection is not reused once
	// they differ.
	gen    uint64
	jitter float64 // random fraction by which pool.lifetime is shortened for this connection
	sock   Socket  // Conn as a Socket; nil if the connection is not reusable

	// The caller that has checked the connection out maintains the following fields.

	// State describes the session state that earlier sessions have left in the connection.
	State *core.ConnState
	// changedParams holds the parameters whose last ParameterStatus value differs from their value at login.
	changedParams []pgwire.Parameter
	// reloads is the value of backendPool.reloads for which Params is known to be right.
	reloads uint64

	// The following fields are guarded by Pool.mu. The caller that has checked the connection out may read
	// Uses without the lock, because it does not change during a checkout.

	Uses            uint64 // number of times the connection has been checked out
	userPool        *userPool
	status          connStatus
	checkout        *LeasedConn // points to checkoutStorage while the connection is checked out; otherwise nil
	checkoutStorage LeasedConn  // reused for every checkout to avoid an allocation
	idleSince       time.Time
	// pinned is true while a session keeps the connection between transactions. It is then counted in
	// userPool.pinned.
	pinned bool
	// askFailed is true if the query of Pool.Ask has failed here. Repeating it would fill the server log.
	askFailed bool

	// closedFor is the LoginReason for which the connection was closed. The zero value means that no reason
	// was given.
	closedFor atomic.Uint32
}

// Socket is the interface that the Conn of a reusable connection must implement.
type Socket interface {
	// Quiet reports whether the socket is open and has received nothing from the server. It does not block,
	// and consumes data only if it returns false.
	Quiet() bool
	// ServedBy reports whether this socket is read by the given worker, which is a value from
	// Requester.Worker.
	ServedBy(worker any) bool
}

// quiet reports whether an idle connection is open and has received nothing from the server.
func (c *BackendConn) quiet() bool { return c.sock.Quiet() }

// NoteParameter records a ParameterStatus message received after the login.
func (c *BackendConn) NoteParameter(name, value string) {
	c.changedParams = slices.DeleteFunc(c.changedParams, func(p pgwire.Parameter) bool { return p.Name == name })
	if now := (pgwire.Parameter{Name: name, Value: value}); !slices.Contains(c.Params, now) {
		c.changedParams = append(c.changedParams, now)
	}
}

// ChangedParams returns the current values that differ from Params. The slice is valid until the next call of NoteParameter.
func (c *BackendConn) ChangedParams() []pgwire.Parameter { return c.changedParams }

// Terminate sends a Terminate message, so that the server does not log a lost client, and closes the
// connection. No other goroutine may be using the connection.
func (c *BackendConn) Terminate() { pgwire.CloseSession(c, time.Now().Add(time.Second)) }

// Abandon closes the connection and discards any data that the server has not acknowledged at the TCP level,
// so that it cannot be executed later. If there is no such data, Abandon is the same as Terminate.
func (c *BackendConn) Abandon() {
	if discardUnacked(c.Raw) {
		_ = closeWithReset(c.Raw)
		return
	}
	c.Terminate()
}

// LeasedConn is a checked-out connection. The holder reads and writes it and passes every ParameterStatus
// message to NoteParameter. It ends the checkout with Pool.Release or Close and must not use the LeasedConn
// afterwards.
type LeasedConn struct {
	*BackendConn
	Fresh bool // true if the connection was opened for this checkout
	// Defaults holds the parameters that a new login with this connection's key would receive, or nil if they
	// are unknown.
	Defaults *InitialParams
	// Tx is the transaction status of the last ReadyForQuery message. The holder must keep it up to date
	// until it releases the connection.
	Tx byte

	pool *backendPool
	mu   struct {
		sync.Mutex
		ended   bool
		cancels int          // number of CancelRequests in progress for this connection
		signal  cancelSignal // combined result of all CancelRequests during this checkout
		// cancelsDone is closed when all CancelRequests have finished. It is created at the end of the
		// checkout, and only if there were any.
		cancelsDone chan struct{}
	}
}

// cancelSignal describes whether a CancelRequest may still interrupt a server process.
type cancelSignal uint8

const (
	signalNone cancelSignal = iota
	// signalSent means that the server process will have been signaled by the time the CancelRequest
	// finishes. The next query consumes the signal.
	signalSent
	// signalStray means that the cancel signal may reach the server process at any later time.
	signalStray
)

// begin initializes lc for a new checkout. Reusing lc is safe, because a connection becomes idle only after
// all CancelRequests of the previous checkout have finished.
func (lc *LeasedConn) begin(c *BackendConn, pool *backendPool, fresh bool) {
	lc.BackendConn, lc.pool, lc.Fresh, lc.Tx = c, pool, fresh, pgwire.TxIdle
	lc.mu.Lock()
	defer lc.mu.Unlock()
	lc.mu.ended, lc.mu.signal, lc.mu.cancelsDone = false, signalNone, nil
}

// BeginCancel registers a CancelRequest for this connection. The connection is not given to another holder
// until EndCancel is called. BeginCancel returns false if the checkout has already ended.
func (lc *LeasedConn) BeginCancel() bool {
	lc.mu.Lock()
	defer lc.mu.Unlock()
	if lc.mu.ended {
		return false
	}
	lc.mu.cancels++
	lc.mu.signal = max(lc.mu.signal, signalSent)
	return true
}

// EndCancel completes a CancelRequest registered with BeginCancel. lost is true if the request may still
// reach the server later. The connection is then closed instead of being reused.
func (lc *LeasedConn) EndCancel(lost bool) {
	lc.mu.Lock()
	lc.mu.cancels--
	if lost {
		lc.mu.signal = signalStray
	}
	cancelsDone := lc.mu.cancelsDone
	done := lc.mu.cancels == 0 && cancelsDone != nil
	unfit := done && lc.mu.signal == signalStray
	lc.mu.Unlock()
	if unfit {
		_ = lc.Conn.Close()
	}
	if done {
		close(cancelsDone)
	}
}

// end ends the checkout. ok is false if it had already ended.
//
// cancelsDone is nil if there were no CancelRequests during the checkout. Otherwise it is a channel that is
// closed when they have all finished. At that point, the connection is either closed or needs a query to
// consume the cancel signal.
func (lc *LeasedConn) end() (cancelsDone <-chan struct{}, ok bool) {
	lc.mu.Lock()
	if lc.mu.ended {
		lc.mu.Unlock()
		return nil, false
	}
	lc.mu.ended = true
	unfit := lc.mu.signal == signalStray && lc.mu.cancels == 0
	if lc.mu.signal != signalNone {
		made := make(chan struct{})
		lc.mu.cancelsDone, cancelsDone = made, made
		if lc.mu.cancels == 0 {
			close(made)
		}
	}
	lc.mu.Unlock()
	if unfit {
		_ = lc.Conn.Close()
	}
	return cancelsDone, true
}

// Close closes the connection and ends the checkout. It may be called more than once and from any goroutine.
func (lc *LeasedConn) Close() error {
	err := lc.Conn.Close()
	if _, ok := lc.end(); ok {
		lc.pool.removeClosed(lc)
	}
	return err
}
