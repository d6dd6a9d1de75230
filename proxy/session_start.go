package proxy

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// startState holds the server connection and the parameters with which a session starts.
type startState struct {
	slot       core.Slot
	serverConn *pool.LeasedConn // nil if the session starts without a connection
	pid        uint32
	params     []pgwire.Parameter
	notices    []byte
	// duringPause is true if the session starts on a standby only because the primary is paused or suspended. The primary
	// is still up, so its WAL position can be sampled.
	duringPause bool
}

// startSession starts the session of a client, and may block. If it returns nil, the session is running and
// will clean up after itself. ctx is canceled when all sessions must end immediately.
func (u *Upstream) startSession(ctx context.Context, c *client) error {
	s := u.newSession(ctx, c)
	var first startState
	err := u.server.whileRouted(ctx, c, func(ctx context.Context) (err error) {
		if first, err = s.firstServer(ctx); err == nil {
			// Without the catalog, no function that the session calls could be classified.
			s.env.database.Catalog.AwaitFirstLoad(ctx)
		}
		return err
	})
	if err != nil {
		if first.serverConn != nil {
			u.cluster.Pools.Release(first.serverConn, true)
		}
		s.logPoolTimeout(err, time.Since(s.began))
		return errors.Join(err, c.send(fatalResponse(err)))
	}
	s.open(nil, first)
	return nil
}

// startSessionNow starts a session without blocking. params holds the cached server parameters that
// paramsIfReady returned for the client. inLoop is true if the caller is the client's event loop.
func (u *Upstream) startSessionNow(ctx context.Context, c *client, params *pool.InitialParams, inLoop bool) {
	var l *eventLoop
	if inLoop {
		l = c.loop.Load()
	}
	s := u.newSession(ctx, c)
	s.open(l, s.startWithParams(core.Primary, params))
}

// open sends the response to the startup packet, registers the session, and hands the client's socket to it.
// It does not block. l is the calling event loop, or nil if the caller is another goroutine.
func (s *clientSession) open(l *eventLoop, first startState) {
	u, c := s.upstream, s.client
	s.loginPID = first.pid
	s.cancelKey = u.server.cancels.Register(first.pid, c.usesProtocol32(), s, s.cluster.Cancels)
	u.server.logins.loggedIn(c, first.serverConn)
	buf := responseBuffers.Get().(*responseBuffer)
	defer responseBuffers.Put(buf)
	response := s.startupResponse(buf[:0], &first)
	start := s.coreStart(first)
	begin := func(o *outputs) {
		s.mu.core.Begin(start)
		s.watchClient()
		u.add(s)
		s.leaveUnusedLoop()
		s.env.database.Catalog.Enter()
		s.followRoutes() // a reload misses a session that is not registered yet
		if first.serverConn != nil {
			s.fillSlot(first.slot, first.serverConn)
		}
		s.writeResponse(&o[0], response)
		s.emit(o, nil) // apply a pause or shutdown that was announced before the session was registered
		// A forced shutdown (endAll) misses this session if it ran before the session was registered, so
		// check for one here.
		if s.parentCtx.Err() != nil {
			s.markOver()
		}
	}
	if l != nil {
		s.serve(l, func() { begin(&l.outputs) })
	} else {
		s.locked(func() { begin(new(outputs)) })
	}
}

// coreStart returns the initial state for the session's core.
func (s *clientSession) coreStart(first startState) core.Start {
	u, c := s.upstream, s.client
	start := core.Start{Params: first.params, ReadOnly: c.readOnly, MaxStatements: u.cfg.Load().Pool.Statements}
	if first.slot == core.Primary || first.duringPause {
		s.env.startAfterLastWrite(&start)
	} else {
		s.env.startWithoutPrimary()
	}
	if c.transactionMode {
		start.Statements = s.cluster.Statements
		start.PID, start.Renames, start.AppName = first.pid, c.overridesAppName, c.AppName
		start.SharesListens = !c.readOnly // a read-only session sends LISTEN to its own server
	}
	return start
}

// responseBuffer is large enough for most responses to a startup packet.
type responseBuffer [1024]byte

var responseBuffers = sync.Pool{New: func() any { return new(responseBuffer) }}

// startupResponse appends to b the messages that a client receives when its session begins (PostgreSQL
// manual, "Start-up"). It updates first.params if it has to override in_hot_standby.
func (s *clientSession) startupResponse(b []byte, first *startState) []byte {
	b = append(b, s.client.TakeUnsent(nil)...)
	// A session that starts on a standby still reports in_hot_standby as "off", because its writes wait for a
	// primary instead of failing.
	if i := slices.IndexFunc(first.params, isHotStandby); first.slot == core.Standby && i >= 0 {
		first.params = slices.Clone(first.params)
		first.params[i].Value = "off"
	}
	for _, p := range first.params {
		if s.client.overridesAppName && isApplicationName(p) {
			p.Value = s.client.AppName
		}
		b = pgwire.AppendParameterStatus(b, p.Name, p.Value)
		s.env.ParameterStatus(core.Primary, []byte(p.Name), []byte(p.Value), true)
	}
	b = pgwire.AppendBackendKeyData(b, first.pid, s.cancelKey.Secret())
	b = append(b, first.notices...)
	return pgwire.AppendReadyForQuery(b, pgwire.TxIdle)
}

func isHotStandby(p pgwire.Parameter) bool { return p.Name == "in_hot_standby" }

// syntheticPID returns the process ID that is reported to a client without a connection of its own. It is
// above the Linux maximum of 1<<22, so signaling it cannot hit the server process of another session.
func (s *clientSession) syntheticPID() uint32 { return 1<<30 | uint32(s.id)&(1<<30-1) }

// firstServer obtains the session's start state from the primary, or from a standby if the primary is
// unavailable. During a pause it tries a standby first if a login is needed, because the maintenance on the
// primary may block logins. A read-only session uses firstReadOnlyServer instead.
func (s *clientSession) firstServer(ctx context.Context) (startState, error) {
	u := s.upstream
	if err := u.server.awaitAddrDrain(ctx, s.client); err != nil {
		return startState{}, err
	}
	if err := u.server.awaitMoved(ctx, s.client.requested); err != nil {
		return startState{}, err
	}
	if s.client.readOnly {
		return s.firstReadOnlyServer(ctx)
	}
	state := u.cluster.State()
	b := state.UpPrimary()
	if b != nil && state.PrimaryBlock() == cluster.BlockStatements && u.knownParams(*b, s.client) == nil {
		if first, ok := s.startOnStandby(ctx); ok {
			first.duringPause = true
			return first, nil
		}
	}
	if b != nil && state.PrimaryBlock() != cluster.BlockAll {
		first, err := s.startOn(ctx, core.Primary, b)
		if err == nil || !pool.MayRetry(err) {
			return first, err
		}
	}
	suspended := u.cluster.Availability() == upstream.PrimarySuspended
	if first, ok := s.startOnStandby(ctx); ok {
		first.duringPause = suspended
		return first, nil
	}
	serverConn, err := u.cluster.Pools.AcquirePrimaryFirst(ctx, s.client.request())
	if err != nil {
		return startState{}, err
	}
	return s.startWith(core.Primary, serverConn), nil
}

// startOnStandby obtains the session's start state from any usable standby. It returns false if there is none
// or the login fails.
func (s *clientSession) startOnStandby(ctx context.Context) (first startState, ok bool) {
	b := s.cluster.State().Backend(s.env.anyStandby())
	if b == nil {
		return startState{}, false
	}
	first, err := s.startOn(ctx, core.Standby, b)
	return first, err == nil
}

// startOn obtains the session's start state from server b. It acquires a connection unless the parameters
// that b reports at login are cached.
func (s *clientSession) startOn(ctx context.Context, slot core.Slot, b *cluster.Backend) (startState, error) {
	u := s.upstream
	if known := u.knownParams(*b, s.client); known != nil {
		return s.startWithParams(slot, known), nil
	}
	serverConn, err := u.cluster.Pools.AcquireFirst(ctx, *b, s.client.request())
	if err != nil {
		return startState{}, err
	}
	if !s.client.startsDetached {
		return s.startWith(slot, serverConn), nil
	}
	s.client.adoptAccount(serverConn.BackendConn, u.cluster.Pools)
	params := u.cluster.Pools.ParamsOf(serverConn)
	u.cluster.Pools.Release(serverConn, true)
	return s.startWithParams(slot, params), nil
}

// startWithParams returns the start state of a session that begins without a server connection.
func (s *clientSession) startWithParams(slot core.Slot, known *pool.InitialParams) startState {
	return startState{slot: slot, pid: s.syntheticPID(), params: known.Params, notices: known.Notices}
}

func (s *clientSession) startWith(slot core.Slot, serverConn *pool.LeasedConn) startState {
	s.client.adoptAccount(serverConn.BackendConn, s.cluster.Pools)
	first := startState{slot: slot, serverConn: serverConn, pid: serverConn.PID, params: serverConn.Params}
	if serverConn.Fresh {
		first.notices = serverConn.Notices
	}
	if s.client.transactionMode {
		first.pid = s.syntheticPID()
	}
	return first
}

// paramsIfReady returns the cached ParameterStatus values for c if its session can start without waiting for
// anything. Otherwise it returns nil.
func (u *Upstream) paramsIfReady(c *client) *pool.InitialParams {
	state := u.cluster.State()
	b := state.UpPrimary()
	if c.readOnly || !c.startsDetached || b == nil || state.PrimaryBlock() == cluster.BlockAll || u.server.addrDrainFor(c) != nil ||
		u.server.routes.Load().pendingDrain(c.requested) != nil || u.cluster.Database(c.Database).Catalog.NeedsLoad() {
		return nil
	}
	return u.knownParams(*b, c)
}

// knownParams returns the cached initial parameters that let c start a session without logging in to b. It
// returns nil if none are cached, and always in session mode without pool.bounded.
func (u *Upstream) knownParams(b cluster.Backend, c *client) *pool.InitialParams {
	if !c.startsDetached {
		return nil
	}
	known, _ := u.cluster.Pools.KnownParams(b, c.request())
	return known
}

// fatalResponse encodes err as the ErrorResponse for a client whose session cannot start.
func fatalResponse(err error) []byte {
	if se, ok := errors.AsType[*ServerError](err); ok {
		return se.Raw
	}
	return clientError(err).Encode(pgwire.SeverityFatal)
}

// errorResponse encodes err as an ErrorResponse of severity ERROR, after which the session continues.
func errorResponse(err error) []byte {
	if se, ok := errors.AsType[*ServerError](err); ok {
		return (&pgError{Code: se.Code, Message: se.Message}).Encode(pgwire.SeverityError)
	}
	return clientError(err).Encode(pgwire.SeverityError)
}

func clientError(err error) *pgError {
	if r, ok := errors.AsType[*pgError](err); ok {
		return r
	}
	if errors.Is(err, context.Canceled) {
		return &pgError{Code: pgerrcode.AdminShutdown, Message: "pgproxy: shutting down"}
	}
	if certfile.Rejected(err) {
		return &pgError{Code: pgerrcode.CannotConnectNow, Message: "pgproxy: cannot connect to the server: its certificate fails verification"}
	}
	// Do not reveal the internal cause of the error to the client. It is only logged.
	return &pgError{Code: pgerrcode.CannotConnectNow, Message: "pgproxy: cannot connect to the server"}
}
