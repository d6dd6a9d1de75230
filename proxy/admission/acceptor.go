package admission

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"
)

// maxAccepts limits the number of connections that one listener accepts in one iteration of its event loop.
const maxAccepts = 64

// acceptPause is how long a listener waits after accept has failed, for example because the process is out of
// file descriptors.
const acceptPause = 50 * time.Millisecond

// Listener is a listening socket that is registered with an event loop. None of its methods block.
type Listener interface {
	// Accept accepts a connection, or returns syscall.EAGAIN if none is pending. from is invalid for a Unix
	// socket.
	Accept() (fd int, from netip.AddrPort, err error)
	// Resume makes the event loop call Acceptor.Readable again if connections are pending.
	Resume()
	Control(f func(fd uintptr)) error
	Close() error
}

// acceptorState says whether an Acceptor is accepting connections.
type acceptorState uint8

const (
	acceptorOpen    acceptorState = iota
	acceptorPaused                // temporarily not accepting, even if connections are pending
	acceptorStopped               // permanently closed
)

// Acceptor accepts the clients of one listener.
type Acceptor struct {
	admitter *Admitter
	path     string // path of the Unix socket; empty for TCP
	readOnly bool   // true if this listener's sessions are read-only
	// Canceling accepting rejects clients that are still waiting for room under the limit on unauthenticated
	// connections.
	accepting context.Context
	// Canceling serving stops the work for clients that are past that wait, whether they are authenticating
	// or have a session.
	serving context.Context

	mu struct {
		sync.Mutex
		socket    Listener
		state     acceptorState
		failing   bool // true if the last accept failed
		inherited acceptedKeepalive
	}
}

// newAcceptor hands a listener over to an event loop. The original net.Listener is closed.
func (a *Admitter) newAcceptor(from *listener, accepting, serving context.Context) (*Acceptor, error) {
	acceptor := &Acceptor{admitter: a, readOnly: from.readOnly, accepting: accepting, serving: serving}
	if u, ok := from.Listener.(*net.UnixListener); ok {
		acceptor.path = u.Addr().String()
		u.SetUnlinkOnClose(false)
	}
	acceptor.mu.Lock() // makes Readable wait until the acceptor is initialized
	defer acceptor.mu.Unlock()
	socket, err := a.deps.Listen(from.Listener, acceptor)
	if err != nil {
		return nil, err
	}
	acceptor.mu.socket = socket
	acceptor.mu.inherited = acceptedKeepalive{listener: socket}
	acceptor.mu.inherited.set(a.rules.Load().Keepalive)
	return acceptor, nil
}

// stop closes the listener. When it returns, no accept is in progress.
func (a *Acceptor) stop() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.state = acceptorStopped
	_ = a.mu.socket.Close()
	if a.path != "" {
		_ = os.Remove(a.path)
	}
}

// Readable accepts pending connections. It calls watched for each one that it registers with an event loop at
// once. A connection that must wait for room under the limit on unauthenticated clients is registered later,
// without that call. again is true if more connections may be pending.
func (a *Acceptor) Readable(watched func(Conn)) (again bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for range maxAccepts {
		if a.mu.state != acceptorOpen {
			return false
		}
		fd, from, err := a.mu.socket.Accept()
		none := errors.Is(err, errWouldBlock)
		if err != nil && !none {
			a.fail(err)
			return false
		}
		a.mu.failing = false
		if none {
			return false
		}
		a.admitter.arrivals.note(fd, from)
		if crowded := a.startClient(fd, from, watched); crowded {
			// File descriptors are scarce, so the new client must replace an unauthenticated one. Return to
			// the event loop, so that it closes the evicted client before the next accept.
			return true
		}
	}
	return true
}

// fail pauses the acceptor for acceptPause after an accept error. It logs only the first of consecutive
// errors. a.mu must be held.
func (a *Acceptor) fail(err error) {
	first := !a.mu.failing
	a.mu.failing, a.mu.state = true, acceptorPaused
	time.AfterFunc(acceptPause, func() {
		if first {
			a.admitter.deps.Log.Error("cannot accept a client", "error", err)
		}
		a.resume()
	})
}

// resume ends a pause of the acceptor.
func (a *Acceptor) resume() {
	a.mu.Lock()
	if a.mu.state == acceptorPaused {
		a.mu.state = acceptorOpen
	}
	socket := a.mu.socket
	a.mu.Unlock()
	socket.Resume()
}

// startClient begins to serve an accepted connection. If the limit on unauthenticated clients leaves no room
// for it, the acceptor pauses while a goroutine waits for room. crowded is true if file descriptors are so
// scarce that the client must replace another unauthenticated client. a.mu must be held.
func (a *Acceptor) startClient(fd int, from netip.AddrPort, watched func(Conn)) (crowded bool) {
	admitter := a.admitter
	s := admitter.newStartup(from, a.serving)
	s.ReadOnly = a.readOnly
	s.slot.Replaces = admitter.deps.Crowded()
	if wanted := admitter.rules.Load().Keepalive; a.path == "" && !a.mu.inherited.has(wanted) {
		_ = setKeepalive(fd, wanted) // fails only if the connection is already broken
		a.mu.inherited.set(wanted)
	}
	admitter.starting.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	if admitter.halfOpen.Try(s.slot) <= 0 {
		if s.start(fd); !s.mu.done {
			watched(s.Conn)
		}
		return s.slot.Replaces
	}
	a.mu.state = acceptorPaused
	go func() {
		defer a.resume()
		s.mu.Lock()
		defer s.mu.Unlock()
		if admitter.halfOpen.Enter(a.accepting, s.slot) == nil && a.accepting.Err() == nil {
			s.start(fd)
			return
		}
		// The connection was never registered with an event loop. Mark the startup as done, so that a
		// concurrent eviction does not try to close s.Conn.
		s.mu.done = true
		s.slot.Leave()
		closeFD(fd)
		admitter.starting.Done()
	}()
	return s.slot.Replaces
}

// start registers the connection with its event loop. s.mu must be held.
func (s *Startup) start(fd int) {
	if err := s.Conn.Watch(fd, s); err != nil {
		s.closeWith(errors.Join(err, errSilent))
	}
}

// closeFD closes a file descriptor that is not registered with an event loop.
func closeFD(fd int) { _ = os.NewFile(uintptr(fd), "client").Close() }
