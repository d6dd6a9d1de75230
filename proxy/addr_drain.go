package proxy

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/halfopen"
)

// addrDrain is the drain of addresses that are about to leave this host. It is immutable but
// for how it ends.
type addrDrain struct {
	addrs    []netip.Addr
	addrLeft atomic.Bool   // an address has left; written before over is closed
	done     chan struct{} // closed when it has ended
	end      func()        // closes over
}

// drainCheckInterval is how often a drain checks whether anything still runs. leaveWait is how
// long an address that leaves waits until its clients have been told.
const (
	drainCheckInterval = 5 * time.Millisecond
	leaveTimeout       = 50 * time.Millisecond
)

// arrival is the address of this host that a client has connected to; zero: a Unix
// socket.
func arrivalAddr(c *client) netip.Addr { return halfopen.AddrOf(c.raw.LocalAddr()) }

// DrainAddrs lets the sessions that came to one of these addresses begin nothing new, and keeps new
// ones waiting. It returns when nothing runs in them or ctx ends. Leave ends it for an
// address that leaves, ResumeAddrs where none does.
func (s *Server) DrainAddrs(ctx context.Context, addrs []netip.Addr) {
	st := &addrDrain{addrs: addrs, done: make(chan struct{})}
	st.end = sync.OnceFunc(func() { close(st.done) })
	sh := s.sessions
	sh.addrDrain.Store(st)
	tick := time.NewTicker(drainCheckInterval)
	defer tick.Stop()
	for slices.ContainsFunc(sh.all(), func(cs *clientSession) bool { return sh.addrDrainFor(cs.client) != nil && cs.busy() }) {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// ResumeAddrs ends the drain: everything goes on.
func (s *Server) ResumeAddrs() {
	st := s.sessions.addrDrain.Swap(nil)
	if st == nil {
		return
	}
	st.end()
	for _, cs := range s.sessions.all() {
		cs.recheck()
	}
}

// Leave ends the sessions that came to an address which leaves this host now, and those about
// to begin: what their clients were told later would not reach them. It waits for leaveWait at
// most.
func (s *Server) Leave(addr netip.Addr) {
	if st := s.sessions.addrDrain.Load(); st != nil && slices.Contains(st.addrs, addr) {
		st.addrLeft.Store(true)
		st.end()
	}
	s.admitter.Leave(addr, errShutdown)
	var notified sync.WaitGroup
	for _, cs := range s.sessions.all() {
		if arrivalAddr(cs.client) == addr {
			notified.Go(func() { cs.end(cs.shutdownError) })
		}
	}
	for _, k := range s.sessions.consoles.list() {
		if arrivalAddr(k.client) == addr {
			k.end(errShutdown)
			notified.Go(func() { <-k.ended })
		}
	}
	all := make(chan struct{})
	go func() {
		defer close(all)
		notified.Wait()
	}()
	select {
	case <-all:
	case <-time.After(leaveTimeout):
	}
}

// HasSessionsAt reports whether a session that began before t is connected to that address of this host.
func (s *Server) HasSessionsAt(addr netip.Addr, t time.Time) bool {
	return slices.ContainsFunc(s.sessions.all(), func(cs *clientSession) bool { return cs.began.Before(t) && arrivalAddr(cs.client) == addr })
}

// drainOf returns the drain of the address to which the client came; nil: there is none.
func (sh *sessions) addrDrainFor(c *client) *addrDrain {
	if st := sh.addrDrain.Load(); st != nil && slices.Contains(st.addrs, arrivalAddr(c)) {
		return st
	}
	return nil
}

// awaitAddrDrain keeps a client from starting a session while its address is about to
// leave.
func (sh *sessions) awaitAddrDrain(ctx context.Context, c *client) error {
	st := sh.addrDrainFor(c)
	if st == nil {
		return nil
	}
	select {
	case <-st.done:
		if st.addrLeft.Load() {
			return errShutdown
		}
		return nil
	case <-ctx.Done():
		return errShutdown
	}
}

// busy tells whether anything is in flight or a transaction is open.
func (s *clientSession) busy() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.mu.core.Idle() && !s.mu.core.Closed()
}

// addrDraining reports that nothing is to begin because the client's address is about to leave.
// The lock is held.
func (s *clientSession) addrDraining() bool {
	return s.shared.addrDrain.Load() != nil && s.shared.addrDrainFor(s.client) != nil && s.mu.core.Idle()
}
