package agent

import (
	"context"
	"crypto/tls"
	"sync"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
)

// watchCertificate makes a connection with config record the certificate of backend, if agent.replication.options
// have it verified. The WAL receiver has the same options, so it depends on the same certificates. config may be nil.
func watchCertificate(w *certfile.Watch, backend string, config *tls.Config) {
	switch {
	case config == nil:
	case !config.InsecureSkipVerify: // sslmode=verify-full; connectTo records a failure
		config.VerifyConnection = func(s tls.ConnectionState) error {
			w.Note(backend, s.VerifiedChains, nil)
			return nil
		}
	case config.RootCAs == nil: // pgx verifies nothing, or with sslmode=verify-ca the host name as well
	case config.VerifyPeerCertificate != nil: // sslmode=verify-ca, whose check in pgx does not reveal the chains
		config.VerifyPeerCertificate = nil
		config.VerifyConnection = func(s tls.ConnectionState) error {
			chains, err := certfile.Verify(s.PeerCertificates, config.RootCAs)
			if err != nil {
				return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
			}
			w.Note(backend, chains, nil)
			return nil
		}
	}
}

// CheckCertificates returns the faults of the certificates that the servers present to the replication role. So that
// a fault ends soon after a renewal, it first connects again to each server that has one. The caller must apply a
// timeout.
func (a *Agent) CheckCertificates(ctx context.Context) []certfile.Fault {
	var all sync.WaitGroup
	for _, f := range a.certificates.Faults() {
		b := a.deps.State().Backend(f.Peer)
		if b == nil || b.Status == cluster.StatusDetached {
			a.certificates.Forget(f.Peer)
			continue
		}
		all.Go(func() {
			if conn, err := a.connectTo(ctx, b, false); err == nil {
				query.Close(conn)
			}
		})
	}
	all.Wait()
	return a.certificates.Faults()
}
