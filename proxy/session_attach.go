package proxy

import (
	"context"
	"errors"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/internal/stats"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/netpoll"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// applyRequests carries out what the session's state machine has requested, other than writes: for example,
// releasing and acquiring server connections. If an idle connection could be attached at once, it returns
// that connection's slot, and otherwise core.None. s.mu must be held.
func (s *clientSession) applyRequests() (placed core.Slot) {
	want := s.mu.core.Requests()
	for _, d := range want.Released {
		if sv := s.mu.servers[d.Slot]; sv != nil {
			s.mu.servers[d.Slot] = nil
			s.release(sv, d)
		}
	}
	if want.Conn.Slot != core.None && s.mu.attaching == core.None && !s.over() && !s.mu.core.Closed() {
		if s.client.transactionMode {
			s.client.setWants(s.mu.core.Wants(), s.mu.core.Signals())
		}
		if !s.io.foundNoIdle && s.attachIdle(want.Conn) {
			placed = want.Conn.Slot
			want = s.mu.core.Requests() // attaching the connection may have produced new requests
		} else {
			s.io.waitsSince.Store(s.env.time())
			if !s.enqueue(want.Conn) {
				s.beginAttach(want.Conn.Slot, want.Conn.Standby, nil)
			}
		}
	}
	if want.Shown.Number > 0 {
		s.checkVisibility(want.Shown)
	}
	if want.Ended != nil && !s.mu.checkingShutdown && !s.over() {
		s.mu.checkingShutdown = true
		ctx, from := s.context(), *want.Ended
		s.spawn(func() { s.checkShutdown(ctx, from) })
	}
	s.followSampleWait(want.Sample)
	s.forgetExports()
	s.limitLinger(want.Linger)
	if want.Presumes {
		s.limitPresuming()
	}
	if want.Listen != nil {
		s.env.database.Listen(s, s.client.Account.Database, want.Listen.Names, want.Listen.Encoding, want.Listen.Waits)
	}
	return placed
}

// fillSlot attaches a server connection to the session in the given slot. s.mu must be held.
func (s *clientSession) fillSlot(slot core.Slot, serverConn *pool.LeasedConn) {
	conn := serverConn.Owner.(*connExtras)
	sv := &conn.attached
	s.client.lastServer.backend, s.client.lastServer.pid, s.client.lastServer.standby = serverConn.Backend, serverConn.PID, serverConn.Term == nil
	*sv = attachedConn{outbound: outbound{sock: conn.sock}, slot: slot, serverConn: serverConn}
	s.mu.servers[slot] = sv
	s.env.stats.Add(stats.Assignments, 1)
	if since := s.io.waitsSince.Swap(0); since != 0 {
		s.env.stats.AddDuration(stats.WaitTime, since, s.env.time())
		s.noteSlowAttach(since, s.env.time())
	}
	var defaults []pgwire.Parameter
	if serverConn.Defaults != nil {
		defaults = serverConn.Defaults.Params
	}
	s.mu.core.Attach(slot, core.Attachment{
		Params: serverConn.Params, ChangedParams: serverConn.ChangedParams(),
		Defaults: defaults, Backend: serverConn.Backend, ID: serverConn.ID, Fresh: serverConn.Fresh, Writable: serverConn.Term != nil, Server: serverConn.Started, State: serverConn.State,
		Uses: serverConn.Uses, PID: serverConn.PID, Name: conn.appName, Restores: s.client.settingsToRestore(serverConn.BackendConn),
	})
	_ = sv.sock.conn.Move(s.client.loop.Load().Loop) // after a failure, the former loop continues to serve the connection
	sv.sock.owner.Store(&s.asOwner)
	sv.sock.conn.Resume() // data may have arrived while the socket had no owner
}

// slotOf returns the attached server connection that uses socket k, or nil if there is none.
func (s *clientSession) slotOf(k *socket) *attachedConn {
	for _, sv := range s.mu.servers {
		if sv != nil && sv.sock == k {
			return sv
		}
	}
	return nil
}

// errRerouted cancels the wait for a connection when another server can serve the session instead.
var errRerouted = errors.New("another server may serve the session")

// beginAttach starts a goroutine that acquires a connection for slot. w is the session's existing entry in
// the pool's queue, or nil. s.mu must be held.
func (s *clientSession) beginAttach(slot core.Slot, backend string, w *pool.Waiter) {
	ctx, stop := context.WithCancelCause(s.context())
	s.mu.attaching, s.mu.cancelAttach = slot, stop
	s.wakeAll()
	s.spawn(func() {
		defer stop(nil)
		queued := func() {
			s.locked(func() {
				s.enterQueue()
				s.watchDeparture()
			})
		}
		s.attach(departure.OnQueued(ctx, queued), slot, backend, w)
	})
}

// enterQueue is called when the session's request for a connection must wait in a queue. A client-side pool's housekeeping
// leaves that queue at once. s.mu must be held.
func (s *clientSession) enterQueue() {
	s.noteQueued()
	if s.mu.attachStopped == nil && s.mu.core.AnswerHousekeeping() {
		s.stopAttach(errRerouted)
		s.noteProgress()
	}
}

// stopAttach cancels the current acquisition, and reports whether why is its cause. An earlier cause stays, so that a
// cancel request and a change of server cannot hide each other. s.mu must be held.
func (s *clientSession) stopAttach(why error) bool {
	if s.mu.attachStopped == nil {
		s.mu.attachStopped = why
		s.mu.cancelAttach(why)
	}
	return errors.Is(s.mu.attachStopped, why)
}

// attach acquires the server connection that the session core has requested and puts it into slot. It blocks.
func (s *clientSession) attach(ctx context.Context, slot core.Slot, backend string, w *pool.Waiter) {
	var serverConn *pool.LeasedConn
	var err error
	if w == nil {
		serverConn = s.acquireExact(ctx)
	}
	if serverConn == nil {
		serverConn, err = s.acquire(ctx, slot, backend, w)
	}
	if serverConn != nil {
		var placed, unwanted bool
		s.locked(func() {
			why := context.Cause(ctx)
			// a pause or switchover may have started during the wait
			unwanted = errors.Is(why, errCanceled) || errors.Is(why, errRerouted) || departure.Canceled(ctx) || s.primaryBlocked(slot)
			if placed = !unwanted && !s.over() && !s.mu.core.Closed(); placed {
				s.mu.attaching = core.None
				s.fillSlot(slot, serverConn)
				s.noteProgress()
				s.flush()
			}
		})
		switch {
		case placed:
			return
		case unwanted:
			s.cluster.Pools.Release(serverConn, true)
		default: // the session has ended
			serverConn.Close()
		}
	}
	s.locked(func() { s.attachEnded(ctx, slot, backend, err) })
}

// attachEnded handles an attempt to acquire a server connection that produced no usable one. err is the
// reason, or nil if a connection was acquired but is no longer wanted. s.mu must be held.
func (s *clientSession) attachEnded(ctx context.Context, slot core.Slot, backend string, err error) {
	canceled, rerouted := errors.Is(context.Cause(ctx), errCanceled), errors.Is(context.Cause(ctx), errRerouted)
	if err == nil && canceled {
		err = errCanceled
	}
	s.mu.attaching, s.mu.attachStopped = core.None, nil
	if since := s.io.waitsSince.Swap(0); since != 0 {
		s.logPoolTimeout(err, time.Duration(monotonic.Now()-since))
	}
	switch {
	case s.over(), s.mu.core.Closed():
		return
	case rerouted, err == nil:
	case errors.Is(err, errAccountReplaced):
		s.mu.core.End(s.accountReplaced().Encode(pgwire.SeverityFatal))
	default:
		s.upstream.log.Debug("could not get a server connection for a client session", "slot", slot.String(), "session", s.id, "error", err)
		if slot == core.Standby && !canceled {
			s.env.avoid(backend)
		}
		s.mu.core.AttachFailed(slot, errorResponse(err))
	}
	s.noteProgress()
	s.flush()
}

// attachIdle attaches an idle pooled connection without waiting, and reports whether it found a suitable one.
// s.mu must be held.
func (s *clientSession) attachIdle(want core.ConnRequest) bool {
	b := s.backendFor(want)
	if b == nil {
		return false
	}
	serverConn, ok := s.cluster.Pools.TryAcquire(*b, s.client.request())
	switch {
	case !ok:
		return false
	case !s.mu.core.Suits(serverConn.State):
		s.spawn(func() { s.closeUnsuitable(serverConn) })
		return false
	}
	s.fillSlot(want.Slot, serverConn)
	s.noteProgress()
	return true
}

// attachRequested attaches an idle pooled connection if the session's state machine has requested one, and
// reports whether it did. It does nothing while the requested slot (primary or standby) still holds a
// previous connection, which the method emit must release first.
func (s *clientSession) attachRequested() bool {
	want := s.mu.core.Requests().Conn
	if want.Slot == core.None || s.mu.servers[want.Slot] != nil || s.mu.attaching != core.None || s.over() {
		return false
	}
	s.io.foundNoIdle = !s.attachIdle(want)
	return !s.io.foundNoIdle
}

// backendFor returns the server from which the requested connection can be acquired on the event loop,
// without blocking. It returns nil if a goroutine must handle the request instead. That is the case in
// session mode, if one specific connection is wanted, or if the cluster state has no suitable server that
// accepts new work. s.mu must be held.
func (s *clientSession) backendFor(want core.ConnRequest) *cluster.Backend {
	state := s.cluster.State()
	if want.Exact || !s.client.transactionMode {
		return nil
	}
	if want.Slot == core.Primary {
		if s.client.readOnly {
			return s.readOnlyServer()
		}
		if state.PrimaryBlocked() {
			return nil
		}
		return state.Backend(state.Primary)
	}
	return state.UpStandby(want.Standby)
}

// closeUnsuitable closes a connection whose leftover state is incompatible with the session.
func (s *clientSession) closeUnsuitable(serverConn *pool.LeasedConn) {
	serverConn.Terminate()
	serverConn.CloseFor(pool.LoginUnsuitable)
}

// acquireExact acquires the connection that ran the session's last write, if the session core requests it and
// no other session has used it since. Otherwise it returns nil.
func (s *clientSession) acquireExact(ctx context.Context) *pool.LeasedConn {
	s.mu.Lock()
	want := s.mu.core.Requests().Conn
	s.mu.Unlock()
	state := s.cluster.State()
	if b := state.Backend(state.Primary); want.Exact && b != nil {
		return s.cluster.Pools.AcquireExact(ctx, *b, s.client.request(), want.ID, want.Uses)
	}
	return nil
}

// acquire blocks until it has a server connection whose leftover state is compatible with the session. w is
// the session's existing place in the pool's queue, or nil.
func (s *clientSession) acquire(ctx context.Context, slot core.Slot, backend string, w *pool.Waiter) (serverConn *pool.LeasedConn, err error) {
	switch {
	case s.client.readOnly:
		serverConn, err = s.acquireReadOnly(ctx, w)
	case w != nil:
		serverConn, err = w.Wait(ctx)
	case slot == core.Primary:
		serverConn, err = s.cluster.Pools.AcquirePrimary(ctx, s.client.request())
	default:
		serverConn, err = s.acquireStandby(ctx, backend)
	}
	for err == nil && !departure.Canceled(ctx) {
		s.mu.Lock()
		suits := s.mu.core.Suits(serverConn.State)
		s.mu.Unlock()
		if suits {
			break
		}
		serverConn, err = s.cluster.Pools.Exchange(ctx, serverConn, s.client.request())
	}
	return serverConn, err
}

func (s *clientSession) acquireStandby(ctx context.Context, backend string) (*pool.LeasedConn, error) {
	b := s.cluster.State().UpStandby(backend)
	if b == nil {
		return nil, pool.ErrRetryable
	}
	// In a bounded session pool, room appears only when a client disconnects. That client may itself be waiting for
	// this session's connection to the primary, so read from the primary instead of waiting.
	if s.client.inBoundedSession() && s.cluster.Availability() == upstream.PrimaryOpen {
		return s.cluster.Pools.AcquireUnlessFull(ctx, *b, s.client.request())
	}
	return s.cluster.Pools.Acquire(ctx, *b, s.client.request())
}

// poolWait is a session's entry in the pool's queue for a server connection.
type poolWait struct {
	w           *pool.Waiter // reused for each wait; nil until it is needed
	backend     string       // name of the standby that the session core requested
	cancelCause error        // why the wait was canceled; nil if it was not
}

// enqueue puts the session into the pool's queue, where it waits without a goroutine. It returns false if
// that is not possible, and the caller must then acquire the connection in a goroutine.
func (s *clientSession) enqueue(want core.ConnRequest) bool {
	b := s.backendFor(want)
	if b == nil {
		return false
	}
	if s.io.poolWait.w == nil {
		s.io.poolWait.w = s.cluster.Pools.NewWaiter(func() { s.client.loop.Load().Post((*onAcquired)(s)) })
	}
	s.io.poolWait.backend, s.io.poolWait.cancelCause = want.Standby, nil
	if !s.io.poolWait.w.Enqueue(*b, s.client.request()) {
		return false
	}
	s.mu.attaching, s.mu.cancelAttach = want.Slot, s.leaveQueue
	if s.io.poolWait.w.Waiting() {
		s.enterQueue()
	}
	// Count the wait as background work, so that the session cannot finish before the pool's callback has
	// run.
	s.mu.spawned++
	s.wakeAll()
	return true
}

// leaveQueue cancels the session's wait in the pool's queue.
func (s *clientSession) leaveQueue(why error) {
	s.io.poolWait.cancelCause = why
	s.io.poolWait.w.GiveUp(why)
}

// onAcquired is the event loop task that runs when a session's wait in the pool's queue has ended.
type onAcquired clientSession

// Turn attaches the connection that the session has waited for.
func (q *onAcquired) Turn(l *netpoll.Loop) {
	s, owner := (*clientSession)(q), eventLoopOf(l)
	s.serve(owner, func() { s.attachAcquired(owner) })
}

// attachAcquired runs when the session's wait in the pool's queue has ended. It attaches the granted
// connection if that is ready and still wanted. Otherwise it starts a goroutine to finish the acquisition.
func (s *clientSession) attachAcquired(l *eventLoop) {
	s.mu.spawned--
	w, slot := s.io.poolWait.w, s.mu.attaching
	wanted := s.io.poolWait.cancelCause == nil && !s.mu.core.Closed() && !s.primaryBlocked(slot)
	serverConn, ok := w.Take(func(left *core.ConnState) bool { return wanted && s.mu.core.Suits(left) })
	if !ok {
		s.io.poolWait.w = nil // the goroutine owns the waiter from here on
		s.beginAttach(slot, s.io.poolWait.backend, w)
		if why := s.io.poolWait.cancelCause; why != nil {
			s.mu.cancelAttach(why)
		}
		return
	}
	s.mu.attaching = core.None
	s.fillSlot(slot, serverConn)
	s.noteProgress()
	s.emit(&l.outputs, nil)
}

// HasWaiters reports whether another session is waiting for a connection like the one in slot.
func (e *sessionEnv) HasWaiters(slot core.Slot) bool {
	sv := e.session.mu.servers[slot]
	return sv != nil && e.cluster.Pools.Awaited(sv.serverConn)
}

// release returns a detached connection to the pool, or closes it if it cannot be reused. This can happen
// immediately, because no other goroutine reads or writes the connection.
func (s *clientSession) release(sv *attachedConn, left core.Detachment) {
	s.flushDeferredTo(&sv.outbound)
	sv.sock.owner.Store(nil)
	unread := sv.unread || sv.state != writeReady || len(sv.sock.unread) > 0 || len(sv.sock.held) > 0
	sv.sock.unread = nil
	serverConn := sv.serverConn
	switch {
	case left.Disposal == core.Abandon:
		serverConn.Abandon()
	case left.Disposal == core.Finish, s.mu.departure.shut == sv.slot:
		// Terminate keeps the server from logging a lost client. Its bytes must not complete a partial message.
		if sv.state == writeReady && s.mu.core.Busy() != sv.slot {
			_, _ = sv.sock.Write(pgwire.AppendEmpty(nil, pgwire.Terminate))
		}
		serverConn.Finish(s.limitLeftover(sv))
		return
	case unread,
		// The client still knows itself by this process ID, so a signal for it would hit the connection's next holder.
		serverConn.PID == s.loginPID && !s.over() && !s.mu.core.Closed():
		serverConn.Terminate()
	default:
		serverConn.Tx, serverConn.State = left.Tx, left.State
		s.cluster.Pools.Release(serverConn, left.Clean)
		return
	}
	serverConn.CloseFor(pool.LoginLeftover)
}

// closeServer aborts a connection that has failed or lost its lease, and requests a probe of its server. The
// session core either retries the statements that were in flight or reports an error to the client.
func (s *clientSession) closeServer(sv *attachedConn) {
	sv.sock.owner.Store(nil)
	sv.sock.unread = nil
	_ = pool.Abandon(sv.sock)
	sv.serverConn.Close()
	s.cluster.RequestProbe(sv.serverConn.Backend)
}
