package backend

import (
	"cmp"
	"fmt"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// SSLMode determines whether pgproxy uses TLS to connect to servers and how it verifies them. The modes are
// those of libpq (manual, "SSL Mode Descriptions").
type SSLMode string

// The values of backend_tls.mode.
const (
	SSLDisable    SSLMode = "disable"
	SSLAllow      SSLMode = "allow"
	SSLPrefer     SSLMode = "prefer"
	SSLRequire    SSLMode = "require"
	SSLVerifyCA   SSLMode = "verify-ca"
	SSLVerifyFull SSLMode = "verify-full"
)

// TLSConfig is the `backend_tls` section of the configuration.
type TLSConfig struct {
	Mode     SSLMode `yaml:"mode"`
	CAFile   string  `yaml:"ca_file"`
	CertFile string  `yaml:"cert_file"`
	KeyFile  string  `yaml:"key_file"`
}

// DefaultTLS returns the default `backend_tls` configuration.
func DefaultTLS() TLSConfig { return TLSConfig{Mode: SSLPrefer} }

// MonitorConfig is the `monitor` section of the configuration. It names the role that runs health probes,
// catalog queries and the auth query.
type MonitorConfig struct {
	User         string `yaml:"user"`
	PasswordFile string `yaml:"password_file"`
	Database     string `yaml:"database"`
	// RequireAuth is the weakest authentication method that a server may request from the monitor role if the
	// server's identity has not been verified. The default, "", means RequireSCRAM.
	RequireAuth RequireAuth `yaml:"require_auth"`
}

// RequireAuth is the weakest authentication method with which the monitor's password is used on a server
// whose identity has not been verified.
type RequireAuth string

// The values of monitor.require_auth.
const (
	RequireSCRAM    RequireAuth = "scram-sha-256"
	RequireMD5      RequireAuth = "md5"
	RequirePassword RequireAuth = "password"
)

func (r RequireAuth) trust() auth.Trust {
	switch r {
	case RequireMD5:
		return auth.TrustMD5
	case RequirePassword:
		return auth.TrustAll
	case RequireSCRAM:
	}
	return auth.TrustProofs
}

// Config holds the settings for connections to servers.
type Config struct {
	TLS             TLSConfig
	PasswordFile    string // value of auth.password_file, or "" if there is none
	Monitor         MonitorConfig
	MonitorPassword string
	AuthQuery       string // value of auth.query; "" means auth.DefaultAuthQuery
	AuthDatabase    string // value of auth.database; "" means Monitor.Database
	UserFile        string // value of auth.user_file, or "" if there is none
	UserFileOnly    bool
}

// Rules is a Config together with the contents of the files that it names. The settings are immutable,
// except that the TLS certificate files are read again when they change.
type Rules struct {
	tls          *serverTLS
	passfile     *auth.Passfile // passwords from auth.password_file and auth.user_file; nil if neither is set
	users        *auth.UserFile // nil if no user file is configured
	monitor      MonitorConfig
	credential   *auth.Credential // the monitor's password; caches the derived SCRAM keys
	authQuery    string
	authDatabase string // where authQuery runs
	// noAuthQuery is not nil while the auth query is known to be unusable with these settings.
	noAuthQuery atomic.Pointer[auth.NoAuthQueryError]
}

// NewRules reads the files named in cfg and returns the resulting Rules.
func NewRules(cfg Config) (*Rules, error) {
	r := &Rules{
		monitor: cfg.Monitor, credential: auth.NewPasswordCredential(cfg.MonitorPassword), authQuery: cfg.AuthQuery,
		authDatabase: cmp.Or(cfg.AuthDatabase, cfg.Monitor.Database),
	}
	if r.authQuery == "" {
		r.authQuery = auth.DefaultAuthQuery
	}
	var err error
	if r.tls, err = newServerTLS(cfg.TLS); err != nil {
		return nil, err
	}
	if cfg.PasswordFile != "" {
		if r.passfile, err = auth.LoadPassfile(cfg.PasswordFile); err != nil {
			return nil, fmt.Errorf("load auth.password_file: %w", err)
		}
	}
	if r.users, err = auth.LoadUserFile(cfg.UserFile, cfg.UserFileOnly); err != nil {
		return nil, fmt.Errorf("load auth.user_file: %w", err)
	}
	r.passfile = r.passfile.WithUsers(r.users)
	return r, nil
}

// monitorLogin starts the authentication of the monitor role on d.
func (r *Rules) monitorLogin(d *dialed) *auth.Login {
	return d.login(r.credential, r.monitor.User, r.monitor.RequireAuth.trust())
}

// sameAuthQuery reports whether r and o run the same auth query with the same monitor settings, so that its
// results are the same.
func (r *Rules) sameAuthQuery(o *Rules) bool {
	return r.monitor == o.monitor && r.authQuery == o.authQuery && r.authDatabase == o.authDatabase && r.credential.Equal(o.credential)
}
