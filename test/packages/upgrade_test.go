package packages

import (
	"bufio"
	"context"
	"io"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/build"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// oldDeb builds the package of a released commit, with that release's units and maintainer scripts.
func oldDeb(t *testing.T, commit string) []byte {
	t.Helper()
	dir := t.TempDir()
	unpack := exec.Command("sh", "-ec", `
git archive "$1" | tar -x -C "$2"
mkdir "$2/bin"
ln -s "$PWD/bin/tools" "$2/bin/tools"`, "sh", commit, dir)
	unpack.Dir = source
	if out, err := unpack.CombinedOutput(); err != nil {
		t.Fatalf("unpack %s: %v\n%s", commit, err, out)
	}
	o := build.Options{Static: true, Tree: dir, Flags: []string{"-trimpath", "-ldflags=-s -w -X main.version=0.9.0"}}
	for _, name := range []string{"pgproxy", "pgproxy-pcp"} {
		if _, err := build.Program(t.Context(), dir+"/bin", name, o); err != nil {
			t.Fatalf("%s: %v", commit, err)
		}
	}
	return makeDeb(t, "0.9.0", dir)
}

// TestUpgradeCluster upgrades three hosts one at a time, as docs/upgrades.md describes, while a client writes
// through the virtual IP. It checks that no row is lost, and that neither the upgrade nor the removal of the
// package restarts a server.
func TestUpgradeCluster(t *testing.T) {
	t.Parallel()
	lab := network(t)
	client, err := lab.Add("client", "10.77.0.50/24")
	if err != nil {
		t.Fatal(err)
	}
	var earlier []byte
	var packing sync.WaitGroup // Build the old package while the hosts boot.
	packing.Go(func() { earlier = oldDeb(t, installation.LastRelease) })
	defer packing.Wait()
	c := bootThree(t, lab, debian)
	if packing.Wait(); t.Failed() {
		return
	}
	c.tenSteps(earlier)
	h1 := c.hosts["h1"]

	w := startWriter(t, client)
	if !testing.Short() {
		c.upgradeAndGoBack(earlier)
	}
	for _, name := range c.holderLast("10.77.0.100") {
		c.hosts[name].upgrade()
		c.hosts[name].awaitHealthy("h1")
		w.AwaitWrite(time.Now())
	}
	h1.awaitOutput("pgproxy status", "would lose no commit")
	t.Logf("nobody could write for %v", w.stop())

	if !testing.Short() {
		c.losePrimary()
	}
	server := h1.run(postmaster)
	h1.run("sudo apt-get remove -y pgproxy")
	if now := h1.run(postmaster + "; cd /; sudo -u postgres psql -At -c 'SELECT 1'"); now != server+"1\n" {
		t.Errorf("without pgproxy the server of h1 was %s, is %s", server, now)
	}
}

// TestUpgradeAlone upgrades the single-host installation that the manual describes. A client and a scraper in another
// network keep their access until the operator narrows it.
func TestUpgradeAlone(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	lab := network(t)
	m := boot(t, lab, "h1", debian)
	far := addFarHost(t, lab, "far", "172.20.0.5/24")
	m.put(oldDeb(t, installation.LastRelease))
	m.server()
	m.installPooler()
	m.upgrade()
	expect := func(when string, want bool) {
		t.Helper()
		code, _ := getStatusPort(t, far, "/metrics")
		if got := (login{far, "app", "app", false, password}).admitted(t, "10.77.0.11:9999"); got != want || (code == 200) != want {
			t.Errorf("%s: the client is admitted: %v, and the scraper gets %d; want %v for both", when, got, code, want)
		}
	}
	expect("after the upgrade", true)
	const advice = "pgproxy config set .auth.networks=.NETWORK, ..... .metrics.networks=.NETWORK" // a pattern without quotes and brackets
	m.awaitOutput("pgproxy status", advice)
	m.awaitOutput("pgproxy check 2>&1", advice)
	m.run("echo 'pool: {size: 7}' | pgproxy config apply - && systemctl restart pgproxy")
	m.wait("a client gets in", "", "psql -h localhost -p 9999 -U app -c 'SELECT 1' app")
	expect("after config apply and a restart", true)
	m.run("pgproxy config unset auth.networks metrics.networks")
	m.run("systemctl restart pgproxy && pgproxy status --wait 1m >status && ! grep networks status")
	expect("after config unset and a restart", false)
}

// upgradeAndGoBack upgrades all hosts but one, and then returns them to the earlier package.
func (c cluster) upgradeAndGoBack(earlier []byte) {
	p, upgraded := readProcedure(c.t, "upgrades.md", "Going back during an upgrade"), c.holderLast("10.77.0.100")[:2]
	for _, name := range upgraded {
		c.hosts[name].upgrade()
		c.hosts[name].awaitHealthy("h1")
	}
	for _, name := range upgraded {
		m := c.hosts[name]
		m.put(earlier)
		m.follow("", "mkdir old; mv "+downloaded+" old\n"+p.step(1)+p.step(2))
		m.awaitOutput(p.step(3), "^"+name+`\b.* 0\.9\.0`)
		m.awaitHealthy("h1")
	}
}

// holderLast returns the names of the hosts, ending with the one that has a virtual IP.
func (c cluster) holderLast(ip string) []string {
	c.t.Helper()
	for _, order := range [][]string{{"h3", "h2", "h1"}, {"h3", "h1", "h2"}, {"h2", "h1", "h3"}} {
		if c.hosts[order[2]].hasAddress(ip) {
			return order
		}
	}
	c.t.Fatal("no host has the virtual IP")
	return nil
}

func (m *machine) hasVirtualIP() bool { return m.hasAddress("10.77.0.100") }

func (m *machine) hasAddress(ip string) bool {
	_, err := m.try("", "grep -q '"+ip+"$' /proc/net/fib_trie")
	return err == nil
}

// upgrade installs the new package over the old one and then restarts the service. It checks that sessions
// and configuration are untouched until that restart, and that PostgreSQL keeps running throughout.
func (m *machine) upgrade() {
	t := m.t
	t.Helper()
	deb, version := newDeb(t)
	m.run("echo '# ours' >>/etc/pgproxy/pgproxy.yaml")
	if got := m.run("pgproxy version"); !strings.HasPrefix(got, "pgproxy 0.9.0, ") {
		t.Fatalf("%s is installed", got)
	}
	const service, server = "systemctl show -P MainPID pgproxy", postmaster + "; getent passwd postgres"
	serviceBefore, serverBefore, config := m.run(service), m.run(server), m.files("/etc/pgproxy")
	client := m.connect()
	session := client("SELECT pg_backend_pid()")

	m.put(deb)
	manual := readProcedure(t, "upgrades.md", "Upgrading pgproxy")
	if out := m.run(manual.step(1)); !strings.Contains(out, "sudo systemctl restart pgproxy") {
		t.Errorf("the upgrade does not say what is left to do:\n%s", out)
	}
	if got := m.run("pgproxy version"); got != version {
		t.Errorf("%s is installed, want %s", got, version)
	}
	if got := client("SELECT pg_backend_pid()"); got != session {
		t.Errorf("the client's session was %s, is %s", session, got)
	}
	if now := m.run(service); now != serviceBefore {
		t.Errorf("the service's process was %s, is %s", serviceBefore, now)
	}
	if got := m.serviceState(); got != enabledAndActive {
		t.Errorf("after the upgrade the service is %q", got)
	}
	if now := m.files("/etc/pgproxy"); now != config {
		t.Errorf("the configuration was\n%s\nis\n%s", config, now)
	}
	m.follow("", manual.step(2))
	m.wait("the member has rejoined", "", manual.step(4))
	build := version[:strings.LastIndex(version, ", ")] // Drop the last field, which is "io_uring" or "epoll".
	if out := m.wait("a client gets in", "", "psql -h localhost -p 9999 -U app -At -c 'SHOW pool_version' app"); !strings.Contains(out, build) {
		t.Errorf("after the restart %q runs, want %q", out, build)
	}
	if now := m.run(server); now != serverBefore {
		t.Errorf("PostgreSQL was\n%s\nis\n%s", serverBefore, now)
	}
}

// connect opens a psql session through pgproxy. The returned function runs a query and returns one line of
// output.
func (m *machine) connect() func(query string) string {
	m.t.Helper()
	ctx, cancel := context.WithCancel(m.t.Context())
	cmd := m.command(ctx, "exec psql -h localhost -p 9999 -U app -At app 2>&1")
	in, err := cmd.StdinPipe()
	if err != nil {
		m.t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		m.t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() {
		cancel()
		_ = cmd.Wait() // cancel killed psql, so Wait returns an error.
	})
	lines := bufio.NewScanner(out)
	return func(query string) string {
		m.t.Helper()
		if _, err := io.WriteString(in, query+";\n"); err != nil {
			m.t.Fatal(err)
		}
		if !lines.Scan() {
			m.t.Fatalf("%s: the session has ended: %v", query, lines.Err())
		}
		return lines.Text()
	}
}
