package proxy

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// A session is read-only that has come by listen.read_only or by a virtual address for standbys. All of it runs on one
// server, which its core has in slot Primary: a standby within balance.max_lag or, while there is none, the primary. It
// stays there until that server takes no reads any more, or the primary is relieved by a standby.

// ReadAddress is a virtual address whose sessions are read-only.
type ReadAddress struct {
	Addr netip.Addr
	// StandbysOnly: the primary does not serve them.
	StandbysOnly bool
}

// readerRetry is how often a read-only session looks for a server while there is none.
const readOnlyServerRetry = 50 * time.Millisecond

// makeReadOnly has all transactions of a client's session begin read-only. The last value of a parameter counts.
func (c *client) makeReadOnly() {
	c.readOnly = true
	c.Params = append(slices.Clone(c.Params), pgwire.Parameter{Name: "default_transaction_read_only", Value: "on"})
}

// readAddress returns the address for read-only sessions by which the client has come; nil: another one.
func (c *Config) readAddress(by *client) *ReadAddress {
	i := slices.IndexFunc(c.ReadAddresses, func(a ReadAddress) bool { return a.Addr == arrivalAddr(by) })
	if i < 0 {
		return nil
	}
	return &c.ReadAddresses[i]
}

// standbysOnly reports that the primary does not serve a read-only client, because of its port or of its address.
func (c *Config) standbysOnly(by *client) bool {
	address := c.readAddress(by)
	return address != nil && address.StandbysOnly || by.byReadOnlyPort && c.Listen.ReadOnlyFallback == FallbackNone
}

// reads reports that a standby serves read-only sessions.
func (r *routing) servesReadOnly(name string) bool {
	return r != nil && slices.ContainsFunc(r.readOnlyStandbys, func(c lb.Candidate) bool { return c.Name == name })
}

// reader returns the server of a read-only session; nil: there is none now. The lock is held.
func (s *clientSession) readOnlyServer() *cluster.Backend {
	sh, e, state := s.shared, s.env, s.shared.cluster.State()
	r, cfg := sh.routing.Load(), sh.cfg.Load()
	if r == nil {
		return nil
	}
	fit := func(name string) bool {
		return r.servesReadOnly(name) && !(name == e.avoided && e.time() < e.avoidedUntil)
	}
	address := cfg.readAddress(s.client)
	if e.readBackend == "" && address != nil { // its holder was chosen for the server there
		if i := slices.IndexFunc(state.Backends, func(b cluster.Backend) bool { return b.Agent != "" && b.Agent == cfg.Member }); i >= 0 {
			e.readBackend = state.Backends[i].Name
		}
	}
	if !fit(e.readBackend) {
		e.readBackend = ""
		if i := sh.readOnlyRoundRobin.Next(r.readOnlyStandbys); i >= 0 && fit(r.readOnlyStandbys[i].Name) {
			e.readBackend = r.readOnlyStandbys[i].Name
		} else if i := slices.IndexFunc(r.readOnlyStandbys, func(c lb.Candidate) bool { return fit(c.Name) }); i >= 0 { // none has a weight
			e.readBackend = r.readOnlyStandbys[i].Name
		}
	}
	if b := upStandby(state, e.readBackend); b != nil {
		return b
	}
	if cfg.standbysOnly(s.client) || state.PrimaryBlocked() {
		return nil
	}
	return upPrimary(state)
}

// anyReader returns a standby for a replication client; nil: there is none.
func (sh *sessions) anyReadOnlyStandby() *cluster.Backend {
	r := sh.routing.Load()
	if r == nil || len(r.readOnlyStandbys) == 0 {
		return nil
	}
	i := max(sh.readOnlyRoundRobin.Next(r.readOnlyStandbys), 0)
	return upStandby(sh.cluster.State(), r.readOnlyStandbys[i].Name)
}

// onReader calls try with the session's server, and with the next one as long as that may help, for hold.timeout at most.
func (s *clientSession) tryReadOnlyServers(ctx context.Context, try func(ctx context.Context, b *cluster.Backend) error) error {
	timeout := s.shared.cfg.Load().Hold.Timeout
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, &pgError{
		Code: pgerrcode.CannotConnectNow, Message: fmt.Sprintf("pgproxy: no server for a read-only session within %v", timeout),
	})
	defer cancel()
	for {
		s.mu.Lock()
		b := s.readOnlyServer()
		s.env.setTime(0)
		s.mu.Unlock()
		if b != nil {
			err := try(ctx, b)
			if err == nil || !pool.MayRetry(err) {
				return err
			}
			s.avoidReadOnlyServer(b.Name)
		}
		select {
		case <-time.After(readOnlyServerRetry):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// acquireReader returns a connection for a read-only session, the one for which w waits unless that is nil or its server
// is lost.
func (s *clientSession) acquireReadOnly(ctx context.Context, w *pool.Waiter) (serverConn *pool.LeasedConn, err error) {
	if w != nil {
		if serverConn, err = w.Wait(ctx); err == nil || !pool.MayRetry(err) || ctx.Err() != nil {
			return serverConn, err
		}
		s.avoidReadOnlyServer("")
	}
	err = s.tryReadOnlyServers(ctx, func(ctx context.Context, b *cluster.Backend) (err error) {
		serverConn, err = s.shared.pools.Acquire(ctx, *b, s.client.request())
		return err
	})
	return serverConn, err
}

// avoidReader keeps the session from trying a server again at once; "": the standby that it has chosen last.
func (s *clientSession) avoidReadOnlyServer(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.env.avoid(cmp.Or(name, s.env.readBackend))
	s.env.setTime(0)
}

// firstReader is firstServer for a read-only session.
func (s *clientSession) firstReadOnlyServer(ctx context.Context) (first startState, err error) {
	err = s.tryReadOnlyServers(ctx, func(ctx context.Context, b *cluster.Backend) (err error) {
		first, err = s.startOn(ctx, session.Primary, b)
		return err
	})
	return first, err
}

// changeReader has the core let go of a server that is not the session's any more, as soon as nothing runs there. The
// lock is held.
func (s *clientSession) recheckReadOnlyServer() {
	state, core := s.shared.cluster.State(), s.mu.core
	blocked := false
	if sv := s.mu.servers[session.Primary]; sv != nil {
		r := s.shared.routing.Load()
		primary := sv.toPrimary()
		promoted := !primary && state.Primary == sv.serverConn.Backend
		blocked = (primary || promoted) && state.PrimaryBlocked()
		core.SetWritable(primary || promoted || state.Operation != nil && state.Operation.Candidate == sv.serverConn.Backend)
		fallsBack := primary && !blocked && (r == nil || len(r.readOnlyStandbys) == 0) && !s.shared.cfg.Load().standbysOnly(s.client)
		if stays := r.servesReadOnly(sv.serverConn.Backend) || fallsBack; !stays {
			core.SetDraining(true)
		}
		if promoted && (core.KeepsIdle() || core.OnPrimary()) {
			s.keepPromoted(sv)
		}
	}
	core.SetDraining(blocked)
	s.mu.draining = blocked
	s.limitQueuedWait()
	if o := drainingSwitchover(state); o != nil {
		s.shared.switchoverDrain.note(o.ID, s, s.onPrimary())
	}
}

// onPrimary reports that something is unfinished on the primary. The lock is held.
func (s *clientSession) onPrimary() bool {
	sv := s.mu.servers[session.Primary]
	return s.mu.core.OnPrimary() && (!s.client.readOnly || sv != nil && sv.toPrimary())
}

// ranOn returns the slot that stands for the kind of server on which something has run: a read-only session has a standby
// in that of the primary. The lock is held.
func (s *clientSession) effectiveSlot(slot session.Slot) session.Slot {
	if s.client.readOnly && s.client.lastServer.standby { // it may have given the connection back
		return session.Standby
	}
	return slot
}

// primaryBlocked reports that nothing may begin on the server in that slot, because it is the primary.
func (s *clientSession) primaryBlocked(slot session.Slot) bool {
	return slot == session.Primary && !s.client.readOnly && s.shared.cluster.State().PrimaryBlocked()
}

// ReadOnlyAddr returns the address of listen.read_only; nil: there is none. It must not be called before Ready is
// closed.
func (s *Server) ReadOnlyAddr() net.Addr { return s.admitter.ReadOnlyAddr() }
