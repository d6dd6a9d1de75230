package proxy

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/internal/upstream"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// Upstream is one cluster behind a Server, together with the sessions that use it.
type Upstream struct {
	name    string
	server  *Server
	cluster *upstream.Cluster
	cfg     atomic.Pointer[Config] // active configuration; replaced on reload
	health  func(backend string) HealthStats
	log     *slog.Logger

	reachable chan struct{} // see Reachable

	// serving is canceled when all sessions must end immediately.
	serving     context.Context
	stopServing context.CancelCauseFunc
	conns       sync.WaitGroup // tracks each client, except console clients, from its admission to its end
	clients     atomic.Int64   // number of those clients
	// lookups is the number of logins that wait for a server's response. lookupsSince is the monotonic time at
	// which the first of them began or a server last responded.
	lookups, lookupsSince atomic.Int64

	consoleRoles    consoleRoles
	sampleWaiters   sampleWaiters
	switchoverDrain *switchoverDrain
	announced       primaryPause           // result of the last call of announcePause
	paused          atomic.Bool            // true if the primary is paused and every session has applied the pause
	shutdown        atomic.Pointer[[]byte] // encoded ErrorResponse for idle sessions; nil until shutdown

	limits        atomic.Pointer[limits] // replaced by setLimits
	limitsChanged notify.Signal          // wakes enforceLimits
	counts        *clientCounts
	served        atomic.Uint64 // number of sessions so far
	damage        chan Damage
	suspectErrors atomic.Uint64 // number of errors that suggest that the primary cannot write

	mu struct {
		sync.Mutex
		byID   map[uint64]*clientSession
		closed bool // true after the cluster has stopped admitting clients
	}
}

// newUpstream creates an Upstream. It reads the files that the configuration names, but opens no connections.
func (s *Server) newUpstream(name string, cfg Config, deps Deps) (*Upstream, error) {
	if deps.Lease == nil {
		deps.Lease = unlimitedLease{}
	}
	if deps.Nudge == nil {
		deps.Nudge = func() {}
	}
	if deps.Vitals == nil {
		deps.Vitals = func(string) cluster.Vitals { return cluster.Vitals{} }
	}
	settings, err := cfg.clusterSettings(deps.MonitorPassword, nil)
	if err != nil {
		return nil, err
	}
	u := &Upstream{
		name: name, server: s, health: deps.HealthStats, log: deps.Logger, reachable: make(chan struct{}),
		switchoverDrain: newSwitchoverDrain(deps.Nudge), counts: newClientCounts(), limitsChanged: notify.NewSignal(),
		damage: make(chan Damage, damageQueue),
	}
	u.serving, u.stopServing = context.WithCancelCause(context.Background())
	u.mu.byID = make(map[uint64]*clientSession)
	u.cfg.Store(&cfg)
	u.setLimits(cfg.Limits)
	u.cluster, err = upstream.New(settings, upstream.Deps{
		Source: deps.Cluster, Lease: deps.Lease, Nudge: deps.Nudge, Sampler: deps.Sampler, Secret: deps.ClusterSecret, Log: deps.Logger,
		Observations: deps.Observations, ObservationsChanged: deps.ObservationsChanged, RequestProbe: deps.RequestProbe, StillRunning: deps.GoesOn,
		Connect: s.limitDescriptors(func(ctx context.Context, b cluster.Backend, t *pool.PrimaryTerm, r *pool.Request) (*pool.BackendConn, error) {
			return connectFor(ctx, u.cluster.Connector, b, t, r)
		}),
		Dial:           s.dialBackend,
		Names:          deps.Names,
		BelowTLS:       func(raw net.Conn) net.Conn { return &tlsTransport{Conn: raw} },
		Builtins:       &s.builtins,
		LoggedIn:       deps.LoggedIn,
		OtherMembers:   deps.OtherMembers,
		Nearby:         deps.Nearby,
		AskForRoom:     deps.AskForRoom,
		EndReplaced:    u.endReplacedSessions,
		WatchSetting:   deps.WatchSetting,
		ReplayBlocked:  u.leaveBlockedStandby,
		Vitals:         deps.Vitals,
		StandbyCluster: deps.StandbyCluster,
		WithoutPrimary: u.rerouteQueuedReads,
		ServerStopping: u.leaveStoppingServer,
		CommittingPIDs: u.committingPIDs,
		StateChanged:   func() { u.announced = u.announcePause(u.announced) },
	})
	if err != nil {
		return nil, err
	}
	return u, registerMetrics(deps.Registerer, u)
}

// serve runs the cluster until ctx is canceled, and then ends its sessions within listen.drain.
func (u *Upstream) serve(ctx context.Context) {
	background, stop := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	wg.Go(func() { u.runBackground(background) })
	defer context.AfterFunc(u.serving, u.endAll)()
	u.followConsoleRoles(ctx) // blocks until ctx is canceled

	u.mu.Lock()
	u.mu.closed = true
	u.mu.Unlock()
	u.shutDown(errShutdown.Encode(pgwire.SeverityFatal))
	overdue := time.AfterFunc(u.server.cfg.Load().Listen.Drain, func() { u.stopServing(errShutdown) })
	u.conns.Wait()
	overdue.Stop()
	u.stopServing(nil)
	stop()
	wg.Wait()
}

// runBackground does the background work of the cluster and its sessions until ctx is canceled.
func (u *Upstream) runBackground(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { u.enforceLimits(ctx) })
	wg.Go(func() { u.notifyCommitWaits(ctx) })
	wg.Go(func() { u.followLineage(ctx) })
	wg.Go(func() { u.relieveStandbys(ctx) })
	wg.Go(func() { u.endForgotten(ctx) })
	u.cluster.Run(ctx)
}

// MonitorConfig returns the configuration with which health probes connect to the server at address. The
// caller must apply its own timeout (health.timeout). TLS is set up in the hook AfterNetConnect, which pgconn
// does not use for cancel requests, so those would be sent unencrypted.
func (u *Upstream) MonitorConfig(address string) (*pgconn.Config, error) {
	return u.cluster.Connector.ProbeConfig(address)
}

// CheckServerCertificates returns the faults of the certificates that the servers at the given addresses present. It
// may connect to the servers, so the caller must apply a timeout.
func (u *Upstream) CheckServerCertificates(ctx context.Context, addresses []string) []certfile.Fault {
	return u.cluster.Connector.CheckCertificates(ctx, addresses)
}

// LDAPCertificates returns the faults of the certificates that LDAP servers have presented since the last reload.
func (u *Upstream) LDAPCertificates() []certfile.Fault { return u.cluster.LDAPCertificates.Faults() }

// Drained returns the ID of the last switchover that this member has drained for, or 0 if there is none.
// Drained means that no session has work in progress on the old primary or can start any. Replication clients
// are ignored, because their streams never end.
func (u *Upstream) Drained() uint64 { return u.switchoverDrain.done.Load() }

// BarrierAcknowledged returns the ID of the last failover or switchover for which this member has cut itself
// off from the old primary, or 0 if there is none. Cut off means that no write to that server is in progress
// and all connections to it are closed, including those that were being opened (rule S2 in docs/dev/safety.md).
func (u *Upstream) BarrierAcknowledged() uint64 { return u.cluster.Pools.BarrierAcknowledged() }

// DatabasesBeyondLimit returns the number of databases in use that are not watched for schema changes, because too many
// others are.
func (u *Upstream) DatabasesBeyondLimit() int { return u.cluster.Catalogs.BeyondLimit() }

// Notices returns messages for the operator. They name the databases whose schema changes are not reported or in
// which pool.prepare has no effect, and the clients that the built-in HBA rules have refused.
func (u *Upstream) Notices() []string {
	return slices.Concat(u.cluster.SchemaWatch.Notices(), u.cluster.PrepareObstacles(), u.cluster.Auth.Notices())
}

// Hints returns advice on how this member's clients could be served better. It names databases and functions.
func (u *Upstream) Hints() []string {
	return slices.Concat(u.cluster.Conflicts.Hints(time.Now()), u.routingHints(), u.cluster.PrepareHints())
}

// AuthQueryFault returns the server's error if no client can log in because the auth query is unusable, and ""
// otherwise.
func (u *Upstream) AuthQueryFault() string { return u.cluster.Connector.AuthQueryFault() }

// shutDown makes every session end as soon as it is idle. raw is the ErrorResponse for the clients.
func (u *Upstream) shutDown(raw []byte) {
	u.shutdown.Store(&raw)
	for _, s := range u.all() {
		s.recheck()
	}
}

// endAll ends every session immediately, even a busy one, and sends its client an error.
func (u *Upstream) endAll() {
	for _, s := range u.all() {
		s.end(s.shutdownError)
	}
}

func (u *Upstream) add(s *clientSession) {
	s.clock.since.Store(monotonic.Now())
	s.env.user = u.cluster.Metrics.Users.Enter(s.client.Database, s.client.User, s.began)
	u.mu.Lock()
	defer u.mu.Unlock()
	u.mu.byID[s.id] = s
}

func (u *Upstream) remove(s *clientSession) {
	u.mu.Lock()
	delete(u.mu.byID, s.id)
	u.mu.Unlock()
	u.cluster.Metrics.Users.Leave(s.env.user, time.Now())
	u.switchoverDrain.sessionEnded(s)
}

// all returns all sessions, oldest first.
func (u *Upstream) all() []*clientSession {
	u.mu.Lock()
	all := slices.AppendSeq(make([]*clientSession, 0, len(u.mu.byID)), maps.Values(u.mu.byID))
	u.mu.Unlock()
	slices.SortFunc(all, func(a, b *clientSession) int { return int(int64(a.id) - int64(b.id)) })
	return all
}

// some returns up to n arbitrary sessions.
func (u *Upstream) some(n int) (some []*clientSession) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, s := range u.mu.byID {
		if some = append(some, s); len(some) == n {
			break
		}
	}
	return some
}

// setLimits applies new `limits` entries to all sessions, including existing ones. Clients in excess of a
// reduced max_clients stay connected.
func (u *Upstream) setLimits(entries []LimitConfig) {
	u.limits.Store(newLimits(entries))
	u.limitsChanged.Set()
}

// committingPIDs returns the IDs of the primary's processes that may be committing for a session of this
// member.
func (u *Upstream) committingPIDs() (pids []uint32) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, s := range u.mu.byID {
		if pid := s.env.commit.PID(); pid != 0 {
			pids = append(pids, pid)
		}
	}
	return pids
}

// enter counts a client, or returns an error if the cluster is stopping or has reached a limit on clients.
func (u *Upstream) enter(c *client) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	var err error
	switch limit := u.cfg.Load().MaxClients; {
	case u.mu.closed:
		return errShutdown
	case limit > 0 && u.clients.Load() >= int64(limit):
		err = &pgError{Code: pgerrcode.TooManyConnections, Message: fmt.Sprintf("pgproxy: too many clients for cluster %q: at most %d at a time", u.name, limit)}
	default:
		err = u.counts.enter(u.limits.Load(), c.User, c.Database)
	}
	if err != nil {
		u.cluster.Metrics.LimitExceeded(string(limitMaxClients))
		return err
	}
	u.clients.Add(1)
	u.conns.Add(1)
	return nil
}

// leave undoes enter.
func (u *Upstream) leave(c *client) {
	u.counts.leave(c.User, c.Database)
	u.clients.Add(-1)
	u.conns.Done()
}

// consoleClients returns the clients of the PgBouncer console that this cluster has authenticated.
func (u *Upstream) consoleClients() []*consoleClient {
	return slices.DeleteFunc(u.server.consoles.list(), func(k *consoleClient) bool { return k.upstream != u })
}
