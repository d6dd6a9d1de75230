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

// maxAccepts is how many connections are accepted in one turn of a loop at most.
const maxAccepts = 64

// acceptPause is how long a listener waits after it could not accept, as when the
// process has no file descriptor left.
const acceptPause = 50 * time.Millisecond

// Listener is a listening socket that an event loop watches. Nothing of it waits.
type Listener interface {
	// Accept takes a connection, or returns syscall.EAGAIN. from is invalid for a Unix socket.
	Accept() (fd int, from netip.AddrPort, err error)
	// Resume has the acceptor told again of what there is to accept.
	Resume()
	Control(f func(fd uintptr)) error
	Close() error
}

// acceptorState says whether an acceptor accepts.
type acceptorState uint8

const (
	acceptorOpen    acceptorState = iota
	acceptorPaused                // nobody is accepted, although there may be somebody
	acceptorStopped               // for good
)

// Acceptor accepts the clients of one listener.
type Acceptor struct {
	admitter  *Admitter
	path      string          // of a Unix socket; "": TCP
	readOnly  bool            // the sessions of those who come are read-only
	accepting context.Context // of those that have no slot yet
	serving   context.Context // of those that have one

	mu struct {
		sync.Mutex
		socket    Listener
		state     acceptorState
		failing   bool // the last accept has failed
		inherited acceptedKeepalive
	}
}

// newAcceptor has a loop watch a listener, which is closed.
func (a *Admitter) newAcceptor(from listener, accepting, serving context.Context) (*Acceptor, error) {
	acceptor := &Acceptor{admitter: a, readOnly: from.readOnly, accepting: accepting, serving: serving}
	if u, ok := from.Listener.(*net.UnixListener); ok {
		acceptor.path = u.Addr().String()
		u.SetUnlinkOnClose(false)
	}
	acceptor.mu.Lock() // until it is complete, Readable waits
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

// stop accepts no more; when it returns none is being accepted.
func (a *Acceptor) stop() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.state = acceptorStopped
	_ = a.mu.socket.Close()
	if a.path != "" {
		_ = os.Remove(a.path)
	}
}

// Readable accepts connections, and calls watched with those that have got their slot at once. again: there may be more.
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
		if crowded := a.startClient(fd, from, watched); crowded {
			return true // whose place it has taken is closed first
		}
	}
	return true
}

// fail tries again later. The lock is held.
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

// resume accepts again.
func (a *Acceptor) resume() {
	a.mu.Lock()
	if a.mu.state == acceptorPaused {
		a.mu.state = acceptorOpen
	}
	socket := a.mu.socket
	a.mu.Unlock()
	socket.Resume()
}

// enter starts a connection when it has its slot; until then nobody else is accepted. crowded: there was only room for it in the
// place of another one. The lock is held.
func (a *Acceptor) startClient(fd int, from netip.AddrPort, watched func(Conn)) (crowded bool) {
	admitter := a.admitter
	s := admitter.newStartup(from, a.serving)
	s.ReadOnly = a.readOnly
	s.slot.Replaces = admitter.deps.Crowded()
	if wanted := admitter.rules.Load().Keepalive; a.path == "" && !a.mu.inherited.has(wanted) {
		_ = setKeepalive(fd, wanted) // fails only on a broken one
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
		s.mu.done = true // who evicts it meanwhile must not close what no loop has
		s.slot.Leave()
		closeFD(fd)
		admitter.starting.Done()
	}()
	return s.slot.Replaces
}

// start has a loop serve the connection. The lock is held.
func (s *Startup) start(fd int) {
	if err := s.Conn.Watch(fd, s); err != nil {
		s.closeWith(errors.Join(err, errSilent))
	}
}

// closeFD closes a descriptor that nobody watches.
func closeFD(fd int) { _ = os.NewFile(uintptr(fd), "client").Close() }
