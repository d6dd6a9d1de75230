package admission

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/pgproxy/pgproxy/internal/network/halfopen"
)

// TLSMode selects whether a listener offers or requires TLS.
type TLSMode string

// The values of listen.tls.mode.
const (
	TLSDisable TLSMode = "disable" // SSLRequest is answered with N
	TLSAllow   TLSMode = "allow"   // the client chooses whether to use TLS
	TLSRequire TLSMode = "require" // TCP connections without TLS are refused
)

// TLSConfig is the configuration section listen.tls.
type TLSConfig struct {
	CertFile     string  `yaml:"cert_file"`
	KeyFile      string  `yaml:"key_file"`
	CASecretFile string  `yaml:"ca_secret_file"`
	Names        Names   `yaml:"names"`
	ClientCAFile string  `yaml:"client_ca_file"`
	Mode         TLSMode `yaml:"mode"`
}

// HasCertificate reports whether the section names a certificate, or a CA that issues one.
func (c TLSConfig) HasCertificate() bool { return c.CertFile != "" || c.CASecretFile != "" }

// Issued reports whether clients get a certificate from the cluster's CA.
func (c TLSConfig) Issued() bool {
	return c.CertFile == "" && c.CASecretFile != "" && c.Mode != TLSDisable
}

// An Issuer provides the certificate from the cluster's CA.
type Issuer interface {
	// Certificate returns the current certificate, with its Leaf. It must not block.
	Certificate() *tls.Certificate
}

// Limits is the configuration section listen.startup. It limits the resources that unauthenticated
// connections can use.
type Limits struct {
	Timeout     time.Duration `yaml:"timeout"`       // maximum time from accept to the end of authentication
	MaxHalfOpen int           `yaml:"max_half_open"` // maximum number of connections that have not authenticated yet
}

func (l Limits) halfOpen() halfopen.Limits {
	return halfopen.Limits{Max: l.MaxHalfOpen, Timeout: l.Timeout}
}

// KeepaliveConfig configures TCP keepalive for both client and server connections.
type KeepaliveConfig struct {
	Idle     time.Duration `yaml:"idle"`
	Interval time.Duration `yaml:"interval"`
	Count    int           `yaml:"count"`
}

// Net converts k to a net.KeepAliveConfig.
func (k KeepaliveConfig) Net() net.KeepAliveConfig {
	return net.KeepAliveConfig{Enable: k.Idle > 0, Idle: k.Idle, Interval: k.Interval, Count: k.Count}
}

// Config is the part of the configuration section `listen` that applies until a client is authenticated.
type Config struct {
	Address       string // host:port; host "*" means all addresses; empty disables TCP
	ReadOnly      string // host:port for read-only sessions; empty disables the port
	UnixSocketDir string // directory for the socket .s.PGSQL.<port>; empty disables it
	TLS           TLSConfig
	Issuer        Issuer // required if TLS.Issued
	Startup       Limits
	Keepalive     KeepaliveConfig
	ProxyProtocol Networks // load balancers, whose connections begin with a PROXY header
}

// Rules is a Config with its TLS files loaded. It is immutable, except that certificates are reloaded when
// their files change.
type Rules struct {
	Config
	tls *clientTLS // nil if TLS is not offered
	// balancers is the parsed ProxyProtocol. It is a pointer so that Rules can be compared.
	balancers *[]netip.Prefix
}

// NewRules reads the files that the configuration names.
func NewRules(cfg Config, log *slog.Logger) (*Rules, error) {
	certs, err := newClientTLS(cfg.TLS, cfg.Issuer, log)
	if err != nil {
		return nil, err
	}
	balancers, err := cfg.ProxyProtocol.Parse()
	if err != nil {
		return nil, fmt.Errorf("configure listen.proxy_protocol: %w", err)
	}
	return &Rules{Config: cfg, tls: certs, balancers: &balancers}, nil
}
