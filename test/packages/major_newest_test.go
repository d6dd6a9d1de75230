package packages

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestMajorNewestUpgrade upgrades from 18 to 19. One standby is linked, and the other is rebuilt.
func TestMajorNewestUpgrade(t *testing.T) {
	pgtest.Long(t)
	s := newMajorSite(t, 18, false, shortHold, func(h1 *machine) {
		h1.run("pg_conftool 18 main set io_workers 2 && pg_ctlcluster 18 main reload")
	})
	s.onServers(func(m *machine) { m.installVersion(19) })
	s.prepare(19, "--unset io_workers --set io_max_workers=2")
	s.withClients(func() { s.contains("the output", s.succeed(19, "--link-standby"), "--set jit=on") })
	s.finish()
	s.checkAndFailOver()
}

// TestMajorNewestSetup runs init and join on 19, with a server that chooses its certificate by the name that a client asks for.
func TestMajorNewestSetup(t *testing.T) {
	pgtest.Long(t)
	const data = "/var/lib/postgresql/19/main"
	s := newMajorSite(t, 19, true, shortHold, func(h1 *machine) {
		h1.follow("", `cd `+data+`
			sudo -u postgres openssl req -x509 -nodes -newkey rsa:2048 -subj /CN=shop -out shop.crt -keyout shop.key
			printf 'shop shop.crt shop.key\n* /etc/ssl/certs/ssl-cert-snakeoil.pem /etc/ssl/private/ssl-cert-snakeoil.key\n' >pg_hosts.conf
			pg_conftool 19 main set ssl_sni on; pg_ctlcluster 19 main restart`)
	})
	s.failOver(data)
	s.onServers(func(m *machine) {
		s.contains("the handshake", m.run("openssl s_client -starttls postgres -connect 127.0.0.1:5432 -servername shop </dev/null"), "subject=CN = shop")
	})
}
