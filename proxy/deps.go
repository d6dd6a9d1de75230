package proxy

import (
	"context"
	"log/slog"
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// Cluster is the agreed truth about the backends.
type Cluster interface {
	// State returns the latest state. It is never nil, and another value only when
	// something changed.
	State() *cluster.State
	// Changed returns a channel that is closed when State is about to return something
	// newer than it did before the call.
	Changed() <-chan struct{}
}

// Deps is what a Server needs of the other parts.
type Deps struct {
	Cluster Cluster
	// Lease is the right to use the primary; nil: whenever the State has one.
	Lease pool.Lease
	// Nudge is called when Drained or BarrierAcknowledged have changed; nil: nobody wants to know.
	// It must not block.
	Nudge func()
	// Observations returns what this member last saw of the backends.
	Observations func() map[string]cluster.Observation
	// ObservationsChanged returns a channel that is closed when newer Observations are
	// there; nil: they never change.
	ObservationsChanged func() <-chan struct{}
	// RequestProbe asks for a probe of a backend now: a connection to it has just failed.
	RequestProbe func(backend string)
	// GoesOn takes a fresh look at a backend and reports whether the run of the server
	// goes on that began at that time, in microseconds since 1970 (0: the one seen last).
	// It bounds the time that this takes.
	GoesOn func(ctx context.Context, backend string, began uint64) bool
	// Sampler gives log positions on demand.
	Sampler Sampler
	// HealthStats counts the health checks of a backend.
	HealthStats func(backend string) HealthStats
	// CancelElsewhere has the other members look for the session with that cancel key;
	// true: one of them has it, and has told its server. nil: there are no others.
	CancelElsewhere func(ctx context.Context, pid uint32, secret []byte) bool
	// Version is what SHOW pool_version answers.
	Version string
	// MonitorPassword is the password of monitor.user.
	MonitorPassword string
	// ClusterSecret is shared by all members, so that they answer alike about users
	// that do not exist. Without one it is made up.
	ClusterSecret []byte
	Logger        *slog.Logger
	Registerer    prometheus.Registerer
}

// Sampler gives log positions for read-your-writes (package health).
type Sampler interface {
	Samples() *cluster.Samples
	Mark() uint64
	Request()
	Changed() <-chan struct{} // closed when Samples is newer
}

// HealthStats are the numbers of SHOW pool_health_check_stats for one backend.
type HealthStats struct {
	Total, Success, Fail, Skip, Retry, MaxRetry uint64
	AverageRetry                                float64
	MaxDuration, MinDuration, AverageDuration   time.Duration
	Last, LastSuccess, LastSkip, LastFail       time.Time
}

// always is the Lease of a Server that was given none.
type unlimitedLease struct{}

func (unlimitedLease) Left(string) time.Duration { return math.MaxInt64 }

func (unlimitedLease) Changed() <-chan struct{} { return nil }
