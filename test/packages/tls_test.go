package packages

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// verified returns a command that logs in through pgproxy, with channel binding, if ca.crt verifies the host.
func verified(host string) string {
	return "PGPASSWORD=" + password + " psql -At '" + host + " port=9999 user=app dbname=app connect_timeout=3 " +
		"sslmode=verify-full sslrootcert=ca.crt channel_binding=require' -c 'SELECT 1'"
}

// awaitVerified waits until the machine can verify each host with its ca.crt.
func (m *machine) awaitVerified(hosts ...string) {
	m.t.Helper()
	for _, host := range hosts {
		m.wait("a client verifies "+host, "", verified(host))
	}
}

// TestClientsVerify follows the manual on a cluster whose servers had no TLS. h2 is an existing standby, and h3 joins
// after the cluster secret has been rotated.
func TestClientsVerify(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	lab := network(t)
	h1, h2, h3 := bootWithPackage(t, lab, "h1"), bootWithPackage(t, lab, "h2"), bootWithPackage(t, lab, "h3")
	c := cluster{t, map[string]*machine{"h1": h1, "h2": h2}}
	const (
		initialize = "echo 'listen: {tls: {mode: require}}' >keys.yaml; pgproxy init --vip 10.77.0.100/24 --config keys.yaml "
		turnOn     = "Turn on the server's TLS"
		turnOff    = "sed -i '/^ssl/d' /etc/postgresql/15/main/postgresql.conf; echo 'host replication,app copier,app samenet scram-sha-256' >>" + hbaFile
		restart    = "; systemctl restart postgresql@15-main"
	)
	h1.server()
	if plan := h1.run(initialize + "--dry-run"); !strings.Contains(plan, "Create the CA") || strings.Contains(plan, turnOn) {
		t.Errorf("with the package's certificate, the plan is\n%s\nwant a CA, and no change to the server's TLS", plan)
	}
	h1.sql("postgres", "CREATE ROLE copier LOGIN REPLICATION PASSWORD '"+password+"'; ALTER SYSTEM SET listen_addresses = '*'")
	h1.run(turnOff + restart)
	h2.run(turnOff + "; systemctl stop postgresql@15-main; rm -r " + dataDirectory + "; cd /; sudo -u postgres PGPASSWORD=" + password +
		" pg_basebackup -h 10.77.0.11 -U copier -RN -c fast -D " + dataDirectory + restart)

	// A setting that matters only with TLS must not leave a server that cannot start.
	h1.run("echo \"ssl_ciphers = 'unknown'\" >/etc/postgresql/15/main/conf.d/ciphers.conf")
	h1.refuses(initialize+"--yes", "ssl is off again")
	h1.run("true" + restart + "; rm /etc/postgresql/15/main/conf.d/ciphers.conf")
	plan := h1.run(initialize + "--yes")
	if t.Log(plan); !strings.Contains(plan, turnOn) {
		t.Errorf("the plan lacks %q", turnOn)
	}
	h1.run(initialize + "--yes")
	h2.run(h1.invitation())
	h1.run(documented(t, "production.md", "TLS", "sudo pgproxy ca"))
	h1.awaitOutput(documented(t, "production.md", "TLS", "psql"), "SSL connection")
	const named = "host=db.example.com hostaddr=10.77.0.100"
	h1.refuses(verified(named), "does not match host name")
	h1.run(documented(t, "production.md", "TLS", "sudo pgproxy config set"))

	rotation := readProcedure(t, "security.md", "Rotating the cluster secret")
	rotate := func(file string, afterSecondStep func()) {
		t.Helper()
		h1.run(rotation.step(1, "/secret", "/"+file))
		h2.runWithInput(h1.run("tar -C /etc/pgproxy -c "+file+".new | base64"), "base64 -d | tar -C /etc/pgproxy -xp")
		for step := 2; step <= 4; step++ {
			c.all(func(_ string, m *machine) { m.run(rotation.step(step, "/secret", "/"+file)) })
			if step == 2 {
				afterSecondStep()
			}
			h1.run(verified("host=10.77.0.11") + " && " + verified("host=10.77.0.12"))
		}
	}
	rotate("ca.secret", func() { h1.run("cp ca.crt old.crt; pgproxy ca >ca.crt") })
	h1.refuses(strings.Replace(verified("host=10.77.0.100"), "ca.crt", "old.crt", 1), "certificate verify failed")
	h1.run("pgproxy ca >ca.crt")
	rotate("secret", func() {})
	h3.run(h2.invitation())
	h1.awaitHealthy("h1")
	h1.awaitVerified("host=10.77.0.100", named, "host=10.77.0.13", "host=h3 hostaddr=10.77.0.13")
	if got, want := h3.run("pgproxy ca"), h1.run("cat ca.crt"); got != want {
		t.Errorf("the CA of h3 is\n%swant\n%s", got, want)
	}

	const encrypted = "SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) WHERE ssl"
	h1.awaitOutput(locally("postgres", encrypted), "^2$")
	h1.wait("h2 becomes the primary", "", "pgproxy promote h2")
	h2.awaitOutput(locally("postgres", encrypted), "^2$")
	h1.run("systemctl stop pgproxy; sudo -u postgres pg_ctlcluster 15 main stop; rm -r " + dataDirectory + "/*; systemctl start pgproxy")
	h1.awaitOutput("! pgproxy status", "the data directory is missing")
	h1.wait("h1 is rebuilt", "", "pgproxy recover h1 --if-needed")
	h1.awaitHealthy("h2")
	h1.awaitOutput(locally("postgres", "SHOW ssl"), "^on$")
	h1.awaitVerified("host=10.77.0.100", named)
	h1.wait("the hosts do not differ", "", "pgproxy config diff")

	h3.run("cp /etc/pgproxy/ca.secret /run/needle; pgproxy report report.tar.gz; tar -xf report.tar.gz; pgproxy leave --yes")
	if out, _ := h3.try("", "grep -rlFf /run/needle /etc/pgproxy /var/lib/pgproxy* /var/lib/postgresql pgproxy-report"); out != "" {
		t.Errorf("the CA's secret is in the report, or is left after leave:\n%s", out)
	}
}
