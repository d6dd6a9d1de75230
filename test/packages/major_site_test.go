package packages

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/clusterstatus"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// otherVersions is the directory that scripts/upgrade-versions.sh fills. Every machine has it at its real path.
const otherVersions = source + "/bin/upgrade"

// startingRelease names the minor release that a cluster begins with, if that is not the newest. scripts/upgrade-versions.sh has the reason.
var startingRelease = map[int]string{17: "17.10"}

// upgradePatience is the timeout for pgproxy upgrade, which rehearses, runs pg_upgrade and rebuilds the standbys.
const upgradePatience = 6 * time.Minute

// A majorSite is a cluster from pgproxy init and join, for a major upgrade. h3 has a standby or is a witness.
type majorSite struct {
	cluster
	nets    map[string]*netlab.Host
	client  *netlab.Host
	servers []string
	version int // the version that the servers should have
}

// eachShape runs a test with three servers, and with two servers and a witness.
func eachShape(t *testing.T, test func(t *testing.T, witness bool)) {
	pgtest.Long(t)
	t.Parallel()
	t.Run("three hosts", func(t *testing.T) {
		t.Parallel()
		test(t, false)
	})
	t.Run("witness", func(t *testing.T) {
		t.Parallel()
		test(t, true)
	})
}

// newMajorSite sets up a cluster with the given version. before runs on h1 ahead of pgproxy init, which gets the
// further keys in config.
func newMajorSite(t *testing.T, version int, witness bool, config string, before func(h1 *machine)) *majorSite {
	t.Helper()
	s := bootMajorSite(t, version, witness)
	h1 := s.hosts["h1"]
	h1.server()
	h1.sql("app", "SET ROLE app; CREATE TABLE log (client text); CREATE INDEX ON log (client)")
	before(h1)
	s.found(config)
	return s
}

// bootMajorSite boots the hosts, and installs pgproxy and Debian's cluster of the given version.
func bootMajorSite(t *testing.T, version int, witness bool) *majorSite {
	t.Helper()
	if _, err := os.Stat(otherVersions + "/18/bin"); err != nil {
		t.Fatalf("no other versions of PostgreSQL (make major-deps unpacks them): %v", err)
	}
	deb, _ := newDeb(t)
	install, _, _ := threeCommands(t)
	lab := network(t)
	s := &majorSite{cluster: cluster{t, map[string]*machine{}}, nets: map[string]*netlab.Host{}, servers: []string{"h1", "h2", "h3"}, version: version}
	var err error
	if s.client, err = lab.Add("client", "10.77.0.50/24"); err != nil {
		t.Fatal(err)
	}
	for i, name := range s.servers {
		if s.nets[name], err = lab.Add(name, fmt.Sprintf("10.77.0.1%d/24", i+1)); err != nil {
			t.Fatal(err)
		}
		s.hosts[name] = bootOn(t, s.nets[name], name, debian)
	}
	s.all(func(name string, m *machine) {
		m.put(deb)
		m.run(install)
		if version != 15 || witness && name == "h3" {
			m.run("pg_dropcluster --stop 15 main")
		}
		if version != 15 && !(witness && name == "h3") {
			m.installRelease(version, cmp.Or(startingRelease[version], fmt.Sprint(version)))
		}
	})
	if witness {
		s.servers = s.servers[:2]
	}
	return s
}

// found runs pgproxy init on h1 with the further keys in config, and pgproxy join on the other hosts.
func (s *majorSite) found(config string) {
	s.t.Helper()
	s.hosts["h1"].runWithInput(config, "cat >keys.yaml")
	s.initAndJoin(founding{options: "--config keys.yaml", withWitness: len(s.servers) == 2})
	s.awaitHealthy()
}

// installVersion does what the package of a version does: it provides the programs, and starts a new cluster.
func (m *machine) installVersion(version int) {
	m.t.Helper()
	m.installRelease(version, fmt.Sprint(version))
}

func (m *machine) installRelease(version int, release string) {
	m.t.Helper()
	m.follow("", fmt.Sprintf(`from=%[1]s/%[3]s
		ln -s $from/usr/lib/postgresql/%[2]d /usr/lib/postgresql/; ln -s $from/usr/share/postgresql/%[2]d /usr/share/postgresql/
		pg_createcluster %[2]d main --start`, realOtherVersions(), version, release))
}

// realOtherVersions returns the path that the programs in otherVersions have compiled in, or "" if there are none.
func realOtherVersions() string {
	path, err := filepath.Abs(otherVersions)
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil {
		return ""
	}
	return path
}

// onServers calls do for each host that has a server.
func (s *majorSite) onServers(do func(m *machine)) {
	s.all(func(name string, m *machine) {
		if len(s.servers) == 3 || name != "h3" {
			do(m)
		}
	})
}

// prepare runs pgproxy upgrade prepare on each host that has a server.
func (s *majorSite) prepare(version int, options string) {
	s.onServers(func(m *machine) { m.run(fmt.Sprintf("pgproxy upgrade prepare %d --yes %s", version, options)) })
}

func (s *majorSite) status() (status clusterstatus.Status) {
	s.t.Helper()
	s.hosts["h3"].awaitStatus("h3 has a majority", func(got clusterstatus.Status) error {
		status = got
		return await.Equal(got.CutOff == nil, true)
	})
	return status
}

func (s *majorSite) primary() string {
	s.t.Helper()
	for _, n := range s.status().Nodes {
		if n.Role == "primary" {
			return n.Name
		}
	}
	s.t.Fatal("there is no primary")
	return ""
}

// awaitStreaming waits until no operation is in progress, and all servers have s.version and all standbys stream.
// Synchronous replication must be in effect again.
func (s *majorSite) awaitStreaming() {
	s.t.Helper()
	s.hosts["h3"].wait("all standbys stream", "", fmt.Sprintf(`s=$(pgproxy status); echo "$s"
		[ "$(echo "$s" | grep -c ' up  *standby .*streaming')" = %d ] && ! echo $s | grep -E 'in progress|not in effect|may be on no standby'`, len(s.servers)-1))
	s.onServers(func(m *machine) {
		if got := m.psql("SELECT current_setting('server_version_num')::int / 10000"); got != fmt.Sprintln(s.version) {
			s.t.Errorf("a server has version %s, want %d", got, s.version)
		}
	})
}

// awaitHealthy also waits until the cluster is healthy.
func (s *majorSite) awaitHealthy() {
	s.t.Helper()
	s.awaitStreaming()
	s.hosts["h3"].awaitHealthyOf(len(s.servers))
}

// upgrade runs pgproxy upgrade on a host, and calls each with every line of its output, which it also returns. The command is
// killed if each returns false.
func (s *majorSite) upgrade(host, arguments string, each func(line string) bool) (string, error) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), upgradePatience)
	defer cancel()
	m := s.hosts[host]
	cmd := m.command(ctx, "echo $$ >command.pid; exec pgproxy upgrade --yes "+arguments+" 2>&1")
	pipe, err := cmd.StdoutPipe()
	if err = errors.Join(err, cmd.Start()); err != nil {
		s.t.Fatal(err)
	}
	var out strings.Builder
	for lines := bufio.NewScanner(io.TeeReader(pipe, &out)); lines.Scan(); {
		if each != nil && !each(lines.Text()) {
			m.run("kill -9 $(cat command.pid)")
		}
	}
	err = cmd.Wait()
	return out.String(), err
}

// succeed upgrades the cluster, and checks what the command and pgproxy history say. It returns the command's output.
func (s *majorSite) succeed(version int, options string) string {
	s.t.Helper()
	out, err := s.upgrade("h3", fmt.Sprint(version, " ", options), nil)
	if s.t.Logf("pgproxy upgrade:\n%s", out); err != nil {
		s.t.Fatalf("%v\n%s", err, s.hosts["h1"].run("journalctl -n 60 --no-pager -u pgproxy"))
	}
	s.contains("the output", out, "Writes wait about", "only one copy", "unlogged tables", "running pg_upgrade", fmt.Sprint("the cluster runs PostgreSQL ", version))
	s.contains("the history", s.hosts["h3"].run("pgproxy history"), "upgrade", fmt.Sprint("to PostgreSQL ", version))
	s.version = version
	s.awaitStreaming()
	return out
}

// refuse checks that the command is refused for the given reason, before the upgrade has begun.
func (s *majorSite) refuse(arguments string, reason ...string) {
	s.t.Helper()
	out, err := s.upgrade("h3", arguments, nil)
	if err == nil || strings.Contains(out, "upgrade begins") {
		s.t.Fatalf("pgproxy upgrade %s was not refused:\n%s", arguments, out)
	}
	s.contains("the refusal", out, append(reason, "nothing was changed")...)
}

func (s *majorSite) contains(what, text string, parts ...string) {
	s.t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			s.t.Errorf("%s lacks %q:\n%s", what, part, text)
		}
	}
}

// finish runs pgproxy upgrade finish, and checks that only the directories of s.version remain, and that the
// member needs no restart.
func (s *majorSite) finish() {
	s.t.Helper()
	s.onServers(func(m *machine) {
		// Each member observes the standbys by itself, and awaitStreaming asks only one.
		m.wait("a standby streams", "", "pgproxy status | grep ' up  *standby .*streaming'")
		m.run("pgproxy upgrade finish --yes")
		want := fmt.Sprintf("/etc/postgresql/%d/main\n/var/lib/postgresql/%[1]d/main\n", s.version)
		kept := fmt.Sprintf("/%d/main.pgproxy-archive", s.version) // A former primary may still be archiving its WAL.
		if got := m.run("ls -d /etc/postgresql/*/main* /var/lib/postgresql/*/main* | grep -v -e before-join -e " + kept); got != want {
			s.t.Errorf("after finish there are\n%swant\n%s", got, want)
		}
		if out := m.run("pgproxy reload; systemctl reload postgresql; grep _directory /etc/pgproxy/pgproxy.yaml"); strings.Contains(out, "restart") ||
			strings.Count(out, fmt.Sprintf("/%d/", s.version)) != 2 {
			s.t.Errorf("after finish, want the paths of version %d and no need for a restart:\n%s", s.version, out)
		}
	})
}

// checkAndFailOver runs pg_amcheck on every server, and then kills the primary.
func (s *majorSite) checkAndFailOver() {
	s.t.Helper()
	old := s.primary()
	s.hosts[old].sql("app", "CREATE EXTENSION amcheck")
	s.onServers(func(m *machine) {
		m.wait("pg_amcheck passes", "", fmt.Sprintf("cd /; sudo -u postgres /usr/lib/postgresql/%d/bin/pg_amcheck -p 5432 --heapallindexed app", s.version))
	})
	s.failOver(fmt.Sprintf("/var/lib/postgresql/%d/main", s.version))
}

// failOver kills the primary, which has the given data directory, and waits until it is a standby.
func (s *majorSite) failOver(data string) {
	s.t.Helper()
	old := s.primary()
	s.hosts[old].run("kill -9 $(head -n 1 " + data + "/postmaster.pid)")
	s.hosts["h3"].wait("another server is the primary", "", "pgproxy status | grep '^h.* up  *primary ' | grep -v "+old)
	s.awaitStreaming()
}

// startApplications starts pgbench, psycopg and JDBC, with lasting and with new connections. The returned function
// stops them, and checks that none has seen an error and that the lasting sessions know s.version.
func (s *majorSite) startApplications() (stop func()) {
	s.t.Helper()
	const dsn = "host=10.77.0.100 port=9999 user=app dbname=app password=" + password
	const write, read = "INSERT INTO log VALUES ('pgbench');\n", "SELECT count(*) FROM log WHERE client = 'JDBC';\n"
	program := realOtherVersions() + "/18/bin/pgbench"
	pgbench := func(script string, args ...string) []string {
		file := filepath.Join(s.t.TempDir(), "script.sql")
		if err := os.WriteFile(file, []byte(script), 0o600); err != nil {
			s.t.Fatal(err)
		}
		return append([]string{program, "-n", "-T", "3600", "-R", "5", "-f", file}, args...)
	}
	var stops []func()
	for _, args := range [][]string{
		{"/usr/bin/python3", "testdata/major/client.py", dsn},
		{"java", "-Xshare:auto", "-XX:TieredStopAtLevel=1", "-cp", "/usr/share/java/postgresql.jar", "testdata/major/Client.java", "jdbc:postgresql://10.77.0.100:9999/app?user=app&password=" + password},
		pgbench(write+read, "-M", "prepared", "-c", "2", dsn),
		pgbench(write+read, "--connect", dsn),
		pgbench(read, dsn), // Reads wait for the new primary too, so they need the longer limit of an upgrade.
	} {
		stops = append(stops, s.startApplication(s.client.Command(s.t.Context(), args[0], args[1:]...), args[0] == program))
	}
	return func() {
		for _, stop := range stops {
			stop()
		}
	}
}

func (s *majorSite) startApplication(cmd *exec.Cmd, isPgbench bool) (stop func()) {
	s.t.Helper()
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		s.t.Fatal(err)
	}
	lines := bufio.NewReader(stdout)
	if _, err := lines.ReadString('\n'); err != nil { // All print their first line after they have connected.
		s.t.Fatalf("%v: %v, %s", cmd.Args, cmd.Wait(), &stderr)
	}
	return func() {
		want := fmt.Sprintln("version", s.version)
		if isPgbench {
			_ = cmd.Process.Signal(syscall.SIGALRM) // This ends the time of -T. Wait reports an earlier exit.
			want = "number of failed transactions: 0 "
		}
		_, _ = io.WriteString(stdin, "\n")
		out, _ := io.ReadAll(lines)
		if err := cmd.Wait(); err != nil || !strings.Contains(string(out), want) {
			s.t.Errorf("%v: %v, want %q in:\n%s%s", cmd.Args, err, want, out, &stderr)
		}
	}
}
