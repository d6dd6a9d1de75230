package failover

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// configTest is a cluster on which a test runs pgproxy config.
type configTest struct{ restartTest }

// run runs a command on a host, and checks its success and that its output has each of the texts in want.
func (t configTest) run(h *rig.Host, command string, succeeds bool, want ...string) string {
	t.Helper()
	out, err := h.PCP(t.Context(), strings.Fields(command)...)
	t.Logf("%s: %s\n%s", h.Name, command, out)
	if (err == nil) != succeeds {
		t.Fatalf("%s: %v; want success %t", command, err, succeeds)
	}
	for _, text := range want {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), text) {
			t.Fatalf("the output of %s lacks %q", command, text)
		}
	}
	return out
}

// await waits until the output of a command has the text.
func (t configTest) await(h *rig.Host, command, text string) {
	t.Helper()
	await.True(t, command+" on "+h.Name+" shows "+text, func() bool {
		out, _ := h.PCP(t.Context(), strings.Fields(command)...)
		return strings.Contains(out, text)
	}, sparingly)
}

func (t configTest) awaitHealthy(h *rig.Host) {
	t.Helper()
	await.Until(t, h.Name+" sees a healthy cluster", h.Healthy)
}

// awaitFinding waits until h reports a problem or a note of the given kind about a host.
func (t configTest) awaitFinding(h *rig.Host, kind, about string) {
	t.Helper()
	await.Until(t, h.Name+" reports "+kind, func(ctx context.Context) error { return h.Shows(ctx, kind, about) })
}

func (t configTest) must(err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (t configTest) appendTo(path, text string) {
	t.Helper()
	before, err := os.ReadFile(path)
	t.must(err)
	t.must(os.WriteFile(path, append(before, text...), 0o600))
}

// TestConfigCommands runs the commands on two hosts with a witness. The second part relies on the changes of the first.
func TestConfigCommands(tt *testing.T) {
	_, tokenFile := newToken(tt)
	t := configTest{startRestartTest(tt, rig.Options{Servers: 2, Witness: true, Archive: true, PCPKeys: "token_file: " + tokenFile})}
	testConfigDiff(t)
	testSharedCommands(t, tokenFile)
}

// testConfigDiff changes the primary's host alone, and checks that each command shows the differences.
func testConfigDiff(t configTest) {
	h1, h2 := t.in.Host("h1"), t.in.Host("h2")
	t.await(h2, "config diff", "no differences")

	t.appendTo(h1.Config, "pool: {size: 3}\n")
	t.appendTo(filepath.Join(h1.DataDir, "pg_hba.conf"), "host app billing 10.1.0.0/16 scram-sha-256\n")
	t.edit("archive_command = 'true hunter2'\nmax_files_per_process = 900", h1)
	t.must(h1.Exec(t.Context(), "SELECT pg_reload_conf()"))
	t.run(h1, "reload", true)
	const rule = "host app billing 10.1.0.0 255.255.0.0 scram-sha-256"
	out := t.run(t.in.Host("w1"), "config diff", false, "pool.size 3 (default)", "postgresql.archive_command (text 1) (text 2)", "pg_hba.conf on h1 has: "+rule)
	t.await(h2, "status", "archive_command is not the same as on h1")
	t.await(h2, "status", "pg_hba.conf is not the same as on h1")
	out += t.run(h2, "status", true, "pg_hba.conf is not the same as on h1", "pool.size is 3, but the default on h2")
	t.run(h2, "watchdog", true, "see pgproxy config diff")

	t.run(h2, "restart --pending --dry-run", true, "h2 is not promoted, because it is not known to have the new value of max_files_per_process", "1. restart the primary h1 in place")
	t.run(h2, "restart --pending", true)
	if got, err := h1.Query(t.Context(), "SELECT current_setting('max_files_per_process') WHERE NOT pg_is_in_recovery()"); got != "900" {
		t.Errorf("after the restart, h1 has max_files_per_process %q, %v; want 900 on a primary", got, err)
	}
	t.edit("max_files_per_process = 800", h1, h2)
	t.run(h2, "restart --pending --dry-run", true, "after the switchover, archive_command is different", "2. switch over to h2")
	out += t.run(h2, "promote h2", true, "after the switchover, pg_hba.conf lacks the rule: "+rule, "h2 is the primary")
	if strings.Contains(out, "hunter2") {
		t.Error("a command shows the text of archive_command")
	}
}
