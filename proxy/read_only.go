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
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/departure"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// A session is read-only if its client connected to listen.read_only or to the virtual IP for reads, or if
// its route is read-only. All its statements run on one server. That server is a standby within balance.max_lag. While no such standby
// exists, it is the primary, unless the configuration forbids that fallback. Either way, the session's state
// machine holds the connection in the slot core.Primary.
//
// The session moves to another server when its standby stops serving reads, or when it is on the primary and
// a standby becomes available. It also moves to import a snapshot (session_snapshots.go).

// ReadAddress is a virtual IP whose sessions are read-only.
type ReadAddress struct {
	Addr netip.Addr
	// StandbysOnly is true if these sessions must never fall back to the primary.
	StandbysOnly bool
}

// readOnlyServerRetry is how often a read-only session tries again to find a server while none is available.
const readOnlyServerRetry = 50 * time.Millisecond

// makeReadOnly marks the client as read-only and turns on default_transaction_read_only. The parameter is
// appended last, so it overrides a value that the client sent.
func (c *client) makeReadOnly() {
	c.readOnly = true
	c.Params = append(slices.Clone(c.Params), pgwire.Parameter{Name: "default_transaction_read_only", Value: "on"})
}

// readAddress returns the virtual IP for reads to which the client connected, or nil if it connected to
// another address.
func (c *Config) readAddress(by *client) *ReadAddress {
	i := slices.IndexFunc(c.ReadAddresses, func(a ReadAddress) bool { return a.Addr == arrivalAddr(by) })
	if i < 0 {
		return nil
	}
	return &c.ReadAddresses[i]
}

// standbysOnly reports whether the port, address or route of a read-only client forbids falling back to the
// primary.
func (c *Config) standbysOnly(by *client) bool {
	address := c.readAddress(by)
	return address != nil && address.StandbysOnly || (by.byReadOnlyPort || by.currentRoute().ReadOnly) && c.Listen.ReadOnlyFallback == FallbackNone
}

// readOnlyStandbys returns the standbys that may serve this read-only session. A standby with weight 0 leaves the
// session to a primary that takes reads. The virtual IP for reads is exempt, because its clients expect the standby
// on its host. r may be nil.
func (s *clientSession) readOnlyStandbys(r *upstream.Routing) []lb.Candidate {
	if r == nil {
		return nil
	}
	all := r.ReadOnlyStandbys
	if r.PrimaryWeight != 0 && len(r.WeightedReadOnly) != len(all) {
		if cfg := s.upstream.server.cfg.Load(); !cfg.standbysOnly(s.client) && cfg.readAddress(s.client) == nil {
			all = r.WeightedReadOnly
		}
	}
	if r.Hosts != nil {
		return s.withFittingHosts(all, r.Hosts)
	}
	return all
}

func hasStandby(standbys []lb.Candidate, name string) bool {
	return slices.ContainsFunc(standbys, func(c lb.Candidate) bool { return c.Name == name })
}

// readOnlyServer chooses the server for a read-only session. It returns nil if none is available. s.mu must
// be held.
func (s *clientSession) readOnlyServer() *cluster.Backend {
	u, e, state := s.upstream, s.env, s.cluster.State()
	r, cfg := u.cluster.Routing.Load(), u.server.cfg.Load()
	if r == nil {
		return nil
	}
	if b := s.importServer(s.mu.core.SnapshotServer()); b != nil {
		e.readBackend = b.Name
		return b
	}
	standbys := s.readOnlyStandbys(r)
	fit := func(name string) bool {
		return hasStandby(standbys, name) && !(name == e.avoided && e.time() < e.avoidedUntil)
	}
	address := cfg.readAddress(s.client)
	// For a client of the virtual IP for reads, prefer the server on this host. This member holds the address
	// because of that server.
	if e.readBackend == "" && address != nil {
		if i := slices.IndexFunc(state.Backends, func(b cluster.Backend) bool { return b.Agent != "" && b.Agent == cfg.Member }); i >= 0 {
			e.readBackend = state.Backends[i].Name
		}
	}
	if !fit(e.readBackend) {
		e.readBackend = ""
		if i := u.cluster.ReadOnlyRoundRobin.Next(standbys); i >= 0 && fit(standbys[i].Name) {
			e.readBackend = standbys[i].Name
		} else if i := slices.IndexFunc(standbys, func(c lb.Candidate) bool { return fit(c.Name) }); i >= 0 {
			// no usable standby was picked by weight; take any
			e.readBackend = standbys[i].Name
		}
	}
	if b := state.UpStandby(e.readBackend); b != nil {
		return b
	}
	if cfg.standbysOnly(s.client) || state.PrimaryBlocked() {
		return nil
	}
	return state.UpPrimary()
}

// tryReadOnlyServers calls try with the server of a read-only session. After a retryable error it chooses a
// server again and repeats, for at most hold.timeout.
func (s *clientSession) tryReadOnlyServers(ctx context.Context, try func(ctx context.Context, b *cluster.Backend) error) error {
	timeout := s.upstream.cfg.Load().Hold.Timeout
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, &pgError{
		Code: pgerrcode.CannotConnectNow, Message: fmt.Sprintf("pgproxy: no server became available for a read-only session within %v", timeout),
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
		departure.NoteQueued(ctx)
		if !sleep.For(ctx, readOnlyServerRetry) {
			return context.Cause(ctx)
		}
	}
}

// acquireReadOnly acquires a server connection for a read-only session. w is the session's existing place in
// the pool's queue, or nil. If there is one, it waits there first, and tries other servers only after a
// retryable error.
func (s *clientSession) acquireReadOnly(ctx context.Context, w *pool.Waiter) (serverConn *pool.LeasedConn, err error) {
	if w != nil {
		if serverConn, err = w.Wait(ctx); err == nil || !pool.MayRetry(err) || ctx.Err() != nil {
			return serverConn, err
		}
		s.avoidReadOnlyServer("")
	}
	err = s.tryReadOnlyServers(ctx, func(ctx context.Context, b *cluster.Backend) (err error) {
		serverConn, err = s.cluster.Pools.Acquire(ctx, *b, s.client.request())
		return err
	})
	return serverConn, err
}

// avoidReadOnlyServer stops the session from using a server for standbyAvoidTime. An empty name means the
// standby that it chose last.
func (s *clientSession) avoidReadOnlyServer(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.env.avoid(cmp.Or(name, s.env.readBackend))
	s.env.setTime(0)
}

// firstReadOnlyServer obtains the initial parameters, and a connection if one is needed, with which a
// read-only session starts.
func (s *clientSession) firstReadOnlyServer(ctx context.Context) (first startState, err error) {
	err = s.tryReadOnlyServers(ctx, func(ctx context.Context, b *cluster.Backend) (err error) {
		first, err = s.startOn(ctx, core.Primary, b)
		return err
	})
	return first, err
}

// recheckReadOnlyServer makes the session core release a server that should no longer serve this read-only
// session, as soon as nothing is running there. It also handles a pause and the promotion of the session's
// standby. s.mu must be held.
func (s *clientSession) recheckReadOnlyServer(state *cluster.State) {
	machine := s.mu.core
	blocked := false
	if sv := s.mu.servers[core.Primary]; sv != nil {
		standbys := s.readOnlyStandbys(s.cluster.Routing.Load())
		primary := sv.toPrimary()
		promoted := !primary && state.Primary == sv.serverConn.Backend
		blocked = (primary || promoted) && state.PrimaryBlocked()
		machine.SetWritable(primary || promoted || state.Operation != nil && state.Operation.Candidate == sv.serverConn.Backend)
		fallsBack := primary && !blocked && len(standbys) == 0 && !s.upstream.server.cfg.Load().standbysOnly(s.client)
		imports := !blocked && machine.SnapshotServer() == sv.serverConn.Backend
		if stays := hasStandby(standbys, sv.serverConn.Backend) || fallsBack || imports; !stays {
			machine.SetDraining(true)
		}
		if promoted && (machine.KeepsIdle() || machine.OnPrimary()) {
			s.keepPromoted(sv)
		}
	}
	s.blockPrimary(blocked)
	s.limitQueuedWait()
	if o := drainingSwitchover(state); o != nil {
		s.upstream.switchoverDrain.note(o.ID, s, blocked && s.prepareSwitchover(state) || s.onPrimary())
	}
}

// onPrimary reports whether the session has an unfinished batch or transaction on the primary. s.mu must be
// held.
func (s *clientSession) onPrimary() bool {
	sv := s.mu.servers[core.Primary]
	return s.mu.core.OnPrimary() && (!s.client.readOnly || sv != nil && sv.toPrimary())
}

// effectiveSlot returns core.Primary or core.Standby according to the actual role of the server in
// slot. The result differs from slot only for a read-only session, which keeps even a standby in the slot
// core.Primary. s.mu must be held.
func (s *clientSession) effectiveSlot(slot core.Slot) core.Slot {
	// Use the client's record of its last server, because the connection may have been released already.
	if s.client.readOnly && s.client.lastServer.standby {
		return core.Standby
	}
	return slot
}

// primaryBlocked reports whether slot refers to the primary and the cluster state forbids new work there.
func (s *clientSession) primaryBlocked(slot core.Slot) bool {
	return slot == core.Primary && !s.client.readOnly && s.cluster.State().PrimaryBlocked()
}

// ReadOnlyAddr returns the address of listen.read_only, or nil if that is not configured. It must not be
// called before Ready is closed.
func (s *Server) ReadOnlyAddr() net.Addr { return s.admitter.ReadOnlyAddr() }
