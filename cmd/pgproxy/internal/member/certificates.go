package member

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/health"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// This file reports the certificates of the member's peers. fileProblems covers the member's own certificates.

const (
	// certificateInterval is the time between two checks of the certificates, and the timeout of each.
	certificateInterval = 5 * time.Second
	// maxCertificateFaults limits the size of a report.
	maxCertificateFaults = 16
)

// watchCertificates keeps s.certificateFaults up to date and logs their changes, until ctx is canceled.
func (s *stack) watchCertificates(ctx context.Context) error {
	ticker := time.NewTicker(certificateInterval)
	defer ticker.Stop()
	var before []cluster.CertificateFault
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
		now := s.checkCertificates(ctx)
		for _, f := range now {
			switch {
			case slices.ContainsFunc(before, f.Same):
			case f.Rejected:
				s.log.Error("a certificate fails verification", "backend", f.Backend, "what", f.Text)
			default:
				s.log.Warn("a certificate is about to expire", "backend", f.Backend, "what", f.Text)
			}
		}
		if len(now) == 0 && len(before) > 0 {
			s.log.Info("no certificate of a peer needs attention anymore")
		}
		before = now
		s.certificateFaults.Store(&now)
	}
}

// checkCertificates returns the faults of the certificates of all peers that this stack verifies.
func (s *stack) checkCertificates(ctx context.Context) (all []cluster.CertificateFault) {
	ctx, cancel := context.WithTimeout(ctx, certificateInterval)
	defer cancel()
	add := func(f certfile.Fault, backend, connection, remedy string) {
		all = append(all, cluster.CertificateFault{
			Backend: backend, Rejected: f.Rejected, Since: f.Since, Text: fmt.Sprintf("%s, %s; %s", connection, f.Text, remedy),
		})
	}
	const reload = "install a valid certificate and reload PostgreSQL (SELECT pg_reload_conf()), or update the CA in "
	state := s.watchdog.State()
	targets := slices.DeleteFunc(s.targets(s.running.Load()), func(t health.Target) bool {
		b := state.Backend(t.Name)
		return b != nil && b.Status == cluster.StatusDetached
	})
	var addresses []string
	for _, t := range targets {
		addresses = append(addresses, t.Address)
	}
	for _, f := range s.upstream.CheckServerCertificates(ctx, addresses) {
		if i := slices.Index(addresses, f.Peer); i >= 0 {
			add(f, targets[i].Name, "on connections to the server", reload+"backend_tls.ca_file")
		}
	}
	if m := s.member; s == m.main {
		if m.agent != nil {
			for _, f := range m.agent.CheckCertificates(ctx) {
				add(f, f.Peer, "on replication connections to the server", reload+"sslrootcert")
			}
			if f := m.serverCA.check(m.cfg.Agent); f.Text != "" {
				add(f, m.ownBackend(), "in the server's ssl_ca_file", "renew it and reload PostgreSQL (SELECT pg_reload_conf())")
			}
		}
		if m.server != nil {
			for _, f := range m.server.ClientCertificates() {
				add(f, "", "on connections from clients", "renew it in listen.tls.client_ca_file, or on the clients that send it")
			}
		}
	}
	if s.patroni != nil {
		for _, f := range s.patroni.Certificates() {
			add(f, "", "on connections to "+f.Peer, "renew it and reload Patroni, or update the CA in failover.patroni.ca_file")
		}
	}
	for _, f := range s.upstream.LDAPCertificates() {
		add(f, "", "on connections to the LDAP server "+f.Peer, "install a valid certificate there")
	}
	for _, f := range s.hooks.Certificates() {
		add(f, "", "on connections to the webhook "+f.Peer, "have it renewed, and run pgproxy events test")
	}
	return all[:min(len(all), maxCertificateFaults)]
}

// serverCAWatch watches the ssl_ca_file of this host's server. Only watchCertificates uses it.
type serverCAWatch struct {
	fault   certfile.Fault
	checked time.Time
}

// check returns the file's fault, whose text is empty if there is none. It reads an intact file only once a minute.
func (w *serverCAWatch) check(a *agent.Config) certfile.Fault {
	if now := time.Now(); w.fault.Text != "" || now.Sub(w.checked) >= time.Minute {
		w.checked = now
		if text := certfile.LastRootExpires(pgconf.TLSFiles(serverSettings(a), a.DataDirectory)["ssl_ca_file"], now); text != w.fault.Text {
			w.fault = certfile.Fault{Text: text, Since: now}
		}
	}
	return w.fault
}
