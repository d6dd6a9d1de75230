package packages

import (
	"bufio"
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

const (
	asPostgres    = "cd /; sudo -u postgres psql -qAt -v ON_ERROR_STOP=1 "
	dataDirectory = "/var/lib/postgresql/15/main"
)

// bootWithPackage boots a host and installs pgproxy on it.
func bootWithPackage(t *testing.T, lab *netlab.Lab, name string) *machine {
	t.Helper()
	deb, _ := newDeb(t)
	m := boot(t, lab, name, debian)
	m.put(deb)
	m.run("dpkg -i " + downloaded)
	return m
}

// invitation returns the command with which a host joins the cluster of m.
func (m *machine) invitation() string {
	m.t.Helper()
	return regexp.MustCompile(`pgproxy join \S+ --token \w+`).FindString(m.run("pgproxy token")) + " --yes"
}

// refuses runs a command that must fail with the given text.
func (m *machine) refuses(line, want string) {
	m.t.Helper()
	if out, err := m.try("", line); err == nil || !strings.Contains(out, want) {
		m.t.Fatalf("%s\n%s%v\nwant an error with %q", line, out, err, want)
	}
}

// killAtEachStep runs a command repeatedly. It kills the command whenever that begins a step at which it has not
// been killed yet, and returns when a run ends by itself.
func (m *machine) killAtEachStep(line string, atLeast int) {
	m.t.Helper()
	title := regexp.MustCompile(`^\[\d+/\d+\] (.*)`)
	killed := map[string]bool{}
	for again := true; again; {
		again = false
		ctx, cancel := context.WithTimeout(m.t.Context(), 2*patience)
		// The shell kills the command on request, because starting another process would take longer than a step.
		cmd := m.command(ctx, "exec 3<&0; "+line+" 2>&1 & pid=$!; (read word <&3 && kill -9 $pid) >/dev/null 2>&1 & wait $pid")
		in, inErr := cmd.StdinPipe()
		out, outErr := cmd.StdoutPipe()
		if err := cmd.Start(); err != nil || inErr != nil || outErr != nil {
			m.t.Fatal(err, inErr, outErr)
		}
		var said strings.Builder
		for lines := bufio.NewScanner(out); lines.Scan(); {
			said.WriteString(lines.Text() + "\n")
			if step := title.FindStringSubmatch(lines.Text()); step != nil && !killed[step[1]] && !again {
				killed[step[1]], again = true, true
				fmt.Fprintln(in, "kill")
			}
		}
		err := cmd.Wait()
		cancel()
		if err != nil && !again {
			log, _ := m.try("", "journalctl -n 30 --no-pager -u pgproxy")
			m.t.Fatalf("after %d kills: %s\n%s%v\n%s", len(killed), line, said.String(), err, log)
		}
	}
	if len(killed) < atLeast {
		m.t.Errorf("%s was killed at only %d steps: %v", line, len(killed), killed)
	}
}

// TestJoinAndLeave builds a cluster with pgproxy join, replaces a host, and takes the cluster apart with pgproxy
// leave. Both commands are killed at every step.
func TestJoinAndLeave(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	began := time.Now()
	phase := func(name string) { t.Logf("%3.0fs %s", time.Since(began).Seconds(), name) }
	lab := network(t)
	h1, h2, h3 := bootWithPackage(t, lab, "h1"), bootWithPackage(t, lab, "h2"), bootWithPackage(t, lab, "h3")
	h1.server()
	h1.run("echo \"work_mem = 7MB\" >/etc/postgresql/15/main/conf.d/ours.conf; pgproxy init --yes --vip 10.77.0.100/24")
	h1.run(asPostgres + `-c "ALTER SYSTEM SET listen_addresses = 'localhost, 10.77.0.11'" -c "ALTER SYSTEM SET temp_buffers = '9MB'"`)
	h1.refuses("pgproxy leave --yes", "last host")
	h1.refuses("pgproxy leave --yes --local", "active member")

	h1.run("pgproxy config set postgresql.maintenance_work_mem=33MB postgresql.shared_preload_libraries=pg_stat_statements,auto_explain " +
		"'routes=[{database: alias, dbname: app}]' && pgproxy restart --pending --yes")

	phase("refusals")
	join := h1.invitation()
	h2.run(asPostgres + "-c 'CREATE ROLE precious'")
	h2.refuses(join, "the role precious")
	h2.run("systemctl stop postgresql@15-main")
	h2.refuses(join, "the role precious")
	h2.run("systemctl start postgresql@15-main; " + asPostgres + "-c 'DROP ROLE precious'")
	h2.refuses(join+" --name h1", "already has this name")
	h1.run("sed -i '1i host all all 10.77.0.12/32 reject' /etc/postgresql/15/main/pg_hba.conf; " + asPostgres + "-c 'SELECT pg_reload_conf()'")
	h2.refuses(join, "host replication repl 10.77.0.12/32")
	h1.run("sed -i 1d /etc/postgresql/15/main/pg_hba.conf; " + asPostgres + "-c 'SELECT pg_reload_conf()'")
	const library = "/usr/lib/postgresql/15/lib/citext.so"
	h1.run(locally("app", "CREATE EXTENSION citext"))
	h2.run("mv " + library + " .")
	h2.refuses(join, "this host lacks: citext (citext.so)")
	h2.run("mv citext.so " + library)
	t.Log(h2.run(join + ` --dry-run --name other && test -z "$(ls -A /etc/pgproxy)"`))

	phase("a standby joins")
	h2.killAtEachStep(join, 9)
	t.Log(h2.run("cat /etc/pgproxy/pgproxy.yaml; test -f " + dataDirectory + ".before-join/PG_VERSION"))
	const settings = `-c "SELECT pg_is_in_recovery(), current_setting('work_mem'), current_setting('temp_buffers'), current_setting('listen_addresses')"`
	if got := h2.run(asPostgres + settings); got != "t|7MB|9MB|localhost,10.77.0.12\n" {
		t.Errorf("the standby has the settings %q", got)
	}
	h2.awaitOutput(locally("postgres", "SELECT current_setting('maintenance_work_mem'), current_setting('shared_preload_libraries')"), `^33MB\|pg_stat_statements, auto_explain$`)
	h2.awaitOutput("PGPASSWORD="+password+" psql -qAt 'host=10.77.0.12 port=9999 user=app dbname=alias' -c 'SELECT current_database()'", "^app$")
	h2.run("pgproxy config unset postgresql.maintenance_work_mem")
	h2.awaitOutput(locally("postgres", "SHOW maintenance_work_mem"), "^64MB$")
	h3.refuses(join, "already been used")

	phase("a witness joins and leaves")
	h3.run("systemctl stop postgresql@15-main; mv /usr/lib/postgresql /usr/lib/away; cp -a /etc/passwd /etc/group /etc/shadow /etc/gshadow .; userdel -f postgres")
	h3.killAtEachStep(h2.invitation()+" --witness", 5)
	h1.awaitHealthyOf(2)
	h1.awaitOutput("pgproxy watchdog", "h3")
	h3.run("pgproxy leave --yes; mv /usr/lib/away /usr/lib/postgresql; cp -a passwd group shadow gshadow /etc")

	phase("the former witness joins with a server")
	h3.run(h1.invitation() + " --failover-priority 0")
	h1.awaitHealthy("h1")

	phase("a lost host is replaced")
	h3.run("systemctl kill -s KILL pgproxy; systemctl stop pgproxy")
	h1.wait("h3 is lost", "", "pgproxy watchdog | grep 'h3.*lost'")
	h2.refuses("pgproxy leave --yes", "no majority")
	h4 := bootWithPackage(t, lab, "h4")
	h4.run(h1.invitation() + " --name h3")
	h3.run("pgproxy leave --yes --local")
	h1.awaitHealthy("h1")

	phase("the primary's host leaves")
	h4.run("pgproxy vip move 10.77.0.100/24 h3")
	h4.run("echo '*:*:*:*:" + password + "' >.pgpass; chmod 600 .pgpass")
	const psql = "psql -qAt 'host=10.77.0.100 port=9999 user=app dbname=app connect_timeout=3' "
	h4.wait("the address has moved", "", "grep 10.77.0.100 /proc/net/fib_trie && "+psql+"-c 'CREATE TABLE t (n int)'")
	writing := h4.command(t.Context(), `until test -e done; do echo 'INSERT INTO t VALUES (1);'; sleep 0.05; done | `+psql+"-v ON_ERROR_STOP=1")
	written := make(chan error, 1)
	go func() {
		out, err := writing.CombinedOutput()
		if err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		written <- err
	}()
	h1.killAtEachStep("pgproxy leave --yes", 9)
	h4.run("touch done")
	if err := <-written; err != nil {
		t.Errorf("a client of another host saw an error: %v", err)
	}
	h1.run("test -f " + dataDirectory + ".left/standby.signal && ! systemctl is-enabled pgproxy && ! test -e /etc/pgproxy/secret")
	for _, m := range []*machine{h2, h4} {
		if got := m.run(asPostgres + `-c "SELECT slot_name FROM pg_replication_slots WHERE slot_name = 'pgproxy_h1'"`); got != "" {
			t.Errorf("the slot %s remains", got)
		}
	}
	h2.wait("h1 is gone", "", "s=$(pgproxy nodes && pgproxy watchdog) && ! echo \"$s\" | grep '^h1'")

	phase("it joins again")
	h1.run(h2.invitation())
	h1.awaitHealthy("h[23]")
	phase("done")
}
