package admission

import (
	"crypto/tls"
	"fmt"
	"log/slog"

	"github.com/pgproxy/pgproxy/internal/certfile"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// alpn is the protocol name of PostgreSQL (PostgreSQL manual, "SSL Session
// Encryption"): optional after SSLRequest, required for direct TLS.
const alpn = "postgresql"

// certificate is one with all that is shown and demanded with it. It is
// immutable.
type certificate struct {
	config  *tls.Config
	binding auth.ChannelBinding
}

// clientTLS is TLS with clients. New files are taken for the next
// handshake, without a restart.
type clientTLS struct {
	cfg     TLSConfig
	log     *slog.Logger
	current certfile.Current[*certificate]
}

// newClientTLS returns nil when the listener has no TLS.
func newClientTLS(cfg TLSConfig, log *slog.Logger) (*clientTLS, error) {
	if cfg.Mode == TLSDisable || cfg.CertFile == "" && cfg.Mode != TLSRequire {
		return nil, nil
	}
	t := &clientTLS{cfg: cfg, log: log}
	if _, err := t.current.Get(t.load, t.files()...); err != nil {
		return nil, err
	}
	return t, nil
}

func (t *clientTLS) files() []string {
	return []string{t.cfg.CertFile, t.cfg.KeyFile, t.cfg.ClientCAFile}
}

// certificate returns what the next handshake shows: new files, once they can be read,
// else the old ones.
func (t *clientTLS) certificate() *certificate {
	current, _ := t.current.Get(t.reload, t.files()...) // newClientTLS has read them
	return current
}

func (t *clientTLS) reload() (*certificate, error) {
	next, err := t.load()
	if err != nil {
		t.log.Error("certificate not reloaded, the old one stays", "error", err)
	} else {
		t.log.Info("certificate reloaded", "file", t.cfg.CertFile)
	}
	return next, err
}

func (t *clientTLS) load() (*certificate, error) {
	cert, err := certfile.LoadKeyPair(t.cfg.CertFile, t.cfg.KeyFile)
	if err != nil {
		return nil, fmt.Errorf("load listen.tls.cert_file and key_file: %w", err)
	}
	// A client that keeps session tickets saves both sides the signatures. The tickets are
	// good for this certificate only: its replacement has a Config with other keys. A
	// client's certificate is looked at again when its session is resumed.
	config := &tls.Config{
		Certificates: []tls.Certificate{cert},
		MinVersion:   tls.VersionTLS12,
		NextProtos:   []string{alpn},
		// What is written at once is one record, and one system call, from the start.
		DynamicRecordSizingDisabled: true,
	}
	if t.cfg.ClientCAFile != "" {
		if config.ClientCAs, err = certfile.LoadPool(t.cfg.ClientCAFile); err != nil {
			return nil, fmt.Errorf("load listen.tls.client_ca_file: %w", err)
		}
		config.ClientAuth = tls.VerifyClientCertIfGiven
	}
	return &certificate{config: config, binding: auth.EndpointBinding(cert.Leaf)}, nil
}
