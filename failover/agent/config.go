package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// Config is the `agent` section of the configuration. It describes the PostgreSQL server on this host.
type Config struct {
	DataDirectory string `yaml:"data_directory"`
	// ConfigFile is the path of postgresql.conf. If it is empty, the agent uses the path that the running
	// server last reported.
	ConfigFile   string            `yaml:"config_file"`
	BinDirectory string            `yaml:"bin_directory"` // if empty, the binaries are found in PATH
	Connect      string            `yaml:"connect"`       // libpq keyword=value connection string, without a password
	Replication  ReplicationConfig `yaml:"replication"`
	StartCommand string            `yaml:"start_command"` // shell command; if empty, the agent uses pg_ctl
	StopCommand  string            `yaml:"stop_command"`  // shell command for a fast shutdown; if empty, the agent sends a signal
	// RebuildCommand is a program with its arguments that restores a backup into PGDATA. If it is empty, a
	// rebuild uses pg_basebackup.
	RebuildCommand []string `yaml:"rebuild_command"`
	// LogFile is the server log when the agent starts the server with pg_ctl. If it is empty, the agent uses
	// the log file of the Debian cluster, or else agent/postgresql.log in data_dir.
	LogFile string `yaml:"log_file"`
	// Tablespaces maps the tablespace paths of other servers to paths on this host. By default the path is
	// the same.
	Tablespaces map[string]string `yaml:"tablespaces"`
	Timeout     time.Duration     `yaml:"timeout"` // timeout of one inspection, including its test write to the disk
	// StopTimeout limits the time without progress of a fast shutdown, StartCommand or StopCommand. After it the step
	// fails, or escalates to an immediate shutdown if the step allows that. Without a StopCommand, such a step
	// escalates after two seconds instead.
	StopTimeout time.Duration `yaml:"stop_timeout"`
	TrialStart  bool          `yaml:"trial_start"` // the check starts a postmaster on a scratch directory
	Storage     *drbd.Config  `yaml:"storage"`     // DRBD disk that holds the data directory; nil for a local disk
}

// ReplicationConfig is the `agent.replication` section. It describes the role that standbys connect as.
type ReplicationConfig struct {
	User         string `yaml:"user"`
	PasswordFile string `yaml:"password_file"` // the caller reads this file and sets Deps.Password
	Options      string `yaml:"options"`       // additional libpq options, such as sslmode=require
}

// Default returns the default values of the `agent` section.
func Default() Config {
	return Config{
		Connect:     "host=/var/run/postgresql port=5432 user=postgres",
		Replication: ReplicationConfig{User: "repl"},
		Timeout:     time.Second,
		StopTimeout: 30 * time.Second,
		TrialStart:  true,
	}
}

// Paths returns the keys that a major upgrade changes.
func (c Config) Paths() pgupgrade.Paths {
	return pgupgrade.Paths{Data: c.DataDirectory, Config: c.ConfigFile, Bin: c.BinDirectory}
}

// SetPaths sets the keys that Paths returns.
func (c *Config) SetPaths(p pgupgrade.Paths) {
	c.DataDirectory, c.ConfigFile, c.BinDirectory = p.Data, p.Config, p.Bin
}

// Validate calls fault for each error in c, with the key relative to the section. It does not check for
// embedded secrets or out-of-range durations; the code that loads the configuration file does that.
func (c Config) Validate(fault func(key, format string, args ...any)) {
	switch {
	case c.DataDirectory == "":
		fault("data_directory", "missing")
	case !filepath.IsAbs(c.DataDirectory):
		fault("data_directory", "want an absolute path")
	case filepath.Clean(c.DataDirectory) == "/":
		// Reject the root directory, because pgproxy recover --in-place deletes everything in the data
		// directory.
		fault("data_directory", "want a directory that only the server uses, not /")
	}
	const pairs = "want keyword=value pairs such as host=/run/postgresql port=5432 user=postgres"
	if c.Connect == "" || strings.Contains(c.Connect, "://") {
		fault("connect", pairs)
	} else if _, err := libpq.ParseConfig(c.Connect); err != nil {
		fault("connect", pairs+": %s", libpq.Reason(err))
	}
	if c.Replication.User == "" {
		fault("replication.user", "must not be empty")
	}
	switch {
	case c.StartCommand != "" && c.StopCommand == "":
		fault("start_command", "needs stop_command")
	case c.StartCommand == "" && c.StopCommand != "":
		fault("stop_command", "needs start_command")
	}
	switch {
	case len(c.RebuildCommand) == 0:
	case !filepath.IsAbs(c.RebuildCommand[0]):
		fault("rebuild_command", "want the absolute path of a program, followed by its arguments")
	case c.Storage != nil:
		fault("rebuild_command", "not with storage: a server on a DRBD disk is never rebuilt")
	}
	if c.Storage != nil {
		c.Storage.Validate(c.DataDirectory, func(key, format string, args ...any) { fault("storage."+key, format, args...) })
	}
	for from, to := range c.Tablespaces {
		if !filepath.IsAbs(from) || !filepath.IsAbs(to) {
			fault(fmt.Sprintf("tablespaces.%q", from), "want absolute paths, got %q: %q", from, to)
		}
	}
}

// validate returns all errors that Validate finds, joined into one.
func (c Config) validate() error {
	var all []error
	c.Validate(func(key, format string, args ...any) {
		all = append(all, fmt.Errorf("agent.%s: "+format, append([]any{key}, args...)...))
	})
	return errors.Join(all...)
}

// Bounds holds the settings of other sections that apply to the agent.
type Bounds struct {
	FenceAfter  time.Duration // failover.fence_after
	StartWait   time.Duration // failover.start_wait
	RestartWait time.Duration // failover.restart_wait
	SlotKeep    uint64        // failover.slot_keep in bytes; 0 means no limit
	Synchronous bool          // failover.synchronous is on or strict
	Lease       time.Duration // watchdog.lease; 0 means the default

	AutoSynchronous    bool // failover.synchronous is auto
	RestartAfterUpdate bool // failover.restart_after_update
}

// timers returns the durations that follow from the settings.
func (b Bounds) timers() timing.Timers {
	return timing.New(timing.Settings{Lease: b.Lease, FenceAfter: b.FenceAfter})
}

// MonitorRole holds the keys of the section monitor that the agent's advice names.
type MonitorRole struct {
	User, Database, PasswordFile string
	Certificate                  bool // backend_tls has a client certificate
}

// Deps holds the agent's dependencies on the rest of pgproxy.
type Deps struct {
	Backend string // backend name of the local server
	DataDir string // pgproxy's data_dir; the agent keeps its files in the subdirectory agent
	// Password is the initial password of agent.replication.user, or "" if the role needs none. UsePassword
	// replaces it.
	Password string

	// State returns the cluster state that this member has applied. It never returns nil.
	State func() *cluster.State
	// Changed returns a channel that is closed at the next change of State.
	Changed func() <-chan struct{}
	// QuorumUntil returns the time until which a majority of the members guarantees that this member's
	// cluster state is current. The time may be in the past, and is zero if there never was such a guarantee.
	// Once it is FenceAfter in the past, the agent normally fences its primary so that it accepts no more
	// writes. View.fenceDue has the exact conditions.
	QuorumUntil func() time.Time
	// Confirm contacts the leader and returns nil if the leader has the same cluster state that this member
	// has applied. The parameter what describes the step for log messages.
	Confirm func(ctx context.Context, what string) error
	// Nudge signals that the agent's report (Agent.Local) has changed in a way that the leader should learn
	// of promptly.
	Nudge func()
	// Loss is called before a rewind or rebuild discards WAL that the current primary never received. It gets
	// either a summary of that WAL, or the reason why no summary is available. Loss may be nil.
	Loss func(lost *cluster.Loss, unknown string)
	// LossUnknown is called instead of Loss if the reason has a code. It may be nil.
	LossUnknown func(why *cause.Cause)
	// Ended is called with the sessions that a promotion terminated because they blocked WAL replay. It may
	// be nil.
	Ended func(sessions string)
	// WALGivenUp is called with each standby whose WAL the primary has given up for space. It may be nil.
	WALGivenUp func(standby string)
	// Observations returns the results of this member's own probes, by backend name.
	Observations func() map[string]cluster.Observation

	// ReplicationAddress returns the replication_address of a backend in this member's configuration file, or
	// "" if it has none. It may be nil.
	ReplicationAddress func(backend string) string

	// Reports returns the last report that the leader received from each member.
	Reports func(ctx context.Context) (map[string]cluster.Reported, error)

	// Digest returns the value that stands for a text in a comparison of hosts (cluster.Digest). If it is nil, texts
	// are not compared.
	Digest func(text string) string

	// BeforeServing is called before the agent starts or promotes the server. It must return promptly. It may be nil.
	BeforeServing func(ctx context.Context)

	// Shared returns the shared configuration, or nil if there is none. Reversed is called with the shared settings
	// whose local change the agent has reversed. Login logs in to the local server as pgproxy's health checks do.
	// All three may be nil.
	Shared   func() *cluster.Shared
	Reversed func(settings []string)
	Login    func(ctx context.Context) error

	// Monitor describes the role with which Login logs in. It may be nil.
	Monitor func() MonitorRole

	// Disk reports whether the server may use its DRBD disk. It is nil if the server has a local disk.
	Disk func() (usable bool)

	Managed bool // failover.mode is managed
	// Bounds returns the failover settings that are currently in effect.
	Bounds func() Bounds

	Logger     *slog.Logger
	Registerer prometheus.Registerer
}
