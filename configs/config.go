package configs

import (
	"os"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/health"
	"github.com/pgproxy/pgproxy/internal/hook"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
	"github.com/pgproxy/pgproxy/watchdog"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// Config is the content of pgproxy.yaml. The reference file configs/pgproxy.yaml documents the meaning, unit
// and range of each key.
type Config struct {
	Name       string                `yaml:"name"`     // name of this member; defaults to the host name
	Site       string                `yaml:"site"`     // data center of this member; empty in a cluster without sites
	DataDir    string                `yaml:"data_dir"` // directory for the Raft log and the last known cluster state
	Listen     proxy.ListenConfig    `yaml:"listen"`
	Auth       proxy.AuthConfig      `yaml:"auth"`
	Backends   []proxy.BackendConfig `yaml:"backends"`
	BackendTLS backend.TLSConfig     `yaml:"backend_tls"`
	Monitor    backend.MonitorConfig `yaml:"monitor"`
	Health     health.Config         `yaml:"health"`
	Pool       pool.Config           `yaml:"pool"`
	Balance    lb.Config             `yaml:"balance"`
	Failover   failover.Config       `yaml:"failover"`
	Hold       pool.HoldConfig       `yaml:"hold"`
	Limits     []proxy.LimitConfig   `yaml:"limits"`
	Clusters   []ClusterConfig       `yaml:"clusters"` // clusters in addition to main
	Routes     []proxy.RouteConfig   `yaml:"routes"`
	Unrouted   proxy.Unrouted        `yaml:"unrouted"`
	Agent      *agent.Config         `yaml:"agent"`    // nil if pgproxy manages no PostgreSQL server on this host
	Watchdog   *watchdog.Config      `yaml:"watchdog"` // nil for a standalone pgproxy
	VIP        []vip.Config          `yaml:"vip"`
	OnEvent    []hook.Config         `yaml:"on_event"`
	PCP        pcp.Config            `yaml:"pcp"`
	Metrics    MetricsConfig         `yaml:"metrics"`
	Log        LogConfig             `yaml:"log"`
}

// MetricsConfig is the `metrics` section.
type MetricsConfig struct {
	Listen string `yaml:"listen"` // host:port; empty disables the status port
	// Networks lists the networks that may read the status page and the metrics, in addition to those of the members.
	Networks admission.Networks `yaml:"networks"`
	// ByUser shows the metrics that name databases and roles to readers without the token.
	ByUser bool `yaml:"by_user"`
}

// LogLevel is the minimum severity that is logged.
type LogLevel string

// These are the values of log.level.
const (
	LogDebug LogLevel = "debug"
	LogInfo  LogLevel = "info"
	LogWarn  LogLevel = "warn"
	LogError LogLevel = "error"
)

// LogFormat is the format of the pgproxy log.
type LogFormat string

// These are the values of log.format.
const (
	LogText LogFormat = "text" // key=value pairs
	LogJSON LogFormat = "json"
)

// LogConfig is the `log` section.
type LogConfig struct {
	Level  LogLevel  `yaml:"level"`
	Format LogFormat `yaml:"format"`
	// Connections enables a log line for each client login and disconnection.
	Connections bool `yaml:"connections"`
	// Slow is the duration from which a statement is logged. With 0, none is.
	Slow time.Duration `yaml:"slow"`
}

// Default returns the default configuration. It has no backends and no clusters.
func Default() *Config {
	return &Config{
		Name:       hostName(),
		DataDir:    "/var/lib/pgproxy",
		Listen:     proxy.DefaultListen(),
		Auth:       proxy.DefaultAuth(),
		BackendTLS: backend.DefaultTLS(),
		Monitor:    backend.MonitorConfig{User: "pgproxy", Database: "postgres"},
		Health:     health.Default(),
		Pool:       pool.Default(),
		Balance:    lb.Default(),
		Failover:   failover.Default(),
		Hold:       pool.DefaultHold(),
		Unrouted:   proxy.UnroutedAllow,
		PCP:        pcp.Default(),
		Metrics:    MetricsConfig{Listen: "*:9719"},
		Log:        LogConfig{Level: LogInfo, Format: LogText, Connections: true},
	}
}

// defaultBackend returns the defaults for an entry of backends.
func defaultBackend() proxy.BackendConfig { return proxy.BackendConfig{Weight: 1} }

// Member returns the entry of this member in watchdog.members, or nil.
func (c *Config) Member() *watchdog.Member {
	if c.Watchdog == nil {
		return nil
	}
	for i := range c.Watchdog.Members {
		if c.Watchdog.Members[i].Name == c.Name {
			return &c.Watchdog.Members[i]
		}
	}
	return nil
}

// Witness reports whether this member is a witness, which only votes and probes the servers.
func (c *Config) Witness() bool {
	m := c.Member()
	return m != nil && m.Witness
}

// hostName returns the host name, or "" if it is unavailable. Validation then reports the empty name.
func hostName() string {
	name, err := os.Hostname()
	if err != nil {
		return ""
	}
	return name
}

// files returns pointers to the fields that hold the path of a local file or directory and may be relative to
// the directory of the configuration file.
func (c *Config) files() []*string {
	fields := []*string{
		&c.DataDir,
		&c.Listen.UnixSocketDir, &c.Listen.TLS.CertFile, &c.Listen.TLS.KeyFile, &c.Listen.TLS.CASecretFile, &c.Listen.TLS.ClientCAFile,
		&c.Auth.HBAFile, &c.Auth.IdentFile, &c.Auth.PasswordFile, &c.Auth.UserFile,
		&c.BackendTLS.CAFile, &c.BackendTLS.CertFile, &c.BackendTLS.KeyFile,
		&c.Monitor.PasswordFile,
		&c.PCP.UnixSocket, &c.PCP.TokenFile, &c.PCP.Pgpool.UsersFile,
	}
	for i := range c.Routes {
		fields = append(fields, &c.Routes[i].PasswordFile)
	}
	for i := range c.OnEvent {
		fields = append(fields, &c.OnEvent[i].URLFile, &c.OnEvent[i].HeaderFile)
	}
	if c.Agent != nil {
		fields = append(fields, &c.Agent.DataDirectory, &c.Agent.ConfigFile, &c.Agent.BinDirectory,
			&c.Agent.Replication.PasswordFile, &c.Agent.LogFile)
	}
	if p := c.Failover.Patroni; p != nil {
		fields = append(fields, &p.PasswordFile, &p.CAFile, &p.CertFile, &p.KeyFile)
	}
	if c.Watchdog != nil {
		fields = append(fields, &c.Watchdog.SecretFile)
	}
	return fields
}
