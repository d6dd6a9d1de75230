package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/internal/cancel"
	"github.com/pgproxy/pgproxy/proxy/internal/deadpeer"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// Server accepts clients, authenticates them and runs their sessions. It owns what exists once per process.
type Server struct {
	// Upstream is the cluster `main`. Its configuration also holds the settings of the process.
	*Upstream

	version  string // pgproxy's version
	log      *slog.Logger
	admitter *admission.Admitter
	issuer   admission.Issuer
	loops    []*eventLoop // created by Run before it accepts clients
	stalls   stallWatch
	cancels  *cancel.Registry
	logins   *loginLog
	consoles consoles
	builtins lb.Builtins
	// handshakes limits the clients' TLS handshakes, so that one CPU remains for all other work.
	handshakes *cpulimit.Limiter
	deadPeers  deadpeer.Watch

	loopsInUse      atomic.Int32  // number of loops, from the first one, that have sessions or may get some
	shuffleInterval time.Duration // 0 except in tests; see movesVariable

	routes      atomic.Pointer[routes]
	attached    atomic.Pointer[[]*Upstream] // see upstreams
	closedGate  closedGate
	loginPeriod atomic.Pointer[loginPeriod] // nil until RestartLogins is called
	uninformed  atomic.Bool                 // see AwaitCluster
	turningAway atomic.Bool                 // see TurnAway
	mu          struct {
		sync.Mutex                // serializes changes of routes and attached
		running    sync.WaitGroup // tracks the calls of Upstream.Run
	}
	// accepting is canceled when the Server begins to stop. Its cause is sent to clients as an error.
	accepting     context.Context
	stopAccepting context.CancelCauseFunc

	lastID    atomic.Uint64 // ID of the most recent session
	addrDrain atomic.Pointer[addrDrain]
	// waitingLogins maps each *client in whileRouted to a func() that checks whether it may keep waiting.
	waitingLogins sync.Map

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

// idRange is the spacing of the starting points for session IDs. Each process starts at a random multiple of
// it, so an ID is very unlikely to match a session on another member or after a restart. The multiples are
// chosen to keep IDs below 2^53, because some JSON parsers cannot represent larger integers exactly.
const idRange = 1e6

// New creates a Server. It reads the files that the configuration names, but opens no connections.
func New(cfg Config, deps Deps) (*Server, error) {
	s := &Server{version: deps.Version, issuer: deps.Issuer, log: cmp.Or(deps.ServerLogger, deps.Logger), ready: make(chan struct{})}
	s.lastID.Store(idRange * (1 + rand.Uint64N(1e9)))
	s.loopsInUse.Store(1)
	s.shuffleInterval, _ = time.ParseDuration(os.Getenv(movesVariable)) // 0 if the variable is not set
	s.clientSockets.Store(int64(exhaustion.DescriptorBudget().ForClients()))
	admitting, err := admission.NewRules(cfg.Listen.admission(s.issuer), s.log)
	if err != nil {
		return nil, err
	}
	if s.Upstream, err = s.newUpstream(MainCluster, cfg, deps); err != nil {
		return nil, err
	}
	if err := errors.Join(deps.Registerer.Register(s.cluster.Metrics.Stalls), deps.Registerer.Register(s.loopsInUseGauge())); err != nil {
		return nil, fmt.Errorf("register metrics of proxy: %w", err)
	}
	routes, err := loadRoutes(&cfg)
	if err != nil {
		return nil, err
	}
	if s.closedGate, err = newClosedGate(deps.ClusterSecret); err != nil {
		return nil, err
	}
	s.routes.Store(routes)
	s.cluster.Pools.ConfigureRoutes(routes.table.Pools())
	s.attached.Store(&[]*Upstream{s.Upstream})
	s.accepting, s.stopAccepting = context.WithCancelCause(context.Background())
	s.handshakes = cpulimit.New(runtime.GOMAXPROCS(0) - 1)
	s.admitter = admission.New(admitting, s.admitterDeps())
	s.cancels = cancel.NewRegistry(s.cluster.Cancels, deps.CancelElsewhere, deps.ClusterSecret, s.log)
	s.logins = newLoginLog(s.log, func() bool { return s.cfg.Load().LogConnections })
	return s, nil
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
	defer s.stopAccepting(errShutdown)
	err := s.admitter.Listen(ctx)
	if err != nil {
		return err
	}
	s.addr = s.admitter.Addr()
	if s.loops, err = newLoops(&s.cfg.Load().Listen, s.log); err != nil {
		s.admitter.Stop(err)
		return fmt.Errorf("make event loops: %w", err)
	}
	if s.shuffleInterval > 0 {
		s.loopsInUse.Store(int32(len(s.loops)))
	}

	// The following contexts are detached from ctx, because their cancellation cause is sent to clients as an
	// error. The cause of ctx would mean nothing to a client.
	accepting, stopAccepting := s.accepting, s.stopAccepting
	defer context.AfterFunc(ctx, func() { stopAccepting(errShutdown) })()
	serving, stopServing := context.WithCancelCause(context.WithoutCancel(ctx))
	pooling, stopPooling := context.WithCancel(context.WithoutCancel(ctx))
	defer stopPooling()

	var pooled sync.WaitGroup
	pooled.Go(func() { s.serve(accepting) })
	pooled.Go(func() { s.watchPeers(pooling) })
	pooled.Go(func() { s.stalls.run(pooling, s.loops, s.cluster.Metrics.Stalls, s.log) })
	looping, stopLooping := context.WithCancel(context.WithoutCancel(ctx))
	defer stopLooping()
	looped := make(chan error, 1)
	go func() {
		err := s.runLoops(looping)
		if err != nil {
			stopAccepting(err)
		}
		looped <- err
	}()
	if err := s.admitter.Accept(accepting, serving); err != nil {
		stopAccepting(err)
	}
	close(s.ready)
	s.log.Info("accepting clients", "address", s.addr.String())
	if limit, wanted := exhaustion.DescriptorBudget().ForClients(), s.cfg.Load().Listen.MaxClients; limit < wanted {
		s.log.Warn("the open file limit is too low for listen.max_clients; raise LimitNOFILE or ulimit -n", "max_clients", wanted, "allows", limit)
	}

	<-accepting.Done()
	s.admitter.Stop(context.Cause(accepting))
	s.consoles.shutDown()
	overdue := time.AfterFunc(s.cfg.Load().Listen.Drain, func() { stopServing(errShutdown) })
	s.admitter.Wait()
	s.conns.Wait()
	overdue.Stop()
	stopServing(nil)
	s.awaitDetached()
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
	known, err := s.cancels.CancelLocal(ctx, pid, secret)
	if err != nil {
		s.log.Warn("cancel request from another member not forwarded to the server", "error", err)
	}
	return known
}

// dialBackend opens a connection to a server.
func (s *Server) dialBackend(ctx context.Context, network, address string) (net.Conn, error) {
	d := net.Dialer{KeepAliveConfig: s.cfg.Load().Listen.Keepalive.Net(), Control: pool.KeepPort}
	conn, err := d.DialContext(ctx, network, address)
	s.deadPeers.Add(conn)
	return conn, exhaustion.Explain(err)
}

// ClientCertificates returns the faults of the CAs on which the certificates of clients depend.
func (s *Server) ClientCertificates() []certfile.Fault { return s.admitter.ClientCertificates() }

// admitterDeps returns the dependencies for package admission.
func (s *Server) admitterDeps() admission.Deps {
	return admission.Deps{
		Route: s.routeClient,
		Cancel: func(ctx context.Context, from netip.AddrPort, pid uint32, secret []byte) error {
			return s.cancels.Cancel(ctx, from, pid, secret)
		},
		Crowded:    s.descriptorsLow,
		Backlogged: func() bool { return s.handshakes.Backlogged() },
		Admit:      s.admitAuthenticated,
		Open: func() admission.Conn {
			return &startingConn{socket: new(socket), loop: s.leastLoadedLoop(), handshakes: s.handshakes}
		},
		Listen: s.watchListener,
		Log:    s.log,
	}
}
