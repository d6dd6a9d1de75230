package packages

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// These describe the results of a command with -o json.
const (
	changed     = "changed"
	unchanged   = "unchanged"
	wouldChange = "would change"
)

// wantEffect runs a command with -o json, and checks its result. It returns the command's standard error.
func (m *machine) wantEffect(line, want string) string {
	m.t.Helper()
	out := m.run(line + " -o json >result 2>said || { cat said; exit 1; }; tail -n 1 result")
	if all := m.run("cat result"); all != out && !strings.Contains(line, " recover ") { // recover streams its progress.
		m.t.Errorf("%s prints %q, want one line", line, all)
	}
	var result struct {
		Done        string
		Changed     *bool
		WouldChange bool `json:"would_change"`
	}
	if err := json.Unmarshal([]byte(out), &result); err != nil || result.Done == "" || result.Changed == nil {
		m.t.Fatalf("%s prints %q (%v), want JSON with done and changed", line, out, err)
	}
	effects := map[[2]bool]string{{true, false}: changed, {false, false}: unchanged, {false, true}: wouldChange}
	if got := effects[[2]bool{*result.Changed, result.WouldChange}]; got != want {
		m.t.Errorf("%s prints %s, want %s", line, out, want)
	}
	return m.run("cat said")
}

// TestScriptedHosts runs init, join, recover and leave as a script would, each of them twice.
func TestScriptedHosts(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	deb, _ := newDeb(t)
	c := bootThree(t, network(t), debian)
	h1, h2, h3 := c.hosts["h1"], c.hosts["h2"], c.hosts["h3"]
	c.all(func(_ string, m *machine) { m.put(deb); m.run("apt-get install -y " + downloaded) })
	twice := func(m *machine, line string) string {
		t.Helper()
		m.wantEffect(line+" --dry-run", wouldChange)
		said := m.wantEffect(line, changed)
		m.wantEffect(line+" --dry-run", unchanged)
		m.wantEffect(line, unchanged)
		return said
	}
	if said := twice(h1, "pgproxy init --vip 10.77.0.100/24 --yes"); strings.Contains(said, "--token") {
		t.Errorf("init -o json logs\n%s\nwant no token", said)
	}
	const join = "<token pgproxy join 10.77.0.11 --token - --yes"
	for _, m := range []*machine{h2, h3} {
		var made struct{ Token string }
		if err := json.Unmarshal([]byte(h1.run("pgproxy token -o json")), &made); err != nil {
			t.Fatal(err)
		}
		m.runWithInput(made.Token+"\n", "cat >token")
		if said := twice(m, join); strings.Contains(said, "Add a third host") != (m == h2) {
			t.Errorf("join says\n%s\nwant the advice to add a third host only from the second host", said)
		}
	}
	if said := h2.wantEffect(join, unchanged); !strings.Contains(said, "With 3 members") {
		t.Errorf("a repeated join says\n%s\nwant a description of three members", said)
	}

	h3.run("systemctl stop pgproxy && pgproxy server stop && rm -r /var/lib/postgresql/15/main/*")
	h1.awaitOutput("! pgproxy status --wait 1s", "not ready after 1s: .*h3")
	h3.run("systemctl start pgproxy")
	h3.awaitOutput("! pgproxy status", "the data directory is missing")
	twice(h3, "pgproxy recover h3 --if-needed")
	if out := h3.run("pgproxy status --wait 50s"); strings.Count(out, "streaming") != 2 {
		t.Errorf("status --wait prints\n%s\nwant two standbys that stream", out)
	}
	twice(h3, "pgproxy leave --yes")
}

// checkTLSAndReload checks that clients get TLS, and that systemctl reload postgresql reaches a server of the agent.
func (m *machine) checkTLSAndReload() {
	m.t.Helper()
	m.run("psql 'host=10.77.0.100 port=9999 user=app dbname=app sslmode=require' -c 'SELECT 1'")
	m.run("echo 'work_mem = 7MB' >/etc/postgresql/15/main/conf.d/test.conf && systemctl reload postgresql")
	m.awaitOutput("pgproxy server psql -Atc 'SHOW work_mem'", "^7MB")
}
