package check

import (
	"context"
	"io/fs"
	"log/slog"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
)

// Deps holds what the Keeper needs from the agent.
type Deps struct {
	Backend      string
	StateDir     string // directory of the agent's files; "" if no agent runs
	OnDRBD       bool
	StartCommand bool // agent.start_command starts the server
	TrialStart   bool // agent.trial_start
	Server       *local.Server
	Log          *slog.Logger
	Peers        Peers

	// These functions are nil if no agent runs.
	State        func() *cluster.State
	Observations func() map[string]cluster.Observation
	Shared       func() *cluster.Shared
	Login        func(context.Context) error // logs in to the local server as the monitor role

	Local       func() *cluster.Local // returns the result of the last inspection
	Postmaster  func() int            // returns its process ID, or 0
	Roles       func() (replication, monitor readiness.Role)
	Synchronous func() bool // reports whether failover.synchronous applies

	IsOwnName     func(standby string) bool // reports whether a name in synchronous_standby_names means this server
	OwnsSyncNames func() bool               // reports whether pgproxy manages that setting

	// WalkConfiguration visits the files in a data directory that may be configuration.
	WalkConfiguration func(dir string, visit func(rel string, info fs.FileInfo) error) error

	// The owners of these topics check them.
	Host          func(passive bool) []cluster.Defect    // the programs and files that the section agent names
	Member        func(context.Context) []cluster.Defect // pgproxy itself
	CheckPassfile func() []cluster.Defect
	CanRebuild    func() error
	CanRewind     func(dataDir string) error
	Leftovers     func(context.Context, query.Conn) (notes []string, err error)
}

// Peers gives access to the other servers as the replication role.
type Peers struct {
	Address func(*cluster.Backend) string
	Connect func(ctx context.Context, b *cluster.Backend, replication bool, adjust func(*pgconn.Config)) (query.Session, error)
	// Libpq logs in as the WAL receiver would. An error has libpq's message.
	Libpq    func(context.Context, *cluster.Backend) error
	Identify func(context.Context, *pgconn.PgConn) (cluster.Observation, error)
	// Compare returns an error unless the server found at Address is the one that the health checks have probed.
	Compare func(b *cluster.Backend, found, probed cluster.Observation) error
}
