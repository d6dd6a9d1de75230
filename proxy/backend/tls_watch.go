package backend

import (
	"context"
	"slices"
	"sync"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
)

// CheckCertificates returns the faults of the certificates that the servers at the given addresses present. Each new
// connection updates them. So that a fault ends soon after a renewal, CheckCertificates first repeats the handshake
// with each server that has one. The caller must apply a timeout.
func (c *Connector) CheckCertificates(ctx context.Context, addresses []string) []certfile.Fault {
	var all sync.WaitGroup
	for _, f := range c.certificates.Faults() {
		r := c.route(f.Peer, nil)
		if r.tls.mode == SSLDisable || r.tls.cfg.CAFile == "" && f.Rejected || !slices.Contains(addresses, f.Peer) {
			c.certificates.Forget(f.Peer)
			continue
		}
		all.Go(func() {
			if files := r.tls.current.Load(); files != nil {
				files.sessions.Put(f.Peer, nil) // a resumed session would show the earlier certificate
			}
			if d, err := r.redial(ctx, true); err == nil {
				_ = d.Close()
			}
		})
	}
	all.Wait()
	return c.certificates.Faults()
}

// Unverified reports whether connections to a server fail because of its certificate. In mode prefer they continue
// without TLS instead.
func (c *Connector) Unverified() bool {
	return c.rules.Load().tls.mode != SSLPrefer && slices.ContainsFunc(c.certificates.Faults(), func(f certfile.Fault) bool { return f.Rejected })
}
