package backend

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
)

// maxTickets limits the number of servers for which TLS session tickets are cached.
const maxTickets = 100

// serverTLS holds the TLS settings for connections to servers. Changed certificate files take effect at the
// next handshake.
type serverTLS struct {
	mode    SSLMode
	cfg     TLSConfig
	current atomic.Pointer[tlsFiles]
	warned  sync.Map // set of the addresses for which a TLS failure has been logged
}

// tlsFiles holds the loaded client certificate and CA certificates, and the resumable TLS sessions that were
// established with them. Only the session cache is mutable.
type tlsFiles struct {
	certs    []tls.Certificate
	roots    *x509.CertPool // nil if server certificates are not verified
	sessions tls.ClientSessionCache
	stamps   certfile.Stamps
}

func newServerTLS(cfg TLSConfig) (*serverTLS, error) {
	s := &serverTLS{mode: cfg.Mode, cfg: cfg}
	switch cfg.Mode {
	case SSLDisable:
		return s, nil
	case SSLAllow, SSLPrefer, SSLRequire:
	case SSLVerifyCA, SSLVerifyFull:
		if cfg.CAFile == "" {
			return nil, fmt.Errorf("backend_tls.mode %s: backend_tls.ca_file is missing", cfg.Mode)
		}
	default:
		return nil, fmt.Errorf("unknown backend_tls.mode %q", cfg.Mode)
	}
	_, err := s.loadFiles()
	return s, err
}

// loadFiles returns the contents of the certificate files, reading them again if they have changed.
func (s *serverTLS) loadFiles() (*tlsFiles, error) {
	now, err := certfile.StampsOf(s.cfg.CertFile, s.cfg.KeyFile, s.cfg.CAFile)
	if err != nil {
		return nil, fmt.Errorf("read backend_tls files: %w", err)
	}
	if t := s.current.Load(); t != nil && t.stamps == now {
		return t, nil
	}
	t := &tlsFiles{sessions: tls.NewLRUClientSessionCache(maxTickets), stamps: now}
	if s.cfg.CertFile != "" {
		cert, err := certfile.LoadKeyPair(s.cfg.CertFile, s.cfg.KeyFile)
		if err != nil {
			return nil, fmt.Errorf("load backend_tls.cert_file and key_file: %w", err)
		}
		t.certs = []tls.Certificate{cert}
	}
	if s.cfg.CAFile != "" {
		if t.roots, err = certfile.LoadPool(s.cfg.CAFile); err != nil {
			return nil, fmt.Errorf("load backend_tls.ca_file: %w", err)
		}
	}
	s.current.Store(t)
	return t, nil
}

// serverSessionCache is a TLS session cache keyed by server address. The default key is the host name, so
// servers on different ports of one host would share an entry.
type serverSessionCache struct {
	tls.ClientSessionCache
	address string
}

// Get returns the cached TLS session for the server.
func (s serverSessionCache) Get(string) (*tls.ClientSessionState, bool) {
	return s.ClientSessionCache.Get(s.address)
}

// Put caches a TLS session for the server.
func (s serverSessionCache) Put(_ string, state *tls.ClientSessionState) {
	s.ClientSessionCache.Put(s.address, state)
}

// config returns the TLS configuration for a handshake with the server at address, whose host name is host.
// As in libpq, every mode verifies the certificate chain if a CA file is configured. The result goes to watch.
func (s *serverTLS) config(address, host string, watch *certfile.Watch) (*tls.Config, error) {
	t, err := s.loadFiles()
	if err != nil {
		return nil, err
	}
	config := &tls.Config{
		MinVersion: tls.VersionTLS12, ServerName: host, Certificates: t.certs, RootCAs: t.roots,
		ClientSessionCache: serverSessionCache{t.sessions, address}, DynamicRecordSizingDisabled: true,
	}
	config.InsecureSkipVerify = true // verifyServer replaces the standard library's check
	if s.mode != SSLVerifyFull {
		host = ""
	}
	if t.roots != nil {
		config.VerifyConnection = func(state tls.ConnectionState) error {
			chains, err := verifyServer(state.PeerCertificates, t.roots, host)
			watch.Note(address, chains, err)
			return err
		}
	} else {
		// Direct clients may verify the certificate. One that has already expired evidently has no such clients.
		config.VerifyConnection = func(state tls.ConnectionState) error {
			if certs := state.PeerCertificates; len(certs) > 0 && time.Now().Before(certs[0].NotAfter) {
				watch.Note(address, [][]*x509.Certificate{certs[:1]}, nil)
			} else {
				watch.Forget(address)
			}
			return nil
		}
	}
	return config, nil
}
