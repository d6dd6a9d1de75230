package agent

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// problem returns the detail of the problem of the given kind in a report, or "".
func problem(l *cluster.Local, kind cluster.ProblemKind) string {
	for _, p := range l.Known() {
		if p.Kind == kind {
			return p.Detail
		}
	}
	return ""
}

// TestWeakDurability checks that every setting that weakens synchronous replication is reported, and that the statement in the
// report corrects it.
func TestWeakDurability(t *testing.T) {
	w := newWorld(t, pgtest.Options{}, "none")
	h1 := w.hosts["h1"]
	alter := func(statements ...string) {
		for _, sql := range statements {
			w.exec("h1", sql)
		}
	}
	alter("ALTER SYSTEM SET fsync = off", "ALTER SYSTEM SET full_page_writes = on", "ALTER SYSTEM SET synchronous_commit = remote_write",
		`CREATE ROLE "A b"`, `ALTER ROLE "A b" SET synchronous_commit = local`, `ALTER ROLE "A b" IN DATABASE postgres SET synchronous_commit = 0`,
		"CREATE ROLE safe", "ALTER ROLE safe SET synchronous_commit = 'Remote_Apply'", "ALTER DATABASE template1 SET synchronous_commit = off",
		"CREATE SUBSCRIPTION orders CONNECTION 'dbname=x' PUBLICATION p WITH (connect = false)", "SELECT pg_reload_conf()")
	h1.run()
	h1.waitTrue("SELECT current_setting('synchronous_commit') = 'remote_write'")
	if lines := h1.agent.Weaknesses(t.Context()); len(lines) > 0 {
		t.Errorf("without synchronous replication the agent reports %q", lines)
	}
	h1.stop()
	w.synchronous.Store(true)
	h1.run()
	l := h1.wait("the problem", func(l *cluster.Local) bool { return problem(l, cluster.ProblemGuaranteeVoid) != "" })
	if got := problem(l, cluster.ProblemGuaranteeVoid); !strings.Contains(got, "synchronous_commit = remote_write (ALTER SYSTEM SET") {
		t.Errorf("the problem is %q", got)
	}
	for _, want := range []string{"fsync = off", `role "A b" has`, `role "A b" in database postgres`, "database template1", "subscription orders"} {
		if got := problem(l, cluster.ProblemDurability); !strings.Contains(got, want) || strings.Contains(got, "safe") {
			t.Errorf("the note is %q, want %q and not the role safe", got, want)
		}
	}

	alter("ALTER ROLE ALL SET synchronous_commit = local") // hides the server-wide value from every session
	lines := h1.agent.Weaknesses(t.Context())
	if !slices.ContainsFunc(lines, func(s string) bool { return strings.Contains(s, "remote_write") && strings.Contains(s, "all roles") }) {
		t.Errorf("check reports %q", lines)
	}
	for _, part := range strings.Split(strings.Join(lines, "; ")+"; ", "); ") {
		if _, remedy, found := strings.Cut(part, " (ALTER"); found {
			alter(strings.Split("ALTER"+remedy, "; ")...)
		}
	}
	h1.waitTrue("SELECT current_setting('fsync') = 'on' AND current_setting('synchronous_commit') = 'on'")
	if lines := h1.agent.Weaknesses(t.Context()); len(lines) > 0 {
		t.Errorf("after the remedies the agent reports %q", lines)
	}
}
