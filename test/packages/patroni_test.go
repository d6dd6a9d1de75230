package packages

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

const patronictl = "patronictl -c /etc/patroni/15-main.yml "

// TestFromPatroniAndBack follows docs/migrate-patroni.md with a real Patroni, while a client writes. Between the
// migration and the return, pgproxy moves the primary to h3, which Patroni's store records neither as the leader
// nor as the synchronous standby.
func TestFromPatroniAndBack(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	deb, _ := newDeb(t)
	lab := network(t)
	client, err := lab.Add("client", "10.77.0.50/24")
	if err != nil {
		t.Fatal(err)
	}
	c := patroniCluster{bootThree(t, lab, withPatroni), &writer{client: client}}
	defer c.logFailure()
	c.bootstrap()
	c.setUpPgproxy(deb)
	c.w.bypass("h1")
	c.w.start(t)

	c.withoutRestart("the migration", c.migrate)
	h3 := c.hosts["h3"]
	h3.run("pgproxy config set postgresql.work_mem=64MB")
	h3.run("pgproxy promote h3")
	h3.awaitHealthy("h3")
	c.w.AwaitWrite(time.Now())

	c.withoutRestart("the return", func() { c.returnToPatroni("h3") })
	next := c.awaitManaged("h3")
	c.w.bypass(next)
	h3.run(patronictl + "switchover --force --candidate " + next)
	c.awaitManaged(next)
	t.Logf("the longest time without a write was %v", c.w.stop())
}

// A patroniCluster is three hosts with Patroni, and their client.
type patroniCluster struct {
	cluster
	w *writer
}

// steps returns the steps under a heading of the manual, and fails the test unless their number is want.
func (c patroniCluster) steps(page, heading string, want int) []step {
	c.t.Helper()
	all := boldSteps(c.t, section(c.t, page, heading))
	if len(all) != want {
		c.t.Fatalf("%q in docs/%s has %d steps, want %d", heading, page, len(all), want)
	}
	return all
}

// bootstrap starts Patroni with h1 as the leader and h2 as the synchronous standby.
func (c patroniCluster) bootstrap() {
	script, err := os.ReadFile("testdata/patroni.sh")
	if err != nil {
		c.t.Fatal(err)
	}
	c.all(func(_ string, m *machine) { m.runWithInput(string(script), "sh -s") })
	for _, member := range []struct{ name, role string }{{"h1", "Leader"}, {"h2", "Sync Standby"}, {"h3", "Replica"}} {
		c.hosts[member.name].run("systemctl enable --now patroni@15-main")
		c.awaitListed(member.name, member.role)
	}
}

// awaitListed waits until patronictl lists a member as running without lag, in a role that matches the pattern.
func (c patroniCluster) awaitListed(name, role string) {
	c.t.Helper()
	c.hosts[name].awaitOutput(patronictl+"list", `^\| `+name+` .*\| (`+role+`) +\| running +\| +[0-9]+ \| +0? \|`)
}

// setUpPgproxy follows the first step of the migration.
func (c patroniCluster) setUpPgproxy(deb []byte) {
	byHand := threeHosts(c.t)
	c.all(func(_ string, m *machine) {
		m.put(deb)
		m.follow("", byHand[1].block("sudo apt-get install"))
		m.runWithInput(byHand[3].block("host  replication"), "sed 's/^/  - /' >>/etc/patroni/15-main.yml && systemctl reload patroni@15-main")
		m.awaitOutput("cat /etc/postgresql/15/main/pg_hba.conf", "pgproxy")
	})
	c.hosts["h1"].roles(byHand[4])
	c.secrets(byHand[5])
	check := c.steps("migrate-patroni.md", "Migration steps", 4)[0].block("sudo -u postgres pgproxy check")
	c.all(func(name string, m *machine) {
		m.configure(byHand[6], name)
		m.run("echo 'failover: {synchronous: on}' >>/etc/pgproxy/pgproxy.yaml")
		m.follow("", check)
	})
}

// migrate follows the other steps of the migration, during which no write may fail.
func (c patroniCluster) migrate() {
	steps, h1 := c.steps("migrate-patroni.md", "Migration steps", 4), c.hosts["h1"]
	h1.follow("", steps[1].block("patronictl"))
	remote := regexp.MustCompile(`ssh root@\$host '(.*)'`).FindStringSubmatch(steps[2].block("for host"))
	if remote == nil {
		c.t.Fatal("step 3 of the migration has no command for ssh")
	}
	c.all(func(_ string, m *machine) { m.follow("", remote[1]) })
	h1.awaitHealthy("h1")
	c.w.AwaitWrite(time.Now())
	if failed := c.w.failures(); len(failed) > 0 {
		c.t.Errorf("writes have failed during the migration, want none: %v", failed)
	}
	c.w.redirect("10.77.0.100")
	h1.run("systemctl stop etcd")
}

// returnToPatroni follows the steps of the return, with the named host as the primary.
func (c patroniCluster) returnToPatroni(name string) {
	steps, primary := c.steps("migrate-patroni.md", "Returning to Patroni", 6), c.hosts[name]
	uninstall := c.steps("uninstall.md", "Uninstalling pgproxy", 7)
	c.hosts["h1"].run("systemctl start etcd")
	primary.run(strings.TrimSpace(steps[0].block("patronictl")) + " --force --pg work_mem=64MB")

	primary.run("pgproxy config set failover.synchronous=off")
	primary.awaitOutput(locally("postgres", "SHOW synchronous_standby_names"), "^$")
	c.w.bypass(name)
	c.all(func(_ string, m *machine) { m.follow("", uninstall[1].block("sudo systemctl disable")) })
	c.w.AwaitWrite(time.Now())

	primary.wait("Patroni lists no member", "", `list=$(`+patronictl+`list) && ! echo "$list" | grep '^| h'`)
	primary.follow("", steps[2].block("systemctl"))
	c.awaitListed(name, "Leader")
	c.all(func(standby string, m *machine) {
		if m != primary {
			m.follow("", steps[2].block("systemctl"))
			c.awaitListed(standby, "Replica|Sync Standby")
		}
	})
	c.all(func(_ string, m *machine) { m.follow("", steps[3].block("pgproxy")) })
	primary.follow("", steps[4].block("patronictl"))

	const psql = "pgproxy server psql -v ON_ERROR_STOP=1 -d "
	primary.runWithInput(uninstall[3].block("DROP EVENT"), psql+"app")
	primary.runWithInput(uninstall[3].block("DROP EVENT")+uninstall[3].block("DROP OWNED"), psql+"postgres")
	c.all(func(_ string, m *machine) {
		m.follow("y\n", uninstall[6].block("sudo apt-get purge"))
		m.run("! ls -d /var/lib/pgproxy") // The purge keeps it while a standby uses pgproxy's password file.
	})
}

// withoutRestart calls do, and fails the test if a server has restarted meanwhile.
func (c patroniCluster) withoutRestart(what string, do func()) {
	before := map[string]string{}
	for name, m := range c.hosts {
		before[name] = m.run(postmaster)
	}
	do()
	for name, m := range c.hosts {
		if got := m.run(postmaster); got != before[name] {
			c.t.Errorf("after %s, the postmaster of %s is %q, want %q", what, name, got, before[name])
		}
	}
}

// awaitManaged waits until Patroni's slots and settings are the only ones, both standbys stream from the leader, and
// Patroni and PostgreSQL agree on the synchronous standby. It returns the name of that standby.
func (c patroniCluster) awaitManaged(leader string) string {
	c.t.Helper()
	c.awaitListed(leader, "Leader")
	c.all(func(name string, m *machine) {
		if got := m.run("sed '/^#/d' /var/lib/postgresql/15/main/postgresql.auto.conf"); got != "" {
			c.t.Errorf("postgresql.auto.conf of %s has %q, want no entry", name, got)
		}
		m.awaitOutput(locally("postgres", "SHOW work_mem"), "^64MB$")
		slots := "^$"
		if name == leader {
			slots = "^h[123] true, h[123] true$"
		}
		m.awaitOutput(locally("postgres", "SELECT string_agg(slot_name || ' ' || active, ', ') FROM pg_replication_slots"), slots)
	})
	standby := strings.TrimSpace(c.hosts[leader].wait("a standby is synchronous", "",
		locally("postgres", "SELECT application_name FROM pg_stat_replication WHERE sync_state = 'sync'")+" | grep ."))
	c.awaitListed(standby, "Sync Standby")
	c.w.AwaitWrite(time.Now())
	return standby
}

// logFailure prints the state and the logs of each host if the test has failed.
func (c patroniCluster) logFailure() {
	if !c.t.Failed() {
		return
	}
	for name, m := range c.hosts {
		out, _ := m.try("", `pgproxy status; cat /var/lib/postgresql/15/main/postgresql.auto.conf /etc/postgresql/15/main/postgresql.conf
			journalctl -n 40 --no-pager -u pgproxy; tail -n 20 /var/log/postgresql/*.log
			journalctl --no-pager -u patroni@15-main | grep -v 'no action' | tail -n 60`) // Some of these may be missing.
		c.t.Logf("%s:\n%s", name, out)
	}
}
