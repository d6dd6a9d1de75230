package admission

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// alpn is PostgreSQL's ALPN protocol name (PostgreSQL manual, "SSL Session Encryption"). It is optional after
// an SSLRequest and required for direct TLS.
const alpn = "postgresql"

// certificate is a loaded server certificate, with its TLS configuration and channel binding data. It is
// immutable, except for clientCAs and issued.
type certificate struct {
	config    *tls.Config
	binding   auth.ChannelBinding
	clientCAs certfile.Watch // faults of the CAs that clients have used with these files, by issuer
	// issued is the last result of presenting.
	issued atomic.Pointer[certificate]
}

// presenting returns a copy of c that presents pair. It returns the same copy while pair stays the same.
func (c *certificate) presenting(pair *tls.Certificate) *certificate {
	if last := c.issued.Load(); last != nil && last.config.Certificates[0].Leaf == pair.Leaf {
		return last
	}
	// The fault of a CA must outlast its expiry, after which no handshake with it succeeds.
	next := &certificate{config: c.config.Clone(), binding: auth.EndpointBinding(pair.Leaf), clientCAs: certfile.Watch{Lasting: true}}
	next.config.Certificates = []tls.Certificate{*pair}
	c.issued.Store(next)
	return next
}

// noteClient records the CAs on which a client's certificate depends. That certificate itself is left to the client,
// because pgproxy cannot tell whether the client will present it again.
func (c *certificate) noteClient(state tls.ConnectionState) {
	if state.DidResume {
		return
	}
	var issuers [][]*x509.Certificate
	for _, chain := range state.VerifiedChains {
		issuers = append(issuers, chain[min(1, len(chain)-1):])
	}
	c.clientCAs.Note(string(state.PeerCertificates[0].RawIssuer), issuers, nil)
}

// ClientCertificates returns the faults of the CAs that clients have used since the TLS files were last loaded.
func (a *Admitter) ClientCertificates() []certfile.Fault {
	if certs := a.rules.Load().tls; certs != nil && certs.cfg.ClientCAFile != "" {
		return certs.certificate().clientCAs.Faults()
	}
	return nil
}

// clientTLS provides the TLS configuration for client connections. Changed certificate files take effect at
// the next handshake, without a restart.
type clientTLS struct {
	cfg     TLSConfig
	issuer  Issuer
	log     *slog.Logger
	current certfile.Current[*certificate]
}

// newClientTLS loads the certificate files. It returns nil if TLS is not configured.
func newClientTLS(cfg TLSConfig, issuer Issuer, log *slog.Logger) (*clientTLS, error) {
	if cfg.Mode == TLSDisable || !cfg.HasCertificate() && cfg.Mode != TLSRequire {
		return nil, nil
	}
	t := &clientTLS{cfg: cfg, issuer: issuer, log: log}
	if _, err := t.current.Get(t.load, t.files()...); err != nil {
		return nil, err
	}
	return t, nil
}

func (t *clientTLS) files() []string {
	return []string{t.cfg.CertFile, t.cfg.KeyFile, t.cfg.ClientCAFile}
}

// certificate returns the certificate for the next handshake. It reloads the files if they have changed, and
// keeps the old certificate if that fails.
func (t *clientTLS) certificate() *certificate {
	// newClientTLS has loaded a certificate, so there is always one to fall back on
	current, _ := t.current.Get(t.reload, t.files()...)
	if t.cfg.Issued() {
		return current.presenting(t.issuer.Certificate())
	}
	return current
}

func (t *clientTLS) reload() (*certificate, error) {
	next, err := t.load()
	if err != nil {
		t.log.Error("cannot reload the TLS certificate; the old one stays in use", "error", err)
	} else {
		t.log.Info("certificate reloaded", "file", t.cfg.CertFile)
	}
	return next, err
}

func (t *clientTLS) load() (_ *certificate, err error) {
	// Session tickets stay enabled, because resumption saves both sides the signature operations. Tickets are
	// valid only for this certificate, since a reload creates a Config with new ticket keys. crypto/tls
	// checks the client's certificate again on resumption.
	config := &tls.Config{
		MinVersion: tls.VersionTLS12,
		NextProtos: []string{alpn},
		// Use full-size records from the start, so that a write needs as few records and system calls as
		// possible.
		DynamicRecordSizingDisabled: true,
	}
	if t.cfg.ClientCAFile != "" {
		if config.ClientCAs, err = certfile.LoadPool(t.cfg.ClientCAFile); err != nil {
			return nil, fmt.Errorf("load listen.tls.client_ca_file: %w", err)
		}
		config.ClientAuth = tls.VerifyClientCertIfGiven
	}
	loaded := &certificate{config: config}
	if t.cfg.Issued() {
		return loaded, nil
	}
	pair, err := certfile.LoadKeyPair(t.cfg.CertFile, t.cfg.KeyFile)
	if err != nil {
		return nil, fmt.Errorf("load listen.tls.cert_file and key_file: %w", err)
	}
	return loaded.presenting(&pair), nil
}
