package proxy

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// startState is what a session starts with.
type startState struct {
	slot        session.Slot
	serverConn  *pool.LeasedConn // nil: it gets one for each transaction
	pid         uint32
	params      []pgwire.Parameter
	notices     []byte
	duringPause bool // it is on a standby because an operator has paused the primary, which goes on having the last writes
}

// startSession begins the session of a client, which ends by itself unless there is an error. ctx ends when all
// sessions are to end at once.
func (sh *sessions) startSession(ctx context.Context, c *client) error {
	s := sh.newSession(ctx, c)
	first, err := s.firstServer(ctx)
	if err != nil {
		return errors.Join(err, c.send(fatalResponse(err)))
	}
	// Before it is read, a function that the session calls may be anything.
	s.env.catalog.awaitFirstLoad(ctx)
	s.open(nil, first)
	return nil
}

// startSessionNow is startSession for a client whose initial parameters are known (paramsNow). It does not block. inTurn: the
// caller is the client's event loop.
func (sh *sessions) startSessionNow(ctx context.Context, c *client, params *pool.InitialParams, inLoop bool) {
	var l *eventLoop
	if inLoop {
		l = c.loop
	}
	s := sh.newSession(ctx, c)
	s.open(l, s.startWithParams(session.Primary, params))
}

// open begins the session with what it starts with: it answers the startup packet, makes the session known to those who end
// sessions and look at them, and has its bytes moved. It does not block. l is the loop in whose turn that is; nil: in none.
func (s *clientSession) open(l *eventLoop, first startState) {
	sh, c := s.shared, s.client
	s.cancelKey = sh.cancels.register(first.pid, c.usesProtocol32(), s)
	sh.logins.loggedIn(c, first.serverConn)
	buf := responseBuffers.Get().(*responseBuffer)
	defer responseBuffers.Put(buf)
	response := s.startupResponse(buf[:0], &first)
	start := s.coreStart(first)
	begin := func(o *outputs) {
		s.mu.core.Begin(start)
		s.watchClient()
		sh.add(s)
		if first.serverConn != nil {
			s.fillSlot(first.slot, first.serverConn)
		}
		s.writeResponse(&o[0], response)
		s.emit(o, nil)                // a recheck of all sessions may have left it out
		if s.parentCtx.Err() != nil { // and so may their abort
			s.markOver()
		}
	}
	if l != nil {
		s.serve(l, func() { begin(&l.outputs) })
	} else {
		s.locked(func() { begin(new(outputs)) })
	}
}

// coreStart returns what the core of the session begins with.
func (s *clientSession) coreStart(first startState) session.Start {
	sh, c := s.shared, s.client
	start := session.Start{Params: first.params, ReadOnly: c.readOnly}
	if first.slot == session.Primary || first.duringPause { // without one nobody can say where a write was; reads go on
		s.env.startAfterLastWrite(&start)
	}
	if sh.statements != nil {
		start.Statements, start.MaxStatements = sh.statements, sh.cfg.Load().Pool.Statements
		start.PID, start.Renames, start.AppName = first.pid, c.overridesAppName, c.AppName
		start.SharesListens = !c.readOnly // else its server says what it thinks of LISTEN
	}
	return start
}

// responseBuffer has room for most responses to a startup packet.
type responseBuffer [1024]byte

var responseBuffers = sync.Pool{New: func() any { return new(responseBuffer) }}

// startupResponse appends what a client is told when its session begins (manual, "Start-up"). It notes the parameters in first.
func (s *clientSession) startupResponse(b []byte, first *startState) []byte {
	b = append(b, s.client.TakeUnsent(nil)...)
	if i := slices.IndexFunc(first.params, isHotStandby); first.slot == session.Standby && i >= 0 { // its writes are queued, not refused
		first.params = slices.Clone(first.params)
		first.params[i].Value = "off"
	}
	for _, p := range first.params {
		if s.client.overridesAppName && isApplicationName(p) {
			p.Value = s.client.AppName
		}
		b = pgwire.AppendParameterStatus(b, p.Name, p.Value)
		s.env.ParameterStatus(session.Primary, []byte(p.Name), []byte(p.Value), true)
	}
	b = pgwire.AppendBackendKeyData(b, first.pid, s.cancelKey.secret())
	b = append(b, first.notices...)
	return pgwire.AppendReadyForQuery(b, pgwire.TxIdle)
}

func isHotStandby(p pgwire.Parameter) bool { return p.Name == "in_hot_standby" }

// ownPID is the process id that a client is told whose session has no server of its own:
// none that Linux gives to a process (they end at 1<<22), so that nobody who signals it
// hits the server of another session.
func (s *clientSession) syntheticPID() uint32 { return 1<<30 | uint32(s.id)&(1<<30-1) }

// firstServer gets what the session starts with from the primary, or from a standby
// while the primary cannot be reached. During a pause a standby comes first: what the
// primary is paused for may keep it from answering a login.
func (s *clientSession) firstServer(ctx context.Context) (startState, error) {
	sh := s.shared
	if err := sh.awaitAddrDrain(ctx, s.client); err != nil {
		return startState{}, err
	}
	if s.client.readOnly {
		return s.firstReadOnlyServer(ctx)
	}
	state := sh.cluster.State()
	b := upPrimary(state)
	if b != nil && state.PrimaryBlock() == cluster.BlockStatements && sh.knownParams(*b, s.client) == nil {
		if first, ok := s.startOnStandby(ctx); ok {
			first.duringPause = true
			return first, nil
		}
	}
	if b != nil && state.PrimaryBlock() != cluster.BlockAll {
		first, err := s.startOn(ctx, session.Primary, b)
		if err == nil || !pool.MayRetry(err) {
			return first, err
		}
	}
	if first, ok := s.startOnStandby(ctx); ok {
		return first, nil
	}
	serverConn, err := sh.pools.AcquirePrimaryFirst(ctx, s.client.request())
	if err != nil {
		return startState{}, err
	}
	return s.startWith(session.Primary, serverConn), nil
}

// startOnStandby is startOn with any standby. It returns false if none can be had.
func (s *clientSession) startOnStandby(ctx context.Context) (first startState, ok bool) {
	b := s.shared.cluster.State().Backend(s.env.anyStandby())
	if b == nil {
		return startState{}, false
	}
	first, err := s.startOn(ctx, session.Standby, b)
	return first, err == nil
}

// startOn gets what the session starts with from one server.
func (s *clientSession) startOn(ctx context.Context, slot session.Slot, b *cluster.Backend) (startState, error) {
	sh := s.shared
	if known := sh.knownParams(*b, s.client); known != nil {
		return s.startWithParams(slot, known), nil
	}
	serverConn, err := sh.pools.AcquireFirst(ctx, *b, s.client.request())
	if err != nil {
		return startState{}, err
	}
	if sh.statements == nil {
		return s.startWith(slot, serverConn), nil
	}
	s.client.adoptAccount(serverConn.BackendConn, sh.pools)
	params := sh.pools.ParamsOf(serverConn)
	sh.pools.Release(serverConn, true)
	return s.startWithParams(slot, params), nil
}

// startWithParams starts a session that gets a connection for each transaction.
func (s *clientSession) startWithParams(slot session.Slot, known *pool.InitialParams) startState {
	return startState{slot: slot, pid: s.syntheticPID(), params: known.Params, notices: known.Notices}
}

func (s *clientSession) startWith(slot session.Slot, serverConn *pool.LeasedConn) startState {
	s.client.adoptAccount(serverConn.BackendConn, s.shared.pools)
	first := startState{slot: slot, serverConn: serverConn, pid: serverConn.PID, params: serverConn.Params}
	if serverConn.Fresh {
		first.notices = serverConn.Notices
	}
	if s.shared.statements != nil {
		first.pid = s.syntheticPID()
	}
	return first
}

// paramsNow returns the initial parameters with which a session can start without waiting for
// anything; nil: there is none.
func (sh *sessions) paramsIfReady(c *client) *pool.InitialParams {
	state := sh.cluster.State()
	b := upPrimary(state)
	if c.readOnly || sh.statements == nil || b == nil || state.PrimaryBlock() == cluster.BlockAll || sh.addrDrainFor(c) != nil ||
		sh.catalogs.forDatabase(c.Database).current.Load().catalog == nil {
		return nil
	}
	return sh.knownParams(*b, c)
}

// knownParams returns the initial parameters with which a session can start on that server without a login there; nil: it
// cannot.
func (sh *sessions) knownParams(b cluster.Backend, c *client) *pool.InitialParams {
	if sh.statements == nil {
		return nil
	}
	known, _ := sh.pools.KnownParams(b, c.request())
	return known
}

// fatalResponse is what a client is told when its session cannot begin.
func fatalResponse(err error) []byte {
	if se, ok := errors.AsType[*ServerError](err); ok {
		return se.Raw
	}
	return clientError(err).Encode(pgwire.SeverityFatal)
}

// errorResponse is what a client is told inside its session.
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
	return &pgError{Code: pgerrcode.CannotConnectNow, Message: "pgproxy: cannot connect to the server"} // why is the log's
}
