package proxy

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// Config is the part of the configuration that package proxy uses. The fields from Listen to Limits
// correspond to sections of the configuration file.
type Config struct {
	Listen     ListenConfig
	Auth       AuthConfig
	BackendTLS backend.TLSConfig
	Monitor    backend.MonitorConfig
	Pool       pool.Config
	Balance    lb.Config
	Hold       pool.HoldConfig
	Limits     []LimitConfig
	// Routes, Unrouted and NoMain are used only in the configuration of the Server itself. NoMain is true if
	// the cluster `main` has no servers.
	Routes   []RouteConfig
	Unrouted Unrouted
	NoMain   bool
	// MaxClients limits the clients of this cluster. With 0, only Listen.MaxClients applies.
	MaxClients int
	// Member is the name of this member. ReadAddresses lists the virtual IPs whose sessions are read-only.
	Member        string
	ReadAddresses []ReadAddress
	// LogConnections enables a log line for each client login and disconnect (log.connections).
	LogConnections bool
	// LogSlow is the duration from which a statement is logged (log.slow). With 0, none is.
	LogSlow time.Duration
	// OwnRoles lists the roles that pgproxy itself connects as. The built-in HBA rules reject clients that
	// use these roles.
	OwnRoles []string
}

// OnFailover selects what happens to a session that has run LISTEN when its server is lost.
type OnFailover string

// The values of listen.on_failover.
const (
	ListenClose OnFailover = "close" // end the session, so that the client knows it may have missed notifications
	ListenKeep  OnFailover = "keep"  // keep the session and listen again on the new primary
)

// Fallback selects the server for sessions on listen.read_only while no standby is available.
type Fallback string

// The values of listen.read_only_fallback.
const (
	FallbackPrimary Fallback = "primary"
	FallbackNone    Fallback = "none" // the sessions wait for a standby
)

// Driver selects the system calls with which the event loops receive and send data.
type Driver string

// The values of listen.driver.
const (
	DriverAuto    Driver = "auto"     // io_uring if the kernel allows it, otherwise epoll
	DriverIOUring Driver = "io_uring" // one system call for a batch of connections
	DriverEpoll   Driver = "epoll"    // one system call per connection
)

// ListenConfig is the configuration section `listen`.
type ListenConfig struct {
	Address  string `yaml:"address"`   // host:port; host "*" means all addresses; empty disables TCP
	ReadOnly string `yaml:"read_only"` // host:port for read-only sessions; empty disables the port
	// ReadOnlyFallback selects the server for sessions on the ReadOnly port while no standby is available.
	ReadOnlyFallback Fallback                  `yaml:"read_only_fallback"`
	UnixSocketDir    string                    `yaml:"unix_socket_dir"` // directory for the socket .s.PGSQL.<port>; empty disables it
	MaxClients       int                       `yaml:"max_clients"`
	TLS              admission.TLSConfig       `yaml:"tls"`
	Startup          admission.Limits          `yaml:"startup"`
	Keepalive        admission.KeepaliveConfig `yaml:"keepalive"`
	// Drain is how long a busy session may continue after pgproxy starts to shut down. The session is then
	// closed.
	Drain time.Duration `yaml:"drain"`
	// OnFailover selects what happens to sessions that have run LISTEN when their server is lost.
	OnFailover OnFailover `yaml:"on_failover"`
	Driver     Driver     `yaml:"driver"`
	Loops      int        `yaml:"loops"` // most event loops in use; 0 means one per two CPUs
	// ProxyProtocol lists the networks of load balancers. Their connections must begin with a PROXY header.
	ProxyProtocol admission.Networks `yaml:"proxy_protocol"`
}

// AuthConfig is the configuration section `auth`.
type AuthConfig struct {
	HBAFile   string `yaml:"hba_file"`   // file in pg_hba.conf syntax; empty selects auth.DefaultHBA
	IdentFile string `yaml:"ident_file"` // file in pg_ident.conf syntax; empty means no user name maps
	// Networks lists the networks that the built-in rules admit in addition to those of the members. NetworksOfEntry is
	// true if an entry of clusters has its own value.
	Networks        admission.Networks `yaml:"networks"`
	NetworksOfEntry bool               `yaml:"-"`
	// Query is a custom auth query, or empty for the built-in one. It takes the user name as $1 and returns
	// the name, the password verifier, whether the role can log in, and the expiry time.
	Query    string        `yaml:"query"`
	Database string        `yaml:"database"` // where Query runs; empty means monitor.database
	Cache    time.Duration `yaml:"cache"`    // how long a password verifier is cached
	// UserFile is a file in the format of PgBouncer's auth_file. It replaces the auth query for the users that
	// it lists. With UserFileOnly, other users cannot log in.
	UserFile     string `yaml:"user_file"`
	UserFileOnly bool   `yaml:"user_file_only"`
	// PasswordFile is a file in .pgpass syntax. It provides server passwords for clients whose authentication
	// method yields no password or key.
	PasswordFile string   `yaml:"password_file"`
	StatsUsers   []string `yaml:"stats_users"` // roles that may use the PgBouncer console
	// SharedRules is the text of the client rules in the shared configuration. Unless it is empty, it replaces HBAFile.
	SharedRules string `yaml:"-"`
}

// BackendConfig is one entry of `backends`.
type BackendConfig struct {
	Name    string `yaml:"name"`
	Address string `yaml:"address"` // host:port, or socket-directory:port for a Unix socket
	Weight  int    `yaml:"weight"`  // relative share of the reads, 0 to 1000000
	Agent   string `yaml:"agent"`
	// MaxConnections limits this member's connections to the server, summed over all pools. Zero means no
	// limit.
	MaxConnections int `yaml:"max_connections"`
	// Storage is "drbd" if two backends are the same server, with its data directory on a DRBD disk. It is
	// empty if the backend has its own storage.
	Storage string `yaml:"storage"`
	// Hosts is a shorthand for a server whose data directory is replicated between two hosts with DRBD.
	// Loading the configuration expands it into one backend per host.
	Hosts []HostConfig `yaml:"hosts"`
	// ReplicationAddress is the host:port that the agents of other servers use for streaming, pg_rewind and
	// pg_basebackup. Empty means Address. The proxy never connects to it.
	ReplicationAddress string `yaml:"replication_address"`
	// FailoverPriority ranks the server for promotion, the synchronous role and the read address. Nil means 1,
	// and 0 excludes the server from the first two.
	FailoverPriority *int `yaml:"failover_priority"`
	// Synchronous is false if pgproxy must not choose the server as a synchronous standby. Nil means true.
	Synchronous *bool `yaml:"synchronous"`
}

// HostConfig is one of the two hosts of a server on a DRBD disk.
type HostConfig struct {
	Agent   string `yaml:"agent"`
	Address string `yaml:"address"`
	// ReplicationAddress is the same as in BackendConfig.
	ReplicationAddress string `yaml:"replication_address"`
}

// MainCluster is the name of the cluster that New creates.
const MainCluster = "main"

// RouteConfig is one entry of `routes`. Only the first entry that matches a client applies.
type RouteConfig struct {
	// Database, User and ServerName are regular expressions that must match the whole name that the client has
	// sent. An empty one matches every name.
	Database   string `yaml:"database"`
	User       string `yaml:"user"`
	ServerName string `yaml:"server_name"`

	// Refuse is true if the matching clients are refused. The following fields are then unused.
	Refuse bool `yaml:"refuse"`

	Cluster      string           `yaml:"cluster"`       // empty means MainCluster
	DBName       string           `yaml:"dbname"`        // name of the database on the servers; empty keeps the client's
	Role         string           `yaml:"role"`          // role on the servers; empty keeps the client's
	PasswordFile string           `yaml:"password_file"` // secret file with the password of Role
	ReadOnly     bool             `yaml:"read_only"`
	Pool         pool.RouteConfig `yaml:"pool"`
}

// Unrouted selects what happens to a client that no route matches.
type Unrouted string

// The values of unrouted. The zero value is treated like UnroutedAllow.
const (
	UnroutedAllow  Unrouted = "allow" // the client uses MainCluster
	UnroutedRefuse Unrouted = "refuse"
)

// LimitConfig is one entry of `limits`. Only the first entry that matches a client applies. A limit of zero
// means no limit.
type LimitConfig struct {
	User           string `yaml:"user"`            // empty matches every user
	Database       string `yaml:"database"`        // empty matches every database
	MaxClients     int    `yaml:"max_clients"`     // limit on all clients that match this entry, taken together
	MaxConnections int    `yaml:"max_connections"` // server connections per backend
	// Query limits the time from sending a simple query or a pipeline until its response. When it is
	// exceeded, the statement is canceled.
	Query time.Duration `yaml:"query"`
	// Transaction limits the duration of a transaction. When it is exceeded, the session is ended.
	Transaction time.Duration `yaml:"transaction"`
	// IdleInTransaction limits the idle time inside a transaction. When it is exceeded, the session is ended.
	IdleInTransaction time.Duration `yaml:"idle_in_transaction"`
	// Idle limits the idle time outside a transaction. When it is exceeded, the session is ended.
	Idle time.Duration `yaml:"idle"`
	// Stalled limits how long a client may read none of its pending output. When it is exceeded, the session
	// is ended.
	Stalled time.Duration `yaml:"stalled"`
}

// DefaultListen returns the default values of the section `listen`.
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

// DefaultAuth returns the default values of the section `auth`.
func DefaultAuth() AuthConfig { return AuthConfig{Cache: 10 * time.Second} }

// Preference returns FailoverPriority and Synchronous in the form that the cluster state uses.
func (b *BackendConfig) Preference() cluster.Preference {
	p := cluster.Preference{Async: b.Synchronous != nil && !*b.Synchronous}
	if b.FailoverPriority != nil {
		p.Rank = *b.FailoverPriority - cluster.DefaultPriority
	}
	return p
}
