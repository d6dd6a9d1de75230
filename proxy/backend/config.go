package backend

import (
	"fmt"

	"github.com/pgproxy/pgproxy/proxy/auth"
)

// SSLMode says how pgproxy connects to backends (libpq, "SSL Mode Descriptions").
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

// TLSConfig is the section `backend_tls`.
type TLSConfig struct {
	Mode     SSLMode `yaml:"mode"`
	CAFile   string  `yaml:"ca_file"`
	CertFile string  `yaml:"cert_file"`
	KeyFile  string  `yaml:"key_file"`
}

// DefaultTLS returns the values that hold where the file is silent.
func DefaultTLS() TLSConfig { return TLSConfig{Mode: SSLPrefer} }

// MonitorConfig is the section `monitor`: the role of the probes, the catalog
// and the auth query.
type MonitorConfig struct {
	User         string `yaml:"user"`
	PasswordFile string `yaml:"password_file"`
	Database     string `yaml:"database"`
	// RequireAuth is how a server has to ask for the password that has not proved who it is; "": RequireSCRAM.
	RequireAuth RequireAuth `yaml:"require_auth"`
}

// RequireAuth is the weakest method by which the monitor's password is shown to a server that may be anybody.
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

// Config is what connections to backends follow.
type Config struct {
	TLS             TLSConfig
	PasswordFile    string // auth.password_file; "": none
	Monitor         MonitorConfig
	MonitorPassword string
	AuthQuery       string // auth.query; "": auth.DefaultAuthQuery
}

// Rules are a Config whose files were read. They are immutable.
type Rules struct {
	tls        *serverTLS
	passfile   *auth.Passfile // nil: none
	monitor    MonitorConfig
	credential *auth.Credential // of the monitor; remembers its keys
	authQuery  string
}

// NewRules reads the files that the configuration names.
func NewRules(cfg Config) (*Rules, error) {
	r := &Rules{
		monitor: cfg.Monitor, credential: auth.NewPasswordCredential(cfg.MonitorPassword), authQuery: cfg.AuthQuery,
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
	return r, nil
}

// monitorLogin begins the monitor's login on a connection.
func (r *Rules) monitorLogin(d *dialed) *auth.Login {
	return d.login(r.credential, r.monitor.User, r.monitor.RequireAuth.trust())
}

// sameAnswers reports that the auth query gives the same by both.
func (r *Rules) sameAnswers(o *Rules) bool {
	return r.monitor == o.monitor && r.authQuery == o.authQuery && r.credential.Equal(o.credential)
}
