package pcp

// Config is the `pcp` section of the configuration file.
type Config struct {
	// Listen is the TCP address as host:port, or empty to disable TCP. It requires watchdog.secret_file or
	// TokenFile.
	Listen string `yaml:"listen"`
	// UnixSocket is the path of the Unix socket, or empty to disable it.
	UnixSocket string `yaml:"unix_socket"`
	// TokenFile optionally names a file with the operator token, for operators who do not have the members'
	// secret.
	TokenFile string `yaml:"token_file"`

	Pgpool PgpoolConfig `yaml:"pgpool"`
}

// PgpoolConfig is the `pcp.pgpool` section, which configures package pcp/pgpool.
type PgpoolConfig struct {
	Listen    string `yaml:"listen"`     // host:port; empty disables the listener
	UsersFile string `yaml:"users_file"` // file in the format of pgpool-II's pcp.conf

	Version PgpoolVersion `yaml:"version"`
}

// PgpoolVersion is the version of pgpool-II's pcp_* tools. It must be configured because the protocol does
// not include it.
type PgpoolVersion string

// These are the versions of pgpool-II that expect different response formats.
const (
	Pgpool43 PgpoolVersion = "4.3"
	Pgpool44 PgpoolVersion = "4.4"
)

// DefaultSocket is the default path of the Unix socket, for both server and client.
const DefaultSocket = "/run/pgproxy/pcp.sock"

// DefaultPort is the default TCP port. It is the same as pgpool-II's PCP port.
const DefaultPort = 9898

// Default returns the default configuration.
func Default() Config {
	return Config{Listen: "127.0.0.1:9898", UnixSocket: DefaultSocket, Pgpool: PgpoolConfig{Version: Pgpool43}}
}
