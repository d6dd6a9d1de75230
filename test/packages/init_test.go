package packages

import (
	"bufio"
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	docs "github.com/pgproxy/pgproxy/test/document"
)

// threeCommands returns the commands of the README's section Install.
func threeCommands(t *testing.T) (install, initialize, join string) {
	t.Helper()
	found := regexp.MustCompile(`(?m)^    (.+)$`).FindAllStringSubmatch(section(t, "../README.md", "Install"), -1)
	if len(found) != 3 {
		t.Fatalf("the README's section Install has %d commands, want 3", len(found))
	}
	return found[0][1], found[1][1], found[2][1]
}

// printedJoins returns the join commands in the output of pgproxy init or token. They must have the README's form.
func printedJoins(t *testing.T, output string, want int) []string {
	t.Helper()
	_, _, join := threeCommands(t)
	form := strings.Replace(regexp.QuoteMeta(strings.TrimPrefix(join, "sudo ")), "TOKEN", `\w+`, 1)
	found := regexp.MustCompile(form).FindAllString(output, -1)
	if len(found) != want {
		t.Fatalf("want %d commands like %q in:\n%s", want, join, output)
	}
	return found
}

// TestThreeCommands builds a cluster with the README's commands and kills its primary. A fourth host then joins
// and another leaves, while a client writes.
func TestThreeCommands(t *testing.T) {
	t.Parallel()
	deb, _ := newDeb(t)
	install, initialize, _ := threeCommands(t)
	lab := network(t)
	client, err := lab.Add("client", "10.77.0.50/24")
	if err != nil {
		t.Fatal(err)
	}
	c := bootThree(t, lab, debian)
	h1 := c.hosts["h1"]
	h1.server()

	h1.restartOnFailure()

	start := time.Now()
	c.all(func(_ string, m *machine) { m.put(deb); m.run(install) })
	h1.refusesNextToPatroni(initialize + " --yes")
	h1.run("systemctl disable patroni@15-main")
	printed := h1.run(initialize + " --yes")
	joins := printedJoins(t, printed, 2)
	c.hosts["h2"].refusesNextToPatroni("sudo " + joins[0] + " --yes")
	printed += c.hosts["h2"].run("sudo " + joins[0] + " --yes --ignore-managers")
	for _, sample := range docs.Samples(section(t, "installation.md", "Three hosts", "```text")) {
		if !docs.Shows(printed, sample) {
			t.Errorf("init and join print\n%s\nwant the manual's sample\n%s", printed, sample)
		}
	}
	c.hosts["h3"].run("sudo " + joins[1] + " --yes")
	h1.awaitHealthy("h1")
	t.Logf("the three hosts were set up in %v", time.Since(start).Round(time.Second))
	if out := h1.run("cd /; sudo -u postgres pgproxy check --servers"); strings.Contains(out, "warning") {
		t.Errorf("the new cluster has warnings:\n%s", out)
	}
	for name, m := range c.hosts {
		if got := m.sql("postgres", "SHOW hot_standby_feedback"); got != "on\n" {
			t.Errorf("hot_standby_feedback on %s is %q, want on", name, got)
		}
	}
	if out := h1.run(initialize + " --yes"); !strings.Contains(out, "Its members are h1, h2, h3.") || strings.Contains(out, "--token") {
		t.Errorf("a second init prints\n%s\nwant the members and no token", out)
	}
	h1.updateNoRestart()
	c.losePrimary()

	h4 := boot(t, lab, "h4", debian)
	h4.put(deb)
	h4.run(install)
	h4.runWithInput(h1.run("sudo pgproxy ca"), "cat >ca.crt")
	h4.awaitVerified("host=10.77.0.100")
	w := startWriter(t, client)
	h4.run("umask 077; sudo " + printedJoins(t, h1.run("sudo pgproxy token"), 1)[0] + " --yes")
	h4.run("sudo -u postgres cat /etc/systemd/system/" + serverUnit + ".d/zz-pgproxy.conf")
	h4.run(`perl -e 'do "/etc/needrestart/conf.d/pgproxy.conf"; exit !grep { "pgproxy.service" =~ $_ } keys %{$nrconf{override_rc}}'`)
	// In a pipe, pgproxy nodes prints notes to standard error, for example while the servers load the new HBA lines.
	nodes := h4.run("sudo pgproxy nodes 2>notes")
	t.Logf("the notes after the join: %s", h4.run("cat notes"))
	standbys := regexp.MustCompile(`(?m)^(h\d) +\S+ +up +standby `).FindAllStringSubmatch(nodes, -1)
	if len(standbys) != 3 || standbys[0][1] != "h1" || standbys[2][1] != "h4" {
		t.Fatalf("right after the join, h4 lists\n%swant the standbys h1, h2 or h3, and h4", nodes)
	}
	w.AwaitWrite(time.Now())
	// A client's connection ends with the host that holds the virtual IP, so another host leaves.
	leaving := "h1"
	if h1.hasVirtualIP() {
		leaving = standbys[1][1]
	}
	c.hosts[leaving].run("sudo pgproxy leave --yes")
	if left := c.hosts[leaving].run("find /etc/systemd/system -name '*pgproxy.conf'"); left != "" {
		t.Errorf("after leave these drop-ins exist: %q, want none", left)
	}
	h4.awaitHealthy("h[23]")
	t.Logf("the longest gap between two writes was %v", w.stop())
	if len(w.failures()) > 0 {
		t.Errorf("the client got errors while h4 joined and %s left: %v", leaving, w.failures())
	}
}

// sql runs a script as the superuser on the machine's own server.
func (m *machine) sql(database, script string) string {
	m.t.Helper()
	return m.runWithInput(script, "cd /; sudo -u postgres psql -XqAt -v ON_ERROR_STOP=1 "+database)
}

// killAtStep runs a command until it prints the line of a step, and kills it after a delay. It returns false if
// the command ended without such a step.
func (m *machine) killAtStep(line, title string, delay time.Duration) bool {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), patience)
	defer cancel()
	// The shell waits for its input to end, so that no new process has to start before the kill.
	cmd := m.command(ctx, line+" 2>&1 & exec >/dev/null; read never; kill -9 $!; wait")
	input, err := cmd.StdinPipe()
	if err != nil {
		m.t.Fatal(err)
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		m.t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
	seen, last := false, false
	for lines := bufio.NewScanner(output); !seen && !last && lines.Scan(); {
		text := lines.Text()
		seen = strings.HasPrefix(text, "[") && strings.HasSuffix(text, "] "+title)
		last = strings.HasPrefix(text, "The cluster is running") || strings.HasPrefix(text, "pgproxy: ")
	}
	time.Sleep(delay) // The delay chooses the moment of the fault.
	input.Close()
	if err := cmd.Wait(); err != nil {
		m.t.Fatal(err)
	}
	return seen
}

// TestInitKilled kills pgproxy init at the start of each step and within it, each time on a new host with data.
// The same command must then finish the set-up.
func TestInitKilled(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	deb, _ := newDeb(t)
	install, initialize, _ := threeCommands(t)
	initialize = strings.TrimPrefix(initialize, "sudo ") + " --synchronous"
	prepare := func(t *testing.T) *machine {
		m := boot(t, network(t), "h1", debian)
		m.put(deb)
		m.run(install)
		m.server()
		m.sql("app", "CREATE TABLE kept AS SELECT 42 AS n; GRANT SELECT ON kept TO app")
		return m
	}
	var titles []string
	t.Run("plan", func(t *testing.T) {
		for _, m := range regexp.MustCompile(`(?m)^ +\d+\. (.+)$`).FindAllStringSubmatch(prepare(t).run(initialize+" --dry-run"), -1) {
			titles = append(titles, m[1])
		}
	})
	if len(titles) < 8 {
		t.Fatalf("the plan has only the steps %q", titles)
	}
	for i, title := range titles {
		for _, delay := range []time.Duration{0, 60 * time.Millisecond} {
			t.Run(fmt.Sprintf("step %d after %v", i+1, delay), func(t *testing.T) {
				m := prepare(t)
				if !m.killAtStep(initialize+" --yes", title, delay) {
					t.Fatalf("init did not reach the step %q", title)
				}
				printedJoins(t, m.run(initialize+" --yes"), 2)
				const psql = "psql -qAt 'host=10.77.0.100 port=9999 user=app dbname=app connect_timeout=3'"
				if got := m.wait("a client writes", "CREATE TEMP TABLE t AS TABLE kept; TABLE t", psql); got != "42\n" {
					t.Errorf("the table has %q", got)
				}
				if got := m.run("grep -c ' # member$' /etc/postgresql/15/main/pg_hba.conf; grep -x manual /etc/postgresql/15/main/start.conf"); got != "1\nmanual\n" {
					t.Errorf("the number of lines for members and the start mode are %q", got)
				}
				if got := m.sql("postgres", "SHOW max_connections"); got != "122\n" {
					t.Errorf("max_connections is %q, want 122", got)
				}
				m.run(`PGPASSWORD=$(cat /etc/pgproxy/repl.password) psql 'host=10.77.0.11 user=repl replication=true' -c IDENTIFY_SYSTEM`)
			})
		}
	}
}

// TestInitOnUsedServer checks the refusals of pgproxy init, and what it preserves on a server that is in use.
func TestInitOnUsedServer(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	deb, _ := newDeb(t)
	m := boot(t, network(t), "h1", debian)
	m.put(deb)
	m.run("apt-get install -y " + downloaded)
	m.server()
	m.sql("postgres", `CREATE ROLE repl LOGIN PASSWORD 'old'; CREATE DATABASE "it's host=odd"; ALTER DATABASE app SET default_transaction_read_only = on;
		ALTER SYSTEM SET wal_level = logical; ALTER SYSTEM SET max_wal_senders = 30; ALTER SYSTEM SET wal_log_hints = on;
		ALTER SYSTEM SET listen_addresses = '*'; ALTER SYSTEM SET log_statement = 'all'; ALTER SYSTEM SET hot_standby_feedback = off`)
	m.run("printf 'host app app 10.77.0.11/32 scram-sha-256\\nhost all all all reject\\n' >>/etc/postgresql/15/main/pg_hba.conf; systemctl restart postgresql@15-main")
	const (
		kept       = "SELECT pg_postmaster_start_time(), current_setting('wal_level'), current_setting('max_wal_senders'), current_setting('hot_standby_feedback'), rolpassword FROM pg_authid WHERE rolname = 'repl'"
		initialize = "pgproxy init --replication-user standbys "
		standby    = "/var/lib/postgresql/15/main/standby.signal"
	)
	server, files := m.sql("postgres", kept), m.files("/etc/postgresql /etc/pgproxy")
	refused := func(line, want string) {
		t.Helper()
		if out, err := m.try("", line); err == nil || !strings.Contains(out, want) {
			t.Errorf("%s: %v, want an error with %q:\n%s", line, err, want, out)
		}
	}
	refused("pgproxy init --yes", "the role repl already exists")
	refused(initialize, "add --yes")
	refused(initialize+"--yes --name primary", "check --name")
	refused("sudo -u postgres "+initialize+"--yes", "must run as root")
	refused("flock /run/pgproxy-setup.lock "+initialize+"--yes", "another pgproxy init")
	refused("touch "+standby+"; trap 'rm "+standby+"' EXIT; "+initialize+"--yes", "is a standby")
	refused("touch /etc/pgproxy/pgproxy.yaml; trap 'rm /etc/pgproxy/pgproxy.yaml' EXIT; "+initialize+"--yes", "already set up")
	refused("mkdir -p /var/lib/pgproxy/raft; trap 'rm -r /var/lib/pgproxy' EXIT; "+initialize+"--yes", "belongs to a cluster")
	refused("pg_createcluster 15 second >/dev/null; trap 'pg_dropcluster 15 second' EXIT; "+initialize+"--yes", "--data-directory /var/lib/postgresql/15/second")
	t.Log(m.run(initialize + "--dry-run"))
	if now := m.files("/etc/postgresql /etc/pgproxy"); now != files {
		t.Errorf("the refusals and the dry run have changed the files from\n%s\nto\n%s", files, now)
	}

	printedJoins(t, m.run(initialize+"--yes"), 2)
	if now := m.sql("postgres", kept); now != server {
		t.Errorf("the server's start time, settings and old role were %q, and are %q", server, now)
	}
	m.wait("a client logs in", "SELECT 1", "psql -h 10.77.0.11 -p 9999 -U app app")
	for database, want := range map[string]string{"app": "2\n", "template1": "0\n", `"dbname='it\\'s host=odd'"`: "2\n"} {
		if got := m.sql(database, "SELECT count(*) FROM pg_event_trigger"); got != want {
			t.Errorf("%s has %q event triggers, want %q", database, got, want)
		}
	}
	if out, _ := m.try("", "cd /etc/pgproxy; grep -r -F -f monitor.password -f repl.password -e 'SCRAM-SHA-256$' /var/log/postgresql"); out != "" {
		t.Errorf("the server log has a password: %s", out)
	}
	files = m.files("/etc/postgresql /etc/pgproxy")
	printedJoins(t, m.run(initialize+"--yes"), 2)
	refused(initialize+"--yes --vip 10.77.0.100", "with other options")
	refused(initialize+"--yes --allow 10.78.0.0/24", "without the network")
	if now := m.files("/etc/postgresql /etc/pgproxy"); now != files {
		t.Errorf("a repeated init has changed the files from\n%s\nto\n%s", files, now)
	}
}

// TestInitInOtherPlace sets up a stopped server that no package has made, and whose settings are too low.
func TestInitInOtherPlace(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	deb, _ := newDeb(t)
	m := boot(t, network(t), "h1", debian)
	m.put(deb)
	m.run("apt-get install -y " + downloaded + ` && install -d -o postgres '/srv/my db' && cd / &&
		sudo -u postgres /usr/lib/postgresql/15/bin/initdb -N -k -A peer --auth-host=md5 '/srv/my db' &&
		printf 'port = 5440\nwal_level = minimal\nmax_wal_senders = 0\n' >>'/srv/my db/postgresql.conf'`)
	other := m.run(postmaster)
	printedJoins(t, m.run("pgproxy init --yes --data-directory '/srv/my db'"), 2)
	if got := m.sql("-p 5440", "SHOW wal_level; SHOW max_wal_senders; SHOW wal_log_hints"); got != "replica\n10\noff\n" {
		t.Errorf("the settings are %q", got)
	}
	if got := m.sql("-p 5440", "SHOW max_connections"); got != "119\n" {
		t.Errorf("max_connections is %q, want 119", got)
	}
	if out := m.run("pgproxy nodes"); !strings.Contains(out, "10.77.0.11:5440") || m.run(postmaster) != other {
		t.Errorf("Debian's own server was restarted, or is the backend:\n%s", out)
	}
}
