package backend

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/internal/certfile"
)

// maxTickets bounds the servers whose session tickets are kept.
const maxTickets = 100

// serverTLS is TLS towards the backends. New files are taken for the next handshake.
type serverTLS struct {
	mode    SSLMode
	cfg     TLSConfig
	current atomic.Pointer[trust]
	warned  sync.Map // the addresses of which the log has said that TLS failed
}

// trust is what is shown to servers, what is demanded of them, and the sessions with them
// that can be resumed. It is immutable but for those.
type trust struct {
	certs    []tls.Certificate
	roots    *x509.CertPool // nil: the chain is not looked at
	sessions tls.ClientSessionCache
	read     certfile.Stamps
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
		return nil, fmt.Errorf("backend_tls.mode %q is not known", cfg.Mode)
	}
	_, err := s.trust()
	return s, err
}

// trust returns what the files hold, and reads them where they are not those of before.
func (s *serverTLS) trust() (*trust, error) {
	now, err := certfile.StampsOf(s.cfg.CertFile, s.cfg.KeyFile, s.cfg.CAFile)
	if err != nil {
		return nil, fmt.Errorf("read files of backend_tls: %w", err)
	}
	if t := s.current.Load(); t != nil && t.read == now {
		return t, nil
	}
	t := &trust{sessions: tls.NewLRUClientSessionCache(maxTickets), read: now}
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

// sessionsOf are the sessions with one server. Without it all servers of a host would
// have one, whatever their ports.
type sessionsOf struct {
	tls.ClientSessionCache
	address string
}

// Get returns the last session with the server.
func (s sessionsOf) Get(string) (*tls.ClientSessionState, bool) {
	return s.ClientSessionCache.Get(s.address)
}

// Put keeps a session with the server.
func (s sessionsOf) Put(_ string, state *tls.ClientSessionState) {
	s.ClientSessionCache.Put(s.address, state)
}

// config returns what a handshake with that host demands, where the server is known by
// address. As in libpq, every mode checks the chain if there is a CA file.
func (s *serverTLS) config(address, host string) (*tls.Config, error) {
	t, err := s.trust()
	if err != nil {
		return nil, err
	}
	config := &tls.Config{
		MinVersion: tls.VersionTLS12, ServerName: host, Certificates: t.certs, RootCAs: t.roots,
		ClientSessionCache: sessionsOf{t.sessions, address}, DynamicRecordSizingDisabled: true,
	}
	config.InsecureSkipVerify = true // verifyServer replaces the standard library's check
	if s.mode != SSLVerifyFull {
		host = ""
	}
	if t.roots != nil {
		config.VerifyConnection = func(state tls.ConnectionState) error { return verifyServer(state.PeerCertificates, t.roots, host) }
	}
	return config, nil
}
