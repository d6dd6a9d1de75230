package packages

import (
	"io"
	"net/http"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
)

// addFarHost adds a host in another network than that of h1, with routes between the two.
func addFarHost(t *testing.T, lab *netlab.Lab, name, address string) *netlab.Host {
	t.Helper()
	far, err := lab.Add(name, address)
	if err != nil {
		t.Fatal(err)
	}
	for host, network := range map[string]string{name: "10.77.0.0/24", "h1": netip.MustParsePrefix(address).Masked().String()} {
		if out, err := lab.Host(host).Command(t.Context(), "ip", "route", "add", network, "dev", "eth0").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	return far
}

// getStatusPort returns the response of h1's status port to a host.
func getStatusPort(t *testing.T, from *netlab.Host, path string) (code int, body string) {
	t.Helper()
	client := http.Client{Timeout: patience, Transport: &http.Transport{DialContext: from.DialContext, DisableKeepAlives: true}}
	res, err := client.Get("http://10.77.0.11:9719" + path)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(text)
}

// TestPooler installs the pooler with the README's two commands, in front of a server that admits only localhost. It follows the
// advice for a refused client and a refused scraper, repeats the command, and undoes it.
func TestPooler(t *testing.T) {
	t.Parallel()
	deb, _ := newDeb(t)
	lab := network(t)
	m := boot(t, lab, "h1", debian)
	named, other := addFarHost(t, lab, "named", "172.20.0.5/24"), addFarHost(t, lab, "other", "172.21.0.5/24")
	neighbor, err := lab.Add("neighbor", "10.77.0.50/24")
	if err != nil {
		t.Fatal(err)
	}
	m.put(deb)
	m.server()
	m.sql("postgres", "ALTER ROLE postgres PASSWORD '"+password+"'")
	// This rule has no effect, because the server listens only on localhost.
	m.run("echo 'host all all all scram-sha-256' >>" + hbaFile + "; systemctl reload postgresql@15-main")
	server := func() string {
		return m.files("/etc/postgresql /var/lib/postgresql/15/main/postgresql.auto.conf") + m.run(postmaster+"; systemctl is-enabled postgresql")
	}
	objects := func() string { return m.run(`cd /; sudo -u postgres pg_dumpall --schema-only | grep -v '^\\'`) }
	serverBefore, objectsBefore := server(), objects()

	const heading = "Install only the pooler"
	m.run(documented(t, "../README.md", heading, "sudo apt install") + " -y")
	plain := documented(t, "../README.md", heading, "sudo pgproxy init --pooler")
	if plan := m.run(plain + " --dry-run"); !strings.Contains(plan, "WARNING: these rules admit no client on another host") || objects() != objectsBefore {
		t.Errorf("the dry run has changed the databases, or its plan lacks the warning:\n%s", plan)
	}
	command := plain + " --clients 172.20.0.0/24 --yes"
	t.Log(m.run(command))
	expect := func(l login, want bool) {
		t.Helper()
		if got := l.admitted(t, "10.77.0.11:9999"); got != want {
			t.Errorf("%v: admitted = %v, want %v", l, got, want)
		}
	}
	expect(login{named, "app", "app", true, password}, true)
	expect(login{named, "postgres", "app", true, password}, false)
	expect(login{neighbor, "app", "app", true, password}, false)
	expect(login{other, "app", "app", true, password}, false)
	if out := m.run("psql -h localhost -p 9999 -U app -At -c 'SHOW pool_nodes' app && pgproxy status && pgproxy check --servers 2>&1"); strings.Contains(out, "warning") {
		t.Errorf("want no warning:\n%s", out)
	}

	for path, want := range map[string]int{"/": 403, "/metrics": 403, "/healthz": 200, "/readyz": 200} {
		near, _ := getStatusPort(t, neighbor, path)
		if code, body := getStatusPort(t, other, path); code != want || near != 200 || code == 200 && body != "ok\n" {
			t.Errorf("%s: a stranger gets %d %q and a neighbor %d, want %d and 200", path, code, body, near, want)
		}
	}
	for _, key := range []string{"auth", "metrics"} {
		line := m.wait("the log has the advice", "", "journalctl -o cat -u pgproxy | grep '"+key+".networks=.*172.21.0.5'")
		m.run(regexp.MustCompile(`pgproxy config set '.*?'`).FindString(line))
	}
	expect(login{other, "app", "app", true, password}, true)
	expect(login{named, "app", "app", true, password}, true)
	if code, _ := getStatusPort(t, other, "/metrics"); code != 200 {
		t.Errorf("after the advice, the scraper gets %d, want 200", code)
	}

	files := m.files("/etc/pgproxy")
	if out := m.run(command + " -o json"); !strings.Contains(out, `"changed":false`) || m.files("/etc/pgproxy") != files {
		t.Errorf("the repeated command has changed something:\n%s", out)
	}
	m.refuses(plain+" --clients 10.9.0.0/16 --yes", "pgproxy config set 'auth.networks=[172.20.0.0/24, 172.21.0.5/32, 10.9.0.0/16]'")
	m.refuses("pgproxy init --yes", "--pooler --undo")
	for range 2 {
		m.run(plain + " --undo --yes")
	}
	if got := objects(); got != objectsBefore {
		t.Errorf("after --undo, the databases have\n%s\nwant\n%s", got, objectsBefore)
	}
	if left, state := m.run("find /etc/pgproxy /var/lib/pgproxy /var/lib/pgproxy-shared -type f"), m.serviceState(); left != "" || state != disabledAndInactive {
		t.Errorf("after --undo, the service is %q, and these files remain:\n%s", state, left)
	}
	if got := server(); got != serverBefore {
		t.Errorf("the server's files, process and unit are\n%s\nwant\n%s", got, serverBefore)
	}

	// A pgproxy on another host keeps its password lookup.
	m.run("cd /; pgproxy setup-sql | sudo -u postgres psql -q")
	for _, options := range []string{" --monitor-user pooler --yes", " --undo --yes"} {
		m.run(plain + options)
		m.sql("postgres", "SET ROLE pgproxy; SELECT rolname FROM pgproxy.user_lookup('app')")
	}
}
