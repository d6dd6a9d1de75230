package packages

import (
	"os"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestFromPacemaker migrates a real Pacemaker cluster with the pgsql resource agent to pgproxy, using the
// exact commands in docs/migrate-pacemaker.md. A client writes through the virtual IP meanwhile. The test
// then kills the primary and checks that pgproxy fails over.
func TestFromPacemaker(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	deb, _ := newDeb(t)
	steps := readSteps(t, "migrate-pacemaker.md", "Ten steps")
	lab := network(t)
	client, err := lab.Add("client", "10.77.0.50/24")
	if err != nil {
		t.Fatal(err)
	}
	c := bootThree(t, lab, withPacemaker)
	h1 := c.hosts["h1"]
	c.pacemaker()

	c.all(func(_ string, m *machine) {
		m.put(deb)
		m.follow("", steps[0].block("sudo apt-get install"))
		m.runWithInput(steps[1].block("host "), "cat >>/etc/postgresql/15/main/pg_hba.conf")
		m.follow("", steps[1].block("sudo -u postgres psql"))
	})
	h1.roles(steps[2])
	c.secrets(steps[3])
	c.all(func(name string, m *machine) {
		m.configure(steps[4], name)
		start, status, _ := strings.Cut(steps[5].block("sudo -u postgres pgproxy check"), "sudo pgproxy status")
		if got := m.run("set -e\n" + start); strings.Contains(got, "cannot check") {
			t.Errorf("check has skipped a part on %s, want all of it:\n%s", name, got)
		}
		m.wait("the cluster has formed", "", "sudo pgproxy status"+status)
	})
	h1.awaitHealthy("h1")
	if got := h1.run(steps[6].block("sudo -u postgres psql")); !strings.Contains(got, "(0 rows)") {
		t.Errorf("before there is any, these clients use the old port:\n%s", got)
	}

	w := startWriter(t, client)
	h1.follow("", steps[7].block("sudo crm_attribute"))
	c.all(func(_ string, m *machine) { m.follow("", steps[7].block("sudo systemctl disable")) })
	c.all(func(_ string, m *machine) { m.follow("", steps[8].block("sudo systemctl stop")) })
	h1.awaitHealthy("h1")
	h1.wait("it has the address for replication", "", "ip address show eth0 | grep 10.77.0.102")
	c.all(func(_ string, m *machine) { m.follow("", steps[9].block("sudo sed")) })
	h1.awaitHealthy("h1")
	t.Logf("nobody could write for %v while pgproxy took over", w.stop())

	w = startWriter(t, client)
	h1.run("kill -9 $(head -n 1 /var/lib/postgresql/15/main/postmaster.pid)")
	h1.awaitHealthy("h[23]")
	t.Logf("and for %v while it replaced the primary", w.stop())
}

// pacemaker sets up the Pacemaker cluster, and waits until h1 is the primary and has a synchronous standby.
func (c cluster) pacemaker() {
	c.t.Helper()
	script, err := os.ReadFile("testdata/pacemaker.sh")
	if err != nil {
		c.t.Fatal(err)
	}
	resources, err := os.ReadFile("testdata/pacemaker.xml")
	if err != nil {
		c.t.Fatal(err)
	}
	h1 := c.hosts["h1"]
	c.all(func(_ string, m *machine) { m.runWithInput(string(script), "sh -s host") })
	h1.runWithInput(string(script), "sh -s primary")
	c.all(func(_ string, m *machine) {
		if m != h1 {
			m.runWithInput(string(script), "sh -s standby")
		}
	})
	h1.run("systemctl stop postgresql@15-main")
	c.all(func(_ string, m *machine) { m.run("systemctl restart corosync pacemaker") })
	h1.awaitPacemaker("with quorum")
	h1.awaitPacemaker(`Online: \[ h1 h2 h3 \]`)
	h1.runWithInput(string(resources), "cibadmin --modify --allow-create --scope configuration --xml-pipe")
	h1.awaitPacemaker(`Unpromoted: \[ h1 h2 h3 \]`)
	h1.awaitPacemaker(`Promoted: \[ h1 \]`)
	h1.awaitPacemaker("vip-master.*Started h1")
	h1.awaitPacemaker("HS:sync")
}

// awaitPacemaker waits until the output of crm_mon matches the pattern line.
func (m *machine) awaitPacemaker(line string) {
	m.t.Helper()
	m.wait("Pacemaker shows "+line, "", "s=$(crm_mon -1A) && echo \"$s\" | grep '"+line+"' || { echo \"$s\"; false; }")
}
