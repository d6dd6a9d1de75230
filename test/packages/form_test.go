package packages

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// formTimeout limits a command that waits for other hosts. It exceeds the minute after which a host refuses to join.
const formTimeout = 3 * time.Minute

// A formSite is the three hosts of docs/automation.md, with the package and the secret.
type formSite struct {
	cluster
	lab          *netlab.Lab
	deb          []byte
	secret, form string
}

func newFormSite(t *testing.T) *formSite {
	t.Helper()
	s := &formSite{form: strings.TrimPrefix(documented(t, "automation.md", "Form a cluster", "sudo pgproxy form"), "sudo ")}
	s.deb, _ = newDeb(t)
	s.lab = network(t)
	s.cluster = bootThree(t, s.lab, debian)
	s.all(func(_ string, m *machine) { m.put(s.deb); m.run("apt-get install -y " + downloaded) })
	s.secret = s.hosts["h1"].run(documented(t, "automation.md", "Form a cluster", "pgproxy keygen") + "; cat form.secret")
	s.all(func(_ string, m *machine) { m.runWithInput(s.secret, "install -m 600 /dev/stdin form.secret") })
	return s
}

// reinstall replaces a host with a new machine that has the given host name.
func (s *formSite) reinstall(name, hostname string) *machine {
	s.t.Helper()
	s.powerOff(s.lab, name)
	m := bootOn(s.t, s.lab.Host(name), hostname, debian)
	m.put(s.deb)
	m.runWithInput(s.secret, "install -m 600 /dev/stdin form.secret && apt-get install -y "+downloaded)
	s.hosts[name] = m
	return m
}

// powerOff ends a host's processes, and removes the virtual IP that its network namespace would keep.
func (c cluster) powerOff(lab *netlab.Lab, name string) {
	c.t.Helper()
	c.hosts[name].kill()
	if out, err := lab.Host(name).Command(c.t.Context(), "ip", "address", "flush", "to", "10.77.0.100").CombinedOutput(); err != nil {
		c.t.Fatalf("remove the virtual IP: %v: %s", err, out)
	}
}

// wantRefusal runs a command that must fail with want, and must leave the host without a configuration.
func (m *machine) wantRefusal(line, want string) {
	m.t.Helper()
	if out, err := m.tryFor(formTimeout, "", line); err == nil || !strings.Contains(out, want) {
		m.t.Errorf("%s: %v, want an error with %q:\n%s", line, err, want, out)
	}
	m.run("test ! -e " + configFile)
}

// survivesFailover writes a row, cuts the power of the primary's host, and checks that the next row follows it.
func (c cluster) survivesFailover(lab *netlab.Lab, primary, survivor string) {
	c.t.Helper()
	const psql = "PGPASSWORD=" + password + " psql -qAt 'host=10.77.0.100 port=9999 user=app dbname=app connect_timeout=3 sslmode=require' -c "
	m := c.hosts[survivor]
	m.run(psql + "'CREATE TABLE survivors AS SELECT 1 AS n'")
	m.wait("the standby has the table", "", "pgproxy server psql -d app -c 'TABLE survivors'")
	c.powerOff(lab, primary)
	m.wait("a row is written", "", psql+"'INSERT INTO survivors VALUES (2)'")
	if got := m.run(psql + "'SELECT DISTINCT n FROM survivors ORDER BY n'"); got != "1\n2\n" {
		c.t.Errorf("the rows after the failover are %q, want 1 and 2", got)
	}
}

// TestFormKeepsData follows docs/automation.md through the refusals, an interrupted founding on the one host with data,
// and the reinstallation of that host, and then of a majority. A host that leaves then loses the secret.
func TestFormKeepsData(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	s := newFormSite(t)
	h1, h2, h3 := s.hosts["h1"], s.hosts["h2"], s.hosts["h3"]
	both := func(onH1, onH2, want string) {
		t.Helper()
		lines := map[string]string{"h1": onH1, "h2": onH2}
		s.all(func(name string, m *machine) {
			if line := lines[name]; line != "" {
				m.wantRefusal(line, want)
			}
		})
	}
	h1.wantEffect(s.form+" --dry-run", wouldChange)
	both(s.form+" --wait 2s", s.form+" --wait 2s", "10.77.0.13")
	both(s.form, "pgproxy keygen | install -m 600 /dev/stdin other && "+s.form+" --secret-file other", "has another secret")
	both(s.form, s.form+" --witness 10.77.0.13", "has a different list")
	h2.server()
	h3.sql("postgres", "CREATE TABLE other ()")
	h3.run("systemctl stop postgresql@15-main")
	s.all(func(_ string, m *machine) {
		m.wantRefusal(s.form, "h2 (10.77.0.12) and h3 (10.77.0.13) may both have user data")
	})
	h3.run("mv /var/lib/postgresql/15/main /var/lib/postgresql/15/aside") // as the message advises

	s.all(func(_ string, m *machine) {
		if m == h2 {
			for _, title := range []string{"Create the roles pgproxy and repl with random passwords", "Start the service pgproxy, now and at every boot"} {
				if !m.killAtStep(s.form, title, 100*time.Millisecond) {
					t.Errorf("the founder did not reach the step %q", title)
				}
			}
		}
		if m == h3 && !m.killAtStep(s.form, "Become a member of the cluster", 0) {
			t.Error("h3 did not begin to join")
		}
		if out, err := m.tryFor(formTimeout, "", s.form); err != nil || strings.Contains(out, strings.TrimSpace(s.secret)) {
			t.Errorf("form: %v, want success without the secret:\n%s", err, out)
		}
	})
	if out := h1.run("pgproxy status --wait 50s"); !strings.HasPrefix(out, "primary h2 ") || strings.Count(out, "streaming") != 2 {
		t.Fatalf("the status is\n%s\nwant the primary h2 and two standbys", out)
	}
	s.all(func(_ string, m *machine) { m.wantEffect(s.form, unchanged) })
	h1.refuses(s.form+" 10.77.0.15 --wait 1s", "10.77.0.15 has not joined yet")
	h1.wantEffect(s.form+" 10.77.0.15 --dry-run", unchanged)

	h2.sql("app", "CREATE TABLE kept AS SELECT 42 AS n")
	s.all(func(_ string, m *machine) {
		m.wait("the table arrives", "", "pgproxy server psql -d app -c 'TABLE kept'")
	})
	h1.run("pgproxy failover off")
	h2 = s.reinstall("h2", "another-name")
	h2.wantRefusal(s.form+" --wait 8s", "pgproxy promote")
	h1.wantEffect(s.form+" --wait 1s", unchanged) // The member h2 is down.
	h1.run("pgproxy failover on")
	h2.wantEffect(s.form, changed)
	h2.run("pgproxy status --wait 50s | grep '^h2 .* streaming'")
	if got := h2.sql("app", "TABLE kept"); got != "42\n" {
		t.Errorf("the table on the reinstalled host has %q, want 42", got)
	}

	s.reinstall("h2", "h2")
	s.reinstall("h1", "h1")
	both(s.form+" --wait 10s", s.form+" --wait 10s", "pgproxy takeover")
	h3.refuses("pgproxy takeover --yes --accept-loss", "--ignore-stopped")
	h3.run("pgproxy takeover --yes --accept-loss --ignore-stopped")
	h3.awaitOutput("pgproxy status || true", "^primary h3 ")
	s.all(func(_ string, m *machine) { m.run("mv form.secret /srv && cd /srv && " + s.form) })
	h3.run("pgproxy status --wait 50s")
	if got := s.hosts["h1"].sql("app", "TABLE kept"); got != "42\n" {
		t.Errorf("after the takeover, the table has %q, want 42", got)
	}
	s.hosts["h1"].run("pgproxy leave --yes && test ! -e /srv/form.secret")
}

// TestFormWithWitness founds a cluster across a partition, with a witness first in the list and a standby that exists
// already. It then revokes the secret, and replaces the witness with a copy of the members' new one.
func TestFormWithWitness(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	s := newFormSite(t)
	h2, h3, form := s.hosts["h2"], s.hosts["h3"], s.form+" --witness 10.77.0.11"
	h3.server()
	h3.sql("postgres", "CREATE ROLE old REPLICATION LOGIN; ALTER SYSTEM SET listen_addresses = '*'")
	h3.run("printf '%s\\n' 'host replication old 10.77.0.12/32 trust' 'host app app all scram-sha-256' >>/etc/postgresql/15/main/pg_hba.conf && systemctl restart postgresql@15-main")
	h2.run(`cd /var/lib/postgresql/15 && systemctl stop postgresql@15-main && rm -r main &&
		sudo -u postgres pg_basebackup -h 10.77.0.13 -U old -c fast -R -D main && touch main/adopted && systemctl start postgresql@15-main`)

	if err := s.lab.Host("h1").Cut(); err != nil {
		t.Fatal(err)
	}
	s.all(func(_ string, m *machine) { m.wantRefusal(form+" --wait 1s", "no response from") })
	if err := s.lab.Host("h1").Heal(); err != nil {
		t.Fatal(err)
	}
	s.all(func(_ string, m *machine) { m.wantRefusal(form+" --vip 10.78.0.100/24", "virtual IP 10.78.0.100/24") })
	s.all(func(_ string, m *machine) { m.wantEffect(form, changed) })
	h2.run("pgproxy status --wait 50s | grep '^primary h3 ' && test -e /var/lib/postgresql/15/main/adopted")

	rotation := readProcedure(t, "security.md", "Rotating the cluster secret")
	h3.follow("", rotation.step(1))
	rotated := h3.run("cat /etc/pgproxy/secret.new")
	s.all(func(_ string, m *machine) {
		m.runWithInput(rotated, "install -o postgres -g postgres -m 600 /dev/stdin /etc/pgproxy/secret.new")
	})
	for step := 2; step <= 4; step++ {
		commands := rotation.step(step)
		s.all(func(_ string, m *machine) { m.follow("", commands) })
	}
	h1 := s.reinstall("h1", "h1")
	h1.wantRefusal(form, "has another secret")
	h1.runWithInput(rotated, "install -m 600 /dev/stdin form.secret")
	h1.wantEffect(form, changed)
	h2.run("pgproxy status --wait 50s")
	s.survivesFailover(s.lab, "h3", "h2")
}
