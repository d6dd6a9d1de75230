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
	"github.com/pgproxy/pgproxy/internal/libpq"
)

// Config is the section `agent` of the configuration: the PostgreSQL server on this
// host.
type Config struct {
	DataDirectory string            `yaml:"data_directory"`
	ConfigFile    string            `yaml:"config_file"`   // empty: as the running server says, remembered
	BinDirectory  string            `yaml:"bin_directory"` // empty: found by PATH
	Connect       string            `yaml:"connect"`       // libpq's keyword=value form, without a password
	Replication   ReplicationConfig `yaml:"replication"`
	StartCommand  string            `yaml:"start_command"` // for the shell; empty: pg_ctl
	StopCommand   string            `yaml:"stop_command"`  // a fast shutdown, for the shell; empty: a signal
	LogFile       string            `yaml:"log_file"`      // of a server that pg_ctl starts; empty: Debian's, else agent/postgresql.log in data_dir
	Tablespaces   map[string]string `yaml:"tablespaces"`   // where those of other servers lie here; default: at the same path
	Timeout       time.Duration     `yaml:"timeout"`       // of one look at the server, the write to its disk included
	StopTimeout   time.Duration     `yaml:"stop_timeout"`  // of a fast shutdown; then it has failed, or is escalated where it may be
	Storage       *drbd.Config      `yaml:"storage"`       // of a disk that another host has, too; nil: the server has its disk to itself
}

// ReplicationConfig is agent.replication: the role that standbys connect with.
type ReplicationConfig struct {
	User         string `yaml:"user"`
	PasswordFile string `yaml:"password_file"` // read by the caller: Deps.Password
	Options      string `yaml:"options"`       // further ones of libpq, such as sslmode=require
}

// Default returns the values that hold where the file is silent.
func Default() Config {
	return Config{
		Connect:     "host=/var/run/postgresql port=5432 user=postgres",
		Replication: ReplicationConfig{User: "repl"},
		Timeout:     time.Second,
		StopTimeout: 30 * time.Second,
	}
}

// Validate calls fault for everything that is wrong, with the key below the section. Whether it holds a secret and
// how long its times may be is for the reader of the file.
func (c Config) Validate(fault func(key, format string, args ...any)) {
	switch {
	case c.DataDirectory == "":
		fault("data_directory", "missing")
	case !filepath.IsAbs(c.DataDirectory):
		fault("data_directory", "want an absolute path")
	case filepath.Clean(c.DataDirectory) == "/": // recover --in-place empties it
		fault("data_directory", "want a directory of the server's own, not /")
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
	if c.Storage != nil {
		c.Storage.Validate(c.DataDirectory, func(key, format string, args ...any) { fault("storage."+key, format, args...) })
	}
	for from, to := range c.Tablespaces {
		if !filepath.IsAbs(from) || !filepath.IsAbs(to) {
			fault(fmt.Sprintf("tablespaces.%q", from), "want absolute paths, got %q: %q", from, to)
		}
	}
}

// validate returns every fault, joined.
func (c Config) validate() error {
	var all []error
	c.Validate(func(key, format string, args ...any) {
		all = append(all, fmt.Errorf("agent.%s: "+format, append([]any{key}, args...)...))
	})
	return errors.Join(all...)
}

// Bounds are the keys of the section failover that an agent keeps to.
type Bounds struct {
	FenceAfter  time.Duration // failover.fence_after
	StartWait   time.Duration // failover.start_wait
	RestartWait time.Duration // failover.restart_wait
	SlotKeep    uint64        // failover.slot_keep in bytes; 0: no bound
	Synchronous bool          // failover.synchronous is not off
}

// Deps is what an agent needs of the other parts.
type Deps struct {
	Backend string // the name of the server on this host
	DataDir string // pgproxy's own; the agent keeps its files in agent below it
	// Password is that of agent.replication.user, until UsePassword brings another; "" where none is asked for.
	Password string

	State   func() *cluster.State  // as this member has applied it; never nil
	Changed func() <-chan struct{} // closed at the next change of State
	// QuorumUntil returns until when this member has, or had, the word of a majority that the State is in
	// force. Without that for FenceAfter it fences its primary. Zero: it never had it.
	QuorumUntil func() time.Time
	// Confirm returns nil when the leader, asked after the call, has the State that
	// this member has applied. what is for logs.
	Confirm func(ctx context.Context, what string) error
	// Nudge tells that Local has changed in a way that the leader waits for.
	Nudge func()
	// Loss is told what this server has that the present primary did not get, before it is discarded, or why that is not known.
	// nil: nobody wants to know.
	Loss func(lost *cluster.Loss, unknown string)
	// Ended is told which sessions were ended because the replay waited for them when the server became the primary. nil: as for Loss.
	Ended func(sessions string)
	// Observations are those of this member's own probes.
	Observations func() map[string]cluster.Observation

	// Reports returns the members' last reports, as the leader has them.
	Reports func(ctx context.Context) (map[string]cluster.Reported, error)

	// Disk tells whether the server may use its disk, which another host has, too. nil: it has it to itself.
	Disk func() (usable bool)

	Managed bool          // failover.mode is managed
	Bounds  func() Bounds // those in force

	Logger     *slog.Logger
	Registerer prometheus.Registerer
}
