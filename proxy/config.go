package proxy

import (
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// Config is all that package proxy reads of the configuration. Its parts stand in
// the file under the names of their types.
type Config struct {
	Listen     ListenConfig
	Auth       AuthConfig
	BackendTLS backend.TLSConfig
	Monitor    backend.MonitorConfig
	Pool       pool.Config
	Balance    lb.Config
	Hold       pool.HoldConfig
	Limits     []LimitConfig
	// Member is this one's name. ReadAddresses are the virtual addresses for read-only sessions.
	Member        string
	ReadAddresses []ReadAddress
	// LogConnections: the log has a line when a client has logged in and one when it leaves (log.connections).
	LogConnections bool
	// OwnRoles are those that pgproxy itself connects as. The built-in rules let no client in as one.
	OwnRoles []string
	// FirstRelease: the member was set up by the first release, whose built-in rules go on there.
	FirstRelease bool
}

// OnFailover says what becomes of a session that listens when its server is lost.
type OnFailover string

// The values of listen.on_failover.
const (
	ListenClose OnFailover = "close" // it ends, so that the client knows of lost notifications
	ListenKeep  OnFailover = "keep"  // it listens again on the new primary
)

// Fallback says which server serves the sessions of listen.read_only while no standby does.
type Fallback string

// The values of listen.read_only_fallback.
const (
	FallbackPrimary Fallback = "primary"
	FallbackNone    Fallback = "none" // they wait for a standby
)

// Driver is how event loops receive from several connections, and send to them.
type Driver string

// The values of listen.driver.
const (
	DriverAuto      Driver = "auto"      // io_uring where the kernel allows it, otherwise epoll
	DriverIOUring   Driver = "io_uring"  // by one system call for all
	DriverEpoll     Driver = "epoll"     // by one for each
	DriverGoroutine Driver = "goroutine" // as auto
)

// ListenConfig is the section `listen`.
type ListenConfig struct {
	Address  string `yaml:"address"`   // host:port; host "*" is all addresses; empty: no TCP
	ReadOnly string `yaml:"read_only"` // host:port for read-only sessions; empty: none
	// ReadOnlyFallback is about the sessions of ReadOnly.
	ReadOnlyFallback Fallback                  `yaml:"read_only_fallback"`
	UnixSocketDir    string                    `yaml:"unix_socket_dir"` // empty: none; the socket is .s.PGSQL.<port> in it
	MaxClients       int                       `yaml:"max_clients"`
	TLS              admission.TLSConfig       `yaml:"tls"`
	Startup          admission.Limits          `yaml:"startup"`
	Keepalive        admission.KeepaliveConfig `yaml:"keepalive"`
	// Drain is how long a session that is not idle may go on after pgproxy was told
	// to stop; then it is closed.
	Drain time.Duration `yaml:"drain"`
	// OnFailover is about sessions that LISTEN.
	OnFailover OnFailover `yaml:"on_failover"`
	Driver     Driver     `yaml:"driver"`
	Loops      int        `yaml:"loops"` // event loops; 0: one for each two processors
}

// AuthConfig is the section `auth`.
type AuthConfig struct {
	HBAFile      string        `yaml:"hba_file"`      // pg_hba.conf syntax; empty: auth.DefaultHBA
	IdentFile    string        `yaml:"ident_file"`    // pg_ident.conf syntax; empty: no maps
	Query        string        `yaml:"query"`         // empty: the built-in lookup; else one parameter $1, the user name; columns name, verifier, may log in, valid until
	Cache        time.Duration `yaml:"cache"`         // how long a verifier is trusted
	PasswordFile string        `yaml:"password_file"` // pgpass syntax; backend passwords for methods that give no key
	StatsUsers   []string      `yaml:"stats_users"`   // may use PgBouncer's console
}

// BackendConfig is one entry of `backends`.
type BackendConfig struct {
	Name           string `yaml:"name"`
	Address        string `yaml:"address"` // host:port, or a directory with a Unix socket followed by :port
	Weight         int    `yaml:"weight"`  // share of the reads, 0 to 1000000
	Agent          string `yaml:"agent"`
	MaxConnections int    `yaml:"max_connections"` // of ours on that server, all pools together; 0: no bound
	// Storage is drbd where two backends are one server: its data directory is on a disk that both hosts have. "": it has its own.
	Storage string `yaml:"storage"`
	// Hosts are those two backends, written as one entry. A configuration that is loaded has the backends in its place.
	Hosts []HostConfig `yaml:"hosts"`
}

// HostConfig is one of the hosts of a server whose disk is replicated.
type HostConfig struct {
	Agent   string `yaml:"agent"`
	Address string `yaml:"address"`
}

// LimitConfig is one entry of `limits`. The first entry that matches holds.
type LimitConfig struct {
	User              string        `yaml:"user"`                // "": every user
	Database          string        `yaml:"database"`            // "": every database
	MaxClients        int           `yaml:"max_clients"`         // of all that match this entry together; 0: no bound, as below
	MaxConnections    int           `yaml:"max_connections"`     // to one backend
	Query             time.Duration `yaml:"query"`               // for one batch, from its sending to its answer; then it is cancelled
	Transaction       time.Duration `yaml:"transaction"`         // from BEGIN on; then the session ends
	IdleInTransaction time.Duration `yaml:"idle_in_transaction"` // then the session ends
	Idle              time.Duration `yaml:"idle"`                // outside of a transaction; then the session ends
	Stalled           time.Duration `yaml:"stalled"`             // in which the client takes nothing of what waits for it; then the session ends
}

// DefaultListen returns the values that hold where the file is silent.
func DefaultListen() ListenConfig {
	return ListenConfig{
		Address:          "*:9999",
		ReadOnlyFallback: FallbackPrimary,
		MaxClients:       10000,
		TLS:              admission.TLSConfig{Mode: admission.TLSAllow},
		Startup:          admission.Limits{Timeout: time.Minute, MaxHalfOpen: 1000},
		Keepalive:        admission.KeepaliveConfig{Idle: time.Minute, Interval: 10 * time.Second, Count: 3},
		Drain:            10 * time.Second,
		OnFailover:       ListenClose,
		Driver:           DriverAuto,
	}
}

// DefaultAuth returns the values that hold where the file is silent.
func DefaultAuth() AuthConfig { return AuthConfig{Cache: 10 * time.Second} }
