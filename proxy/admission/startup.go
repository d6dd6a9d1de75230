package admission

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"

	"github.com/pgproxy/pgproxy/internal/halfopen"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// Startup is one client between accept and the start of its session. The event loop that watches its
// connection tells it of what comes, and it goes on at once wherever that does not wait. What does is
// done by a goroutine, while nothing is read.
type Startup struct {
	exchange
	slot    *halfopen.Slot
	serving context.Context // bounds what goroutines do for it

	mu struct {
		sync.Mutex
		unread     []byte                  // read, and not used yet
		cancelWork context.CancelCauseFunc // ends what a goroutine does for it; nil: none does
		cause      error                   // why it is to end, once that goroutine has ended
		done       bool                    // closed, or handed to the session
		inLoop     bool                    // Readable has the lock
	}
}

// newStartup makes the startup of a client that was accepted and has no slot yet.
func (a *Admitter) newStartup(from netip.AddrPort, serving context.Context) *Startup {
	s := &Startup{serving: serving}
	s.Conn, s.Remote, s.admitter = a.deps.Open(), from, a
	s.slot = a.halfOpen.NewSlot(from.Addr(), s.evicted)
	s.slot.Local, s.onFirstPacket = s.Conn.LocalAddr, s.slot.Spoke
	return s
}

// Readable reads once into buf, which is the loop's. again: there may be more.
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
		// A port scan or a health check: not worth a word in the log.
		s.closeWith(fmt.Errorf("read: %w: %w", err, errSilent))
		return false
	}
	s.mu.inLoop = true
	s.feed(buf[:n+r])
	s.mu.inLoop = false
	return !s.mu.done && s.mu.cancelWork == nil
}

// feed takes what the client has sent, as far as it is complete. The lock is held, as by
// all that follow.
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
		s.mu.unread = append(s.mu.unread[:0], b[used:]...) // body may have been there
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

// goOn does what the startup needs. It returns false if nothing is to be taken from the client now.
func (s *Startup) dispatch(n need, err error) bool {
	if err == nil && n != needSession {
		if err = s.send(nil); err != nil {
			err = fmt.Errorf("answer: %w: %w", err, errSilent)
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

// spawn has a goroutine do what may wait, and goes on when that is done.
func (s *Startup) spawn(f func(ctx context.Context) (need, error)) {
	ctx, end := context.WithCancelCause(s.serving)
	s.mu.cancelWork = end
	go func() {
		n, err := f(ctx)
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

// encrypt makes the connection a TLS connection.
func (s *Startup) encrypt(ctx context.Context) (need, error) {
	s.layer = layerHandshake
	state, err := s.Conn.Secure(ctx, s.certificate.config, s.mu.unread, s.admitter.rules.Load().Startup.Timeout)
	if err != nil {
		return needTLS, fmt.Errorf("TLS handshake: %w: %w", err, errSilent)
	}
	s.mu.unread = nil
	return needBytes, s.finishHandshake(state)
}

// cancel carries out a CancelRequest. The client learns nothing but the end of the
// connection, when the server has the request.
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

// evicted has the startup end that has lost its slot. Where others come in its slot the
// loop sees to it, which accepts them: so it has no more descriptors open than it may.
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

// end ends a startup that has lost its slot.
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

// closeWith closes the connection. The client is told of the error, if it may know it.
func (s *Startup) closeWith(err error) {
	s.mu.done = true
	s.slot.Leave()
	if s.layer != layerHandshake {
		if message := errorResponse(err); message != nil {
			_ = s.send(message) // without waiting for one that does not read
		}
		if s.layer == layerTLS {
			_ = s.Conn.CloseWrite() // a hint
		}
	}
	_ = s.Conn.Close()
	go func() { // a log may be slow
		s.admitter.logFailure(&s.Client, err)
		s.admitter.starting.Done()
	}()
}

// errorResponse is what a client is told that does not get in. It is nil if the client may not know why.
func errorResponse(err error) []byte {
	if own, ok := errors.AsType[*pgwire.Error](err); ok {
		return own.Encode(pgwire.SeverityFatal)
	}
	if denied, ok := errors.AsType[*auth.Error](err); ok {
		return denied.Encode()
	}
	return nil
}

// admit has the client's session begin.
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
