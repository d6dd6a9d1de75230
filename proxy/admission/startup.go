package admission

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"

	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
	"github.com/pgproxy/pgproxy/internal/network/halfopen"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
)

// Startup drives one client from accept to the start of its session. The client's event loop calls Readable,
// which runs all non-blocking steps directly. A blocking step runs in a goroutine, and the connection is not
// read in the meantime.
type Startup struct {
	exchange
	serving context.Context // parent context for the startup's goroutines

	mu struct {
		sync.Mutex
		unread     []byte                  // bytes that were read but not yet consumed
		cancelWork context.CancelCauseFunc // cancels the running goroutine; nil if none is running
		// cause is set if the startup is ended while a blocking step is running. The connection is closed
		// with this error when the step has returned.
		cause  error
		done   bool // true after the connection was closed or handed to its session
		inLoop bool // true while Readable is processing input
	}
}

// newStartup creates the Startup of an accepted client. The client does not count toward the limit on
// unauthenticated connections yet.
func (a *Admitter) newStartup(from netip.AddrPort, serving context.Context) *Startup {
	s := &Startup{serving: serving}
	s.Conn, s.Remote, s.admitter = a.deps.Open(), from, a
	s.slot = a.halfOpen.NewSlot(from.Addr(), s.evicted)
	s.slot.Local = s.Conn.LocalAddr
	s.awaitsHeader = a.rules.Load().isBalancer(from.Addr())
	return s
}

// Readable reads once into buf, the event loop's buffer, and processes the input. again is true if more input
// may be available.
func (s *Startup) Readable(buf []byte) (again bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.done || s.mu.cancelWork != nil {
		return false
	}
	n := copy(buf, s.mu.unread)
	r, err := s.Conn.Take(buf[n:])
	switch {
	case errors.Is(err, errWouldBlock):
		return false
	case err != nil:
		// A client that disconnects before it has logged in is usually a port scan or a health check, so
		// errSilent limits the log entry to debug level.
		s.closeWith(fmt.Errorf("read: %w: %w", err, errSilent))
		return false
	}
	s.mu.inLoop = true
	s.feed(buf[:n+r])
	s.mu.inLoop = false
	return !s.mu.done && s.mu.cancelWork == nil
}

// feed processes all complete messages in b and saves the remainder. s.mu must be held.
func (s *Startup) feed(b []byte) {
	for {
		used, need, err := s.advance(b)
		later := err == nil && need == needAuth && !s.canProceedInline()
		switch {
		case later:
			s.body = bytes.Clone(s.body)
		case err == nil && need == needAuth:
			need, err = s.proceed(s.serving)
		}
		// Save the remaining input only now. This overwrites s.mu.unread, into which the body of the message
		// just handled may have pointed.
		s.mu.unread = append(s.mu.unread[:0], b[used:]...)
		if later {
			s.spawn(s.lookUpAndProceed)
			return
		}
		if !s.dispatch(need, err) || used == 0 {
			return
		}
		b = s.mu.unread
	}
}

// dispatch performs the action n, or closes the connection if err is not nil. It reports whether more client
// input may be processed now. s.mu must be held.
func (s *Startup) dispatch(n need, err error) bool {
	if err == nil && n != needSession {
		if err = s.send(nil); err != nil {
			err = fmt.Errorf("send response: %w: %w", err, errSilent)
		}
	}
	switch {
	case err != nil:
		s.closeWith(err)
	case n == needTLS:
		s.spawn(s.encrypt)
	case n == needCancel:
		s.spawn(s.cancel)
	case n == needSession:
		s.admit()
	case n == needClose:
		s.closeWith(errSilent)
	default:
		return true
	}
	return false
}

// spawn runs the blocking step f in a goroutine, and continues the startup with its result. s.mu must be
// held.
func (s *Startup) spawn(f func(ctx context.Context) (need, error)) {
	ctx, end := context.WithCancelCause(s.serving)
	s.mu.cancelWork = end
	go func() {
		n, err := f(cpulimit.WithClient(ctx, s.hasLeft))
		end(nil)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.cancelWork = nil
		if s.mu.cause != nil {
			err = s.mu.cause
		}
		if s.dispatch(n, err) {
			s.feed(s.mu.unread)
			s.Conn.Resume()
		}
	}()
}

// hasLeft reports whether the client has closed its connection, even if some of its input is still unread.
func (s *Startup) hasLeft() (left bool) {
	err := s.Conn.Control(func(fd uintptr) { left = departure.DescriptorHungUp(fd) })
	return left || err != nil
}

// encrypt performs the TLS handshake.
func (s *Startup) encrypt(ctx context.Context) (need, error) {
	s.layer = layerHandshake
	state, err := s.Conn.Secure(ctx, s.certificate.config, s.mu.unread, s.admitter.rules.Load().Startup.Timeout)
	if err != nil {
		return needTLS, fmt.Errorf("TLS handshake: %w: %w", err, errSilent)
	}
	s.mu.unread = nil
	return needBytes, s.finishHandshake(state)
}

// cancel handles a CancelRequest. The client gets no response. Its connection is closed after the server has
// received the request.
func (s *Startup) cancel(ctx context.Context) (need, error) {
	pid, secret, ok := pgwire.ReadCancelRequest(s.request)
	if !ok {
		return needClose, fmt.Errorf("invalid length of query cancel packet: %w", errSilent)
	}
	if err := s.admitter.deps.Cancel(ctx, s.Remote, pid, secret); err != nil {
		s.admitter.deps.Log.Warn("cancel request not forwarded", "client", s.Addr(), "error", err)
	}
	return needClose, nil
}

// evicted disconnects an unauthenticated client, for example because it timed out or must make room for a new
// one. In the latter case a task on the event loop closes the connection. Closing then keeps pace with
// accepting, which keeps the number of open file descriptors within the limit.
func (s *Startup) evicted(cause error) {
	switch {
	case errors.Is(cause, halfopen.ErrEvicted):
		s.Conn.Post(func() { s.end(errEvicted) })
		return
	case errors.Is(cause, halfopen.ErrTimeout):
		cause = errStartupTimeout
	}
	go s.end(cause)
}

// end closes the connection with the error cause. If a goroutine is running for the startup, end cancels it,
// and the connection is closed when it returns.
func (s *Startup) end(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.mu.done:
	case s.mu.cancelWork != nil:
		s.mu.cause = cause
		s.mu.cancelWork(cause)
	default:
		s.closeWith(cause)
	}
}

// closeWith closes the connection. It first sends err to the client, if err is meant for clients. s.mu must
// be held.
func (s *Startup) closeWith(err error) {
	s.mu.done = true
	s.slot.Leave()
	if s.layer != layerHandshake {
		if message := errorResponse(err); message != nil {
			_ = s.send(message) // does not block if the client is not reading
		}
		if s.layer == layerTLS {
			_ = s.Conn.CloseWrite() // best effort; sends the TLS close_notify alert
		}
	}
	_ = s.Conn.Close()
	s.admitter.logFailure(&s.Client, err)
	s.admitter.starting.Done()
}

// errorResponse encodes err as the ErrorResponse for a rejected client. It returns nil if the error must not
// be revealed.
func errorResponse(err error) []byte {
	if own, ok := errors.AsType[*pgwire.Error](err); ok {
		return own.Encode(pgwire.SeverityFatal)
	}
	if denied, ok := errors.AsType[*auth.Error](err); ok {
		return denied.Encode()
	}
	return nil
}

// admit hands the authenticated client to Deps.Admit and starts its session. s.mu must be held.
func (s *Startup) admit() {
	s.Unread = s.mu.unread
	serve, err := s.admitter.deps.Admit(s.serving, &s.Client)
	if err != nil {
		s.closeWith(err)
		return
	}
	s.mu.done, s.mu.unread = true, nil
	s.slot.Leave()
	serve(s.mu.inLoop)
	s.admitter.starting.Done()
}
