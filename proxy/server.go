package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/auth"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// Server accepts clients, authenticates them and runs their sessions.
type Server struct {
	cfg  atomic.Pointer[Config] // active configuration; replaced on reload
	deps Deps
	log  *slog.Logger

	store *auth.Store
	auth  *auth.Authenticator
	// connector opens connections to the servers, using dial.
	connector *backend.Connector
	dial      func(ctx context.Context, network, address string) (net.Conn, error)
	// accounts looks up a role and a database. It is connector.Access except in tests.
	accounts func(ctx context.Context, name auth.AccountName) *auth.Access
	pools    *pool.Pool
	cancels  *cancelRegistry
	syncRep  *syncRepChecker
	admitter *admission.Admitter

	sessions     *sessions
	consoleRoles consoleRoles
	stalls       stallWatch

	// handle, if not nil, runs instead of a session for each authenticated client. The client is closed when
	// handle returns. It is for tests that need no server.
	handle func(ctx context.Context, c *client) error

	ready   chan struct{}
	addr    net.Addr       // address of the first listener; set before ready is closed
	clients atomic.Int64   // number of authenticated clients, excluding console clients
	conns   sync.WaitGroup // tracks each client from its admission to the end of its session

	// clientSockets is the number of open sockets above which new clients are refused. It is derived from the
	// file descriptor limit and refreshed each time a client is accepted.
	clientSockets atomic.Int64
}

// New creates a Server. It reads the files that the configuration names, but opens no connections.
func New(cfg Config, deps Deps) (*Server, error) {
	if deps.Lease == nil {
		deps.Lease = unlimitedLease{}
	}
	if deps.Nudge == nil {
		deps.Nudge = func() {}
	}
	s := &Server{
		deps: deps, log: deps.Logger,
		ready: make(chan struct{}),
	}
	s.cfg.Store(&cfg)
	s.clientSockets.Store(int64(descriptorBudget().forClients()))
	admitting, err := admission.NewRules(cfg.Listen.admission(), s.log)
	if err != nil {
		return nil, err
	}
	s.admitter = admission.New(admitting, s.admitterDeps())
	rules, err := newRules(&cfg, deps.MonitorPassword)
	if err != nil {
		return nil, err
	}
	s.connector, s.dial = backend.New(rules, s.connectorDeps()), s.dialBackend
	s.accounts = s.connector.Access
	s.store = auth.NewStore(auth.StoreConfig{AuthQuery: s.connector.Role, TTL: cfg.Auth.Cache, KeyChanged: func(user string) { s.pools.Retry(user) }, MaxAuthQueries: backend.MaxAuthQueries})
	if s.auth, err = newAuthenticator(&cfg, s.store, s.connector, deps.ClusterSecret); err != nil {
		return nil, err
	}
	s.pools = pool.New(cfg.pools(), pool.Deps{
		Cluster: deps.Cluster, Lease: deps.Lease, Connect: s.limitDescriptors(poolConnectFunc(s.connector)), RequestProbe: deps.RequestProbe, Nudge: deps.Nudge, Log: s.log,
		GoesOn: func(ctx context.Context, backend string, began uint64) bool {
			return s.sessions.stillRunning(ctx, backend, began)
		},
		Waited: func(d time.Duration) { s.sessions.metrics.poolWait.observe(0, d) },
	})
	s.syncRep = newSyncRepChecker(deps.Cluster, s.connector)
	if s.cancels, err = newCancelRegistry(s.connector, s.syncRep, deps); err != nil {
		return nil, err
	}
	if s.sessions, err = newSessions(cfg, deps, s.pools, s.cancels, s.connector, s.admitter.Starting); err != nil {
		return nil, err
	}
	if err := registerMetrics(deps.Registerer, s.sessions); err != nil {
		return nil, err
	}
	s.sessions.sessionEnded = s.sessionEnded
	return s, nil
}

// MonitorConfig returns the configuration with which health probes connect to the server at address. The
// caller must apply its own timeout (health.timeout). TLS is set up in the hook AfterNetConnect, which pgconn
// does not use for cancel requests, so those would be sent unencrypted.
func (s *Server) MonitorConfig(address string) (*pgconn.Config, error) {
	return s.connector.ProbeConfig(address)
}

// Drained returns the ID of the last switchover that this member has drained for, or 0 if there is none.
// Drained means that no session has work in progress on the old primary or can start any. Replication clients
// are ignored, because their streams never end.
func (s *Server) Drained() uint64 { return s.sessions.switchoverDrain.done.Load() }

// BarrierAcknowledged returns the ID of the last failover or switchover for which this member has cut itself
// off from the old primary, or 0 if there is none. Cut off means that no write to that server is in progress
// and all connections to it are closed, including those that were being opened (rule S2 in docs/failover.md).
func (s *Server) BarrierAcknowledged() uint64 { return s.pools.BarrierAcknowledged() }

// Notices returns messages for the operator. They name the databases whose schema changes are not reported,
// and the clients that the built-in HBA rules have refused.
func (s *Server) Notices() []string {
	return append(s.sessions.ddlWatch.notices(), s.auth.Notices()...)
}

// Ready returns a channel that is closed when all listeners accept connections.
func (s *Server) Ready() <-chan struct{} { return s.ready }

// Addr returns the address of the TCP listener, or of the Unix socket if there is no TCP listener. It must
// not be called before Ready is closed.
func (s *Server) Addr() net.Addr { return s.addr }

// Run serves clients until ctx is canceled. It then stops accepting connections, gives busy sessions
// listen.drain to become idle, closes the remaining sessions, and returns nil. It returns an error if it
// cannot start, or if an event loop fails.
func (s *Server) Run(ctx context.Context) error {
	err := s.admitter.Listen(ctx)
	if err != nil {
		return err
	}
	s.addr = s.admitter.Addr()
	if s.sessions.loops, err = newLoops(&s.cfg.Load().Listen, s.log); err != nil {
		s.admitter.Stop(err)
		return fmt.Errorf("make event loops: %w", err)
	}

	// The following contexts are detached from ctx, because their cancellation cause is sent to clients as an
	// error. The cause of ctx would mean nothing to a client.
	accepting, stopAccepting := context.WithCancelCause(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, func() { stopAccepting(errShutdown) })()
	serving, stopServing := context.WithCancelCause(context.WithoutCancel(ctx))
	pooling, stopPooling := context.WithCancel(context.WithoutCancel(ctx))
	defer stopPooling()

	var pooled sync.WaitGroup
	pooled.Go(func() { s.pools.Run(pooling) })
	pooled.Go(func() { s.sessions.run(pooling) })
	pooled.Go(func() { s.stalls.run(pooling, s.sessions.loops, s.sessions.metrics.stalls, s.log) })
	looping, stopLooping := context.WithCancel(context.WithoutCancel(ctx))
	defer stopLooping()
	looped := make(chan error, 1)
	go func() {
		err := s.sessions.runLoops(looping)
		if err != nil {
			stopAccepting(err)
		}
		looped <- err
	}()
	defer context.AfterFunc(serving, s.sessions.endAll)()
	if err := s.admitter.Accept(accepting, serving); err != nil {
		stopAccepting(err)
	}
	close(s.ready)
	s.log.Info("accepting clients", "address", s.addr.String())
	if limit, wanted := descriptorBudget().forClients(), s.cfg.Load().Listen.MaxClients; limit < wanted {
		s.log.Warn("the open file limit is too low for listen.max_clients; raise LimitNOFILE or ulimit -n", "max_clients", wanted, "allows", limit)
	}

	s.followConsoleRoles(accepting) // blocks until pgproxy stops
	s.admitter.Stop(context.Cause(accepting))
	s.sessions.shutDown(errShutdown.Encode(pgwire.SeverityFatal))
	s.sessions.consoles.shutDown()
	overdue := time.AfterFunc(s.cfg.Load().Listen.Drain, func() { stopServing(errShutdown) })
	s.admitter.Wait()
	s.conns.Wait()
	overdue.Stop()
	stopServing(nil)
	s.sessions.visibility.running.Wait()
	s.connector.Close()
	s.syncRep.close()
	stopPooling()
	pooled.Wait()
	stopLooping()
	<-looped
	if err := context.Cause(accepting); !errors.Is(err, errShutdown) {
		return err
	}
	return nil
}

// CancelHere handles a cancel request that another member has forwarded. It cancels the statement of the
// local session with that key, and reports whether such a session exists.
func (s *Server) CancelHere(ctx context.Context, pid uint32, secret []byte) bool {
	known, err := s.cancels.cancelLocal(ctx, pid, secret)
	if err != nil {
		s.log.Warn("cancel request from another member not forwarded to the server", "error", err)
	}
	return known
}

// connectorDeps returns the dependencies for package backend.
func (s *Server) connectorDeps() backend.Deps {
	return backend.Deps{
		State: s.deps.Cluster.State,
		Term: func(b cluster.Backend) (backend.Term, error) {
			t, err := s.pools.Term(b)
			return termOf(t), err
		},
		PasswordRefused: func(user string) { s.store.Invalidate(user) },
		MakeRoom: func(backend string, as auth.AccountName, code, routine string) bool {
			return s.pools.MakeRoom(backend, pool.User{Database: as.Database, Name: as.User}, code, routine)
		},
		BelowTLS: func(raw net.Conn) net.Conn { return &tlsTransport{Conn: raw} },
		Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			return s.dial(ctx, network, address)
		},
		Log: s.log,
	}
}

// dialBackend opens a connection to a server.
func (s *Server) dialBackend(ctx context.Context, network, address string) (net.Conn, error) {
	d := net.Dialer{KeepAliveConfig: s.cfg.Load().Listen.Keepalive.Net(), Control: pool.KeepPort}
	return d.DialContext(ctx, network, address)
}

// admitterDeps returns the dependencies for package admission.
func (s *Server) admitterDeps() admission.Deps {
	return admission.Deps{
		Authenticate: func(c auth.ConnInfo) *auth.Exchange { return s.auth.Prepare(c) },
		Access:       s.access,
		RecentAccess: func(name auth.AccountName, age time.Duration) *auth.Access {
			if !s.pools.ServesMore(pool.User{Database: name.Database, Name: name.User}) {
				// The client will probably need a new server connection, so do not use cached role data.
				// Logging in needs the current password verifier, which changes even if the same password is
				// set again.
				return nil
			}
			return s.connector.RecentAccess(name, min(age, s.cfg.Load().Auth.Cache))
		},
		EntersConsole: s.entersConsole,
		Cancel: func(ctx context.Context, from netip.AddrPort, pid uint32, secret []byte) error {
			return s.cancels.cancel(ctx, from, pid, secret)
		},
		Crowded: s.descriptorsLow,
		Admit:   s.admitAuthenticated,
		Open:    func() admission.Conn { return &startingConn{socket: new(socket), loop: s.sessions.leastLoadedLoop()} },
		Listen:  s.watchListener,
		Log:     s.log,
	}
}
