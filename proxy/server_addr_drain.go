package proxy

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/network/halfopen"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
)

// addrDrain keeps sessions from starting new transactions on local IP addresses that are about to be removed
// from this host.
type addrDrain struct {
	// These fields select the sessions. They do not change once the drain has begun.
	all     bool
	addrs   []netip.Addr
	clients map[*client]bool

	addrLeft atomic.Bool   // true if an address was removed; set before done is closed
	done     chan struct{} // closed when the drain ends
	end      func()        // closes done; safe to call more than once
}

func newAddrDrain() *addrDrain {
	st := &addrDrain{done: make(chan struct{})}
	st.end = sync.OnceFunc(func() { close(st.done) })
	return st
}

func (st *addrDrain) covers(c *client) bool {
	return st.all || st.clients[c] || slices.Contains(st.addrs, arrivalAddr(c))
}

// drainCheckInterval is how often drain checks whether the drained sessions are idle. leaveTimeout is
// how long Server.Leave waits for the final error to be sent to the clients of an address that is being
// removed.
const (
	drainCheckInterval = 5 * time.Millisecond
	leaveTimeout       = 50 * time.Millisecond
)

// arrivalAddr returns the local IP address to which the client connected. It returns the zero Addr for a Unix
// socket.
func arrivalAddr(c *client) netip.Addr { return halfopen.AddrOf(c.raw.LocalAddr()) }

// drain keeps the sessions that st covers from starting new transactions, makes new ones wait, and waits until
// all are idle. If ctx is canceled first, it returns the busy ones.
func (s *Server) drain(ctx context.Context, st *addrDrain) (busy []*clientSession) {
	s.replaceDrain(st)
	tick := time.NewTicker(drainCheckInterval)
	defer tick.Stop()
	for {
		if busy = s.busySessions(st); len(busy) == 0 || ctx.Err() != nil {
			return busy
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

// busySessions returns the sessions that st covers and that are not idle.
func (s *Server) busySessions(st *addrDrain) []*clientSession {
	return slices.DeleteFunc(s.allSessions(), func(cs *clientSession) bool { return !st.covers(cs.client) || !cs.busy() })
}

// ResumeAddrs ends the drain that FinishTransactions started, so that the waiting sessions
// continue.
func (s *Server) ResumeAddrs() { s.replaceDrain(nil) }

// replaceDrain ends the current drain, if any, and begins next, which may be nil.
func (s *Server) replaceDrain(next *addrDrain) {
	st := s.addrDrain.Swap(next)
	if st == nil {
		return
	}
	st.end()
	for _, cs := range s.allSessions() {
		if st.covers(cs.client) {
			cs.recheck()
		}
	}
}

// Leave ends the sessions and logins on an address that is about to be removed from this host. The clients
// must get their error now, because nothing can reach them after the removal. Leave blocks for at most
// leaveTimeout.
func (s *Server) Leave(addr netip.Addr) {
	if st := s.addrDrain.Load(); st != nil && slices.Contains(st.addrs, addr) {
		st.addrLeft.Store(true)
		st.end()
	}
	s.admitter.Leave(addr, errShutdown)
	var notified sync.WaitGroup
	for _, cs := range s.allSessions() {
		if arrivalAddr(cs.client) == addr {
			notified.Go(func() { cs.end(cs.shutdownError) })
		}
	}
	for _, k := range s.consoles.list() {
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

// LeaveAll completes a drain of all sessions before a shutdown. It ends the sessions that are still busy and
// refuses the waiting logins. The shutdown ends the idle sessions.
func (s *Server) LeaveAll() {
	st := s.addrDrain.Load()
	if st == nil {
		return
	}
	st.addrLeft.Store(true)
	st.end()
	for _, cs := range s.busySessions(st) {
		cs.end(cs.shutdownError)
	}
}

// HasSessionsAt reports whether a session that began before t is connected to the local address addr.
func (s *Server) HasSessionsAt(addr netip.Addr, t time.Time) bool {
	return slices.ContainsFunc(s.allSessions(), func(cs *clientSession) bool { return cs.began.Before(t) && arrivalAddr(cs.client) == addr })
}

// addrDrainFor returns the drain that covers the address to which c connected, or nil if that address is not
// being drained.
func (s *Server) addrDrainFor(c *client) *addrDrain {
	if st := s.addrDrain.Load(); st != nil && st.covers(c) {
		return st
	}
	return nil
}

// awaitAddrDrain blocks while the address to which c connected is being drained. It returns errShutdown if
// the drain ends with the removal of an address, or if ctx is canceled.
func (s *Server) awaitAddrDrain(ctx context.Context, c *client) error {
	st := s.addrDrainFor(c)
	if st == nil {
		return nil
	}
	departure.NoteQueued(ctx)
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

// busy reports whether the session has a statement in flight or an open transaction.
func (s *clientSession) busy() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.mu.core.Idle() && !s.mu.core.Closed()
}

// addrDraining reports whether the session is idle and must stay idle because its local address is being
// drained. s.mu must be held.
func (s *clientSession) addrDraining() bool {
	return s.upstream.server.addrDrain.Load() != nil && s.upstream.server.addrDrainFor(s.client) != nil && s.mu.core.Idle()
}
