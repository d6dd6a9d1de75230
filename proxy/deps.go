package proxy

import (
	"context"
	"log/slog"
	"math"
	"net/netip"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/network/hostnames"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// Cluster provides the replicated cluster state.
type Cluster interface {
	// State returns the latest cluster state, which is never nil. The pointer changes only when the state
	// changes.
	State() *cluster.State
	// Changed returns a channel that is closed when a state newer than the current one becomes available.
	Changed() <-chan struct{}
}

// Deps holds the dependencies of a Server.
type Deps struct {
	Cluster Cluster
	// Lease is this member's permission to use the primary. If it is nil, the primary in the cluster state
	// may always be used.
	Lease pool.Lease
	// Nudge is called when this member's progress in a switchover or failover changes, that is, the result of
	// Server.Drained or Server.BarrierAcknowledged. It must not block, and may be nil.
	Nudge func()
	// Observations returns this member's latest health check result for each backend.
	Observations func() map[string]cluster.Observation
	// ObservationsChanged returns a channel that is closed when Observations has newer results. It may be nil
	// if they never change.
	ObservationsChanged func() <-chan struct{}
	// Vitals returns the crashes, the shutdown and the replay progress of a backend. It may be nil.
	Vitals func(backend string) cluster.Vitals
	// StandbyCluster reports whether Patroni runs a standby cluster, which is meant to have no primary. It may be nil.
	StandbyCluster func() bool
	// RequestProbe requests an immediate probe of a backend. It is called when a connection to that backend
	// has failed.
	RequestProbe func(backend string)
	// WatchSetting makes the health checks report a custom setting in Observation.EmptySettings. It must not block, and
	// may be nil.
	WatchSetting func(name string)
	// GoesOn probes a backend and reports whether the server instance that started at began is still running.
	// began is in microseconds since the Unix epoch; 0 means the instance that was seen last. GoesOn applies
	// its own timeout.
	GoesOn func(ctx context.Context, backend string, began uint64) bool
	// Names has the last known addresses of the servers' host names. It may be nil.
	Names *hostnames.Cache
	// Issuer provides the certificate for clients if listen.tls asks for one from the cluster's CA. Only New uses it.
	Issuer admission.Issuer
	// Sampler samples the servers' WAL positions on demand.
	Sampler Sampler
	// HealthStats returns the health check statistics of a backend.
	HealthStats func(backend string) HealthStats
	// CancelElsewhere forwards a cancel request to the other members. It reports whether one of them has the
	// session with that key. It is nil if there are no other members.
	CancelElsewhere func(ctx context.Context, pid uint32, secret []byte) bool
	// OtherMembers returns the names of the other members, and AskForRoom passes a request to Upstream.MakeRoom on one
	// of them. Both may be nil.
	OtherMembers func() []string
	AskForRoom   func(ctx context.Context, member string, request []byte) error
	// Nearby reports whether the built-in rules admit an address as part of a member's network. It must not block, and may be nil.
	Nearby func(netip.Addr) bool
	// LoggedIn is called with the server process of each new connection. It must not block, and may be nil.
	LoggedIn func(address string, pid uint32)
	// Version is the pgproxy version that SHOW pool_version reports.
	Version string
	// MonitorPassword is the password of monitor.user.
	MonitorPassword string
	// ClusterSecret is shared by all members, so that they send identical mock authentication challenges for
	// a user that does not exist, and recognize each other's cancel keys. If it is empty, a random secret is used.
	ClusterSecret []byte
	// Logger and ServerLogger are called by the event loops, so a handler that blocks delays the clients.
	Logger *slog.Logger
	// ServerLogger receives the lines that concern the whole Server. If it is nil, they go to Logger.
	ServerLogger *slog.Logger
	Registerer   prometheus.Registerer
}

// Sampler provides the WAL positions that read-your-writes consistency needs. Package health implements it.
type Sampler interface {
	Samples() *cluster.Samples
	Mark() uint64
	Request()
	Hurry(standby string, round uint64) // is Request for a read that waits for that standby and round
	Stalled() bool                      // reports whether samples of the primary fail or hang
	CloseIdle(unused time.Duration)     // closes the sampler's connections if they have not been used for that long
	Changed() <-chan struct{}           // returns a channel that is closed when Samples has newer results
}

// HealthStats holds the values of SHOW pool_health_check_stats for one backend.
type HealthStats struct {
	Total, Success, Fail, Skip, Retry, MaxRetry uint64
	AverageRetry                                float64
	MaxDuration, MinDuration, AverageDuration   time.Duration
	Last, LastSuccess, LastSkip, LastFail       time.Time
}

// unlimitedLease is a lease that never expires. It is used if Deps.Lease is nil.
type unlimitedLease struct{}

func (unlimitedLease) Left(string) time.Duration { return math.MaxInt64 }

func (unlimitedLease) Changed() <-chan struct{} { return nil }

// DDLTriggerSQL creates the event triggers that notify pgproxy of each schema change in a database. A superuser
// must run it in that database, in a transaction whose search_path is pg_catalog.
const DDLTriggerSQL = catalog.TriggerSQL
