package pcp

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
	"github.com/pgproxy/pgproxy/internal/network/halfopen"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// These constants limit the resources that a client can use.
const (
	maxBody   = 64 << 10
	maxHeader = 16 << 10
	// maxSharedBody has room for a document of cluster.MaxSharedSize, with its comments and the escapes of JSON.
	maxSharedBody = 1 << 20
	// maxConnections limits the unauthenticated connections. It applies to each listener separately, so that
	// TCP clients cannot block the Unix socket.
	maxConnections = 64
	maxOperators   = 256              // authenticated connections per listener
	readTimeout    = 5 * time.Second  // timeout for reading a TLS handshake, a header or a body
	writeTimeout   = 10 * time.Second // timeout for each write
	idleTimeout    = 2 * time.Minute
)

// These constants limit how long a request waits for the cluster.
const (
	commandTimeout = timing.CommandTimeout // timeout for a Raft command, a membership change or a reload
	reportTimeout  = 2 * time.Second       // timeout for fetching reports or querying other members
	promoteWait    = 10 * time.Minute      // how long promote waits for an operation that does not advance
)

// reopenDelay is the delay between attempts to open a listener. A failure is not fatal, because pgproxy can
// serve clients without the operator API.
const reopenDelay = 5 * time.Second

// errStopping is the cause with which request contexts are canceled when the member stops.
var errStopping = errors.New("this member is shutting down")

// errClientGone ends a stream whose client has disconnected.
var errClientGone = errors.New("the client disconnected")

// Cluster gives access to the replicated cluster state and proposes changes to it.
type Cluster interface {
	State() *cluster.State
	Changed() <-chan struct{}
	Propose(ctx context.Context, c cluster.Command) (cluster.State, error)
}

// Deps provides the data that the server reports and the functions that carry out commands.
type Deps struct {
	Member string // name of this member
	// Managed is true if failover.mode is managed. Otherwise promote and recover are rejected.
	Managed bool
	// Patroni is true if failover.mode is patroni. Commands that Patroni must carry out then name its command.
	Patroni bool
	// Timers determines how long commands wait for an election. The zero value suits the default configuration.
	Timers timing.Timers

	// Name is the name of the cluster.
	Name string
	// Clusters returns the servers of all clusters that have backends, or nil if the configuration has no
	// clusters section. Only the server of MainCluster has this function. It listens and authenticates for the
	// others, which are created with an empty Config and never run.
	Clusters func() []*Server
	// NoBackends reports whether the configuration has no backends for the cluster, which then only manages the
	// members and the virtual IPs. It may be nil.
	NoBackends func() bool
	// StandbyCluster reports whether Patroni runs a standby cluster. It may be nil.
	StandbyCluster func() bool
	// Retired is closed when the cluster is removed or restarted, which ends the streams about it. It may be nil.
	Retired <-chan struct{}

	Cluster Cluster
	// Ready is closed when Cluster has caught up with the leader. Commands that change the cluster wait for
	// it, because they are validated against the cluster state.
	Ready <-chan struct{}
	// Reports returns the latest report of each member, as collected by the leader, with At converted to this
	// member's clock. The server may modify the map. After an error, queries show the affected data as
	// unknown.
	Reports func(ctx context.Context) (map[string]cluster.Reported, error)

	// Watchdog returns the leader's view of the membership, or this member's view if no leader responds. It
	// also works for a standalone pgproxy.
	Watchdog func() WatchdogStatus
	// LeaseEnd returns when this member's lease expires or expired. The lease is renewed only while the
	// member is connected to a majority.
	LeaseEnd     func() time.Time
	AddMember    func(ctx context.Context, name, address string, witness bool) error
	RemoveMember func(ctx context.Context, name string) error
	// CreateCluster founds a cluster, and adds the members whose addresses it is given by name.
	CreateCluster func(ctx context.Context, members map[string]string) error
	// NewJoinToken returns a join token and the address of this member's watchdog.
	NewJoinToken func(ctx context.Context, ttl time.Duration) (invite.Token, string, error)
	// PlanTakeover, Takeover and Rejoin work without a majority. Takeover returns when this member is the only
	// voter.
	PlanTakeover func(ctx context.Context) (TakeoverPlan, error)
	Takeover     func(ctx context.Context, acceptLoss bool, reason string) error
	Rejoin       func(ctx context.Context) error
	// TakeoverIgnoringStopped is like Takeover, but overrides TakeoverPlan.Stopped. If it is nil, Takeover is used.
	TakeoverIgnoringStopped func(ctx context.Context, acceptLoss bool, reason string) error

	// Outcome returns this member's observation of whether writes succeed. Fault returns a local error that
	// keeps the member from working, or "". Synchronous reports whether the member's configuration enables
	// failover.synchronous. All three may be nil.
	Outcome func() *cluster.Outcome
	Fault   func() string
	// FenceError returns the reason why this member is failing to fence its partner, or "". It may be nil.
	FenceError  func() string
	Synchronous func() bool
	// AutoSync reports whether failover.synchronous is auto, for which Synchronous returns false. It may be nil.
	AutoSync func() bool

	// Observations, Checks, Pools, Sessions and Kill cover only this member, not the whole cluster.
	Observations func() map[string]cluster.Observation
	Checks       func(backend string) Checks
	Pools        func() []Pool
	Sessions     func() []Session
	Kill         func(session uint64) error
	// Routing returns this member's reads by database and reason. It may be nil.
	Routing func() []Routing
	// Lagging returns the standbys that have been beyond balance.max_lag for minutes, and since when. It may be nil.
	Lagging func() map[string]time.Time
	// RefusedClients returns how many clients a full primary or database has recently refused. It may be nil.
	RefusedClients func() (n int, since time.Time)
	// Hints returns advice on how this member's clients could be served faster. It may be nil.
	Hints func() []string
	// DrainAddress lets the transactions on one of this member's virtual IPs finish, for at most MaxMoveDrain.
	// It may be nil.
	DrainAddress func(ctx context.Context, address string)
	// Operate forwards an operator's request to another member, which handles it by calling the function
	// Answer.
	Operate func(ctx context.Context, member, verb string, order json.RawMessage) (json.RawMessage, error)
	// Activity queries pg_stat_activity on a backend for the given process IDs, and for the processes that wait for a
	// lock or block another.
	Activity func(ctx context.Context, backend string, pids []uint32) (map[uint32]Activity, error)
	// Blockers describes the sessions that block WAL replay on this host's server. It returns "" if there are
	// none.
	Blockers func(ctx context.Context) string
	// CheckRestart describes what a restart would change on this host's server.
	CheckRestart func(ctx context.Context) (cluster.RestartCheck, error)
	// DescribeRestart is like CheckRestart, but accepts files with which the server may not start. It may be nil.
	DescribeRestart func(ctx context.Context) (cluster.RestartCheck, error)
	// Defects checks this host's server now. If it is nil, the defects in the members' reports count.
	Defects func(ctx context.Context) ([]cluster.Defect, error)
	// Reinstalled returns the sign that this host's server has lost its configuration files, or "". It may be nil.
	Reinstalled func() string
	// Checkpoints runs the checkpoints that precede a planned shutdown of this host's server. If it is nil, no pause is estimated.
	Checkpoints func(ctx context.Context) cluster.Checkpoints
	// HoldTimeout returns hold.timeout. It may be nil.
	HoldTimeout func() time.Duration
	// Rehearse starts or polls the rehearsal of a major upgrade on this host. It does not block. It may be nil.
	Rehearse func(cluster.UpgradeRequest) cluster.Rehearsal
	// LogicalSlots returns the current logical slots of this host's server. If it is nil, the primary counts as
	// having none.
	LogicalSlots func(ctx context.Context) ([]cluster.SlotState, error)
	// UnloggedTables names the unlogged tables of this host's server that have rows. If it is nil, the primary counts as
	// having none.
	UnloggedTables func(ctx context.Context) ([]string, error)
	// Describe returns the current configuration of this member and its server. If it is nil, promote and restart
	// compare nothing.
	Describe func(ctx context.Context) cluster.HostConfiguration
	// BugReport returns this member's part of pgproxy report. It may be nil.
	BugReport func(ctx context.Context) (MemberReport, error)
	// Shared gives access to the shared configuration. It may be nil.
	Shared *SharedDeps
	// Paused reports whether a pause is in effect on this member, and how many of its sessions are still
	// running on the primary.
	Paused func() (active bool, running int)
	// Reload returns the error of ctx if ctx ends first. The reload then continues.
	Reload  func(ctx context.Context) (Reloaded, error)
	Running func() Running
	Stop    func() // starts a graceful shutdown of the process
	// TestHooks delivers a test event to this member's hooks, for the operator by. It returns soon after ctx ends.
	TestHooks func(ctx context.Context, by string) []HookResult

	// TLS is the server configuration for clients that authenticate with the members' shared secret. It is
	// nil if watchdog.secret_file is not set.
	TLS *tls.Config
	// Token is the content of Config.TokenFile without the trailing newline, or empty if there is no token.
	Token string

	Logger     *slog.Logger
	Registerer prometheus.Registerer
}

// HasNoBackends returns the result of NoBackends, or false if that function is nil.
func (d *Deps) HasNoBackends() bool { return d.NoBackends != nil && d.NoBackends() }

// Server serves the operator API of one member.
type Server struct {
	cfg       Config
	deps      Deps
	log       *slog.Logger
	metrics   *metrics
	endpoints map[string]verb // by method and name, such as "GET nodes"
	token     Token
	tls       atomic.Pointer[tls.Config] // nil if there is neither secret nor token, which disables TCP
	refused   logthrottle.Throttle

	restarting atomic.Bool   // true while a request carries out a rolling restart
	restartRun atomic.Uint64 // see RestartRun

	mu struct {
		sync.Mutex
		addresses map[string]net.Addr // address of each opened listener, by network
	}
	listening notify.Notifier // notified when a listener has been opened
}

// New returns a server. It does not open any listener.
func New(cfg Config, deps Deps) (*Server, error) {
	s := &Server{cfg: cfg, deps: deps, log: deps.Logger.With("part", "pcp")}
	s.endpoints = s.verbs()
	s.mu.addresses = make(map[string]net.Addr)
	var err error
	if s.metrics, err = newMetrics(deps.Registerer); err != nil {
		return nil, err
	}
	s.token.Set(deps.Token)
	if deps.TLS == nil && deps.Token == "" {
		return s, nil
	}
	config, err := serverTLS(deps.TLS, deps.Token, deps.Member)
	s.tls.Store(config)
	return s, err
}

// PrepareToken prepares a new operator token and returns a function that activates it. That function cannot
// fail. After it is called, the old token is rejected even on existing connections. The server must have been
// created with a token or with the members' secret.
func (s *Server) PrepareToken(token string) (use func(), err error) {
	config, err := serverTLS(s.deps.TLS, token, s.deps.Member)
	return func() {
		s.token.Set(token)
		s.tls.Store(config)
	}, err
}

// serverTLS returns a TLS configuration that selects the certificate by the client's ALPN protocol: the
// member certificate for Protocol, and otherwise the certificate derived from the token.
func serverTLS(members *tls.Config, token, member string) (*tls.Config, error) {
	var byToken *tls.Config
	if token != "" {
		id, err := identity.New([]byte(token), member)
		if err != nil {
			return nil, fmt.Errorf("load pcp.token_file: %w", err)
		}
		byToken = id.ServerTLS(tokenProtocol, "http/1.1")
		byToken.ClientAuth = tls.NoClientCert
		byToken.VerifyConnection = nil // accept clients without ALPN too; the token authenticates them
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			for _, p := range hello.SupportedProtos {
				if p == Protocol && members != nil {
					return members.GetConfigForClient(hello)
				}
			}
			if byToken != nil {
				return byToken, nil
			}
			return nil, errors.New("the client does not offer the protocol " + Protocol)
		},
	}, nil
}

// Run serves the API until ctx is canceled.
func (s *Server) Run(ctx context.Context) error {
	var listeners sync.WaitGroup
	defer listeners.Wait()
	if s.cfg.UnixSocket != "" {
		listeners.Go(func() { s.listen(ctx, "unix", s.openUnix) })
	}
	switch {
	case s.cfg.Listen == "":
	case s.tls.Load() == nil:
		level := slog.LevelWarn
		// Do not warn about the default address, which the operator did not ask for.
		if s.cfg.Listen == Default().Listen {
			level = slog.LevelDebug
		}
		s.log.Log(ctx, level, "not listening on pcp.listen: it requires watchdog.secret_file or pcp.token_file", "address", s.cfg.Listen)
	default:
		listeners.Go(func() { s.listen(ctx, "tcp", s.openTCP) })
	}
	<-ctx.Done()
	return nil
}

// listen opens one listener and serves it until ctx is canceled. It reopens the listener after an error.
func (s *Server) listen(ctx context.Context, network string, open func(context.Context) (net.Listener, error)) {
	last := ""
	for ctx.Err() == nil {
		l, err := open(ctx)
		if err == nil {
			last = ""
			s.opened(network, l.Addr())
			err = s.serve(ctx, l)
		}
		if ctx.Err() != nil {
			return
		}
		if err != nil && err.Error() != last {
			last = err.Error()
			s.log.Error("operator API listener failed, retrying", "network", network, "error", err)
		}
		sleep.For(ctx, reopenDelay)
	}
}

func (s *Server) opened(network string, address net.Addr) {
	s.log.Info("operator API is listening", "network", network, "address", address.String())
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.addresses[network] = address
	s.listening.Notify()
}

// serve handles requests on l until l fails or ctx is canceled, and then closes l.
func (s *Server) serve(ctx context.Context, l net.Listener) error {
	requests, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	defer stop(nil)
	server := &http.Server{
		Handler:           s.handler(),
		ReadHeaderTimeout: readTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeader,
		BaseContext:       func(net.Listener) context.Context { return requests },
		ConnContext:       withPeer,
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
	}
	// At shutdown, cancel the contexts of all requests, which ends streams immediately. The handlers then get
	// one second to send their responses.
	ended := make(chan struct{})
	defer context.AfterFunc(ctx, func() {
		defer close(ended)
		stop(errStopping)
		grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		if err := server.Shutdown(grace); err != nil {
			_ = server.Close()
		}
	})()
	tcp := l.Addr().Network() == "tcp"
	if l = halfopen.Listen(l, halfopen.Limits{Max: maxConnections, MaxAdmitted: maxOperators}); tcp {
		l = &tlsListener{l, s.tls.Load, s.cfg.Pgpool.Listen}
	}
	err := server.Serve(l)
	if ctx.Err() != nil {
		<-ended
		return nil
	}
	_ = server.Close()
	return err
}
