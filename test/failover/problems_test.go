package failover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// currentProblems runs pgproxy status on a host and returns the problems and the exit status.
func currentProblems(ctx context.Context, t *testing.T, h *rig.Host) (all []pcp.Problem, code int) {
	t.Helper()
	out, err := h.PCP(ctx, "status", "-o", "json")
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		code = exit.ExitCode()
	} else if err != nil {
		t.Fatal(err)
	}
	var s struct{ Watchdog pcp.Watchdog }
	if err := json.Unmarshal([]byte(out), &s); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return s.Watchdog.Problems, code
}

// testProblems checks that a healthy cluster reports no problem. It then provokes the problems that appear
// within seconds, and checks that status, the status page, /readyz, the metrics and the events report them.
// TestLastingProblems covers the problems that take minutes to appear.
func testProblems(ctx context.Context, t *testing.T, in *installation.Installation) {
	h1, h2, h3 := in.Host("h1"), in.Host("h2"), in.Host("h3")
	await.True(t, "a healthy cluster has no problem", func() bool {
		all, code := currentProblems(ctx, t, h2)
		return len(all) == 0 && code == 0
	})

	sql := func(all ...string) {
		t.Helper()
		for _, s := range append(all, "SELECT pg_reload_conf()") {
			if err := h1.Exec(ctx, s); err != nil {
				t.Fatal(err)
			}
		}
	}
	order := func(args ...string) {
		t.Helper()
		if _, err := h2.PCP(ctx, args...); err != nil {
			t.Fatal(err)
		}
	}
	file, err := os.ReadFile(h2.Config)
	if err != nil {
		t.Fatal(err)
	}
	file3, err := os.ReadFile(h3.Config)
	if err != nil {
		t.Fatal(err)
	}
	edit := func(h *rig.Host, text string) {
		t.Helper()
		if err := os.WriteFile(h.Config, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	sql("ALTER SYSTEM SET default_transaction_read_only = on", "ALTER SYSTEM SET archive_command = 'false'", "ALTER SYSTEM SET synchronous_standby_names = 'gone'",
		"ALTER SYSTEM SET max_files_per_process = 2000")
	committed := make(chan error, 1)
	go func() {
		committed <- h1.Exec(ctx, "BEGIN READ WRITE; CREATE TABLE waits (); SELECT pg_switch_wal(); COMMIT")
	}()
	edit(h2, string(file)+"nonsense: 1\n")
	edit(h3, strings.Replace(string(file3), "log: {", "log: {format: json, ", 1))
	order("detach", "h3", "--for", "1s")
	order("failover", "off")
	order("pause", "--for", "1s")

	order("detach", "h2", "--for", "1h")
	awaitProblems(ctx, t, h2, true, "archive_fails h1", "commits_wait h1", "detached h2 note", "detached h3", "failover_off  note", "file_faulty h2",
		"needs_restart h3 note", "no_readers h1 note", "paused ", "server_needs_restart h1 note", "writes_fail h1")

	sql("ALTER SYSTEM RESET default_transaction_read_only", "ALTER SYSTEM RESET archive_command", "ALTER SYSTEM RESET synchronous_standby_names",
		"ALTER SYSTEM RESET max_files_per_process")
	if err := <-committed; err != nil {
		t.Error(err)
	}
	sql("DROP TABLE waits", "SELECT pg_switch_wal()") // a new WAL segment makes the archiver retry
	edit(h2, string(file))
	edit(h3, string(file3))
	order("attach", "h2")
	order("attach", "h3")
	order("failover", "on")
	order("resume")
}

// digits matches numbers, so that texts can be compared although the durations in them keep growing.
var digits = regexp.MustCompile(`[0-9][0-9.]*`)

// publicText returns the part of a problem's text that the status port must show without a token.
func publicText(p pcp.Problem) string {
	switch p.Kind {
	case "commits_wait":
		return "commits wait because too few of the synchronous standbys"
	case "synchronous_changed":
		return "synchronous_standby_names was set"
	case "file_faulty", "login_refused", "not_ready", "agent_locked_out", "not_replaying", "receiver_lost", "recovery_waits", "settings_differ", "unprepared":
		text, _, _ := strings.Cut(p.Text, ": ")
		return text
	}
	return p.Text
}

// awaitProblems waits until status reports the wanted problems. Each has the form "KIND SERVER-OR-MEMBER",
// optionally followed by " note". If only is true, status must report no others. awaitProblems then checks
// that the status page, /readyz, the metrics and the events agree with status.
func awaitProblems(ctx context.Context, t *testing.T, h *rig.Host, only bool, want ...string) {
	t.Helper()
	var all []pcp.Problem
	await.True(t, strings.Join(want, ", "), func() bool {
		var code int
		all, code = currentProblems(ctx, t, h)
		missing := slices.Clone(want)
		for _, p := range all {
			s := p.Kind + " " + p.Node + p.Member
			if p.Note {
				s += " note"
			}
			i := slices.Index(missing, s)
			if i >= 0 {
				missing = slices.Delete(missing, i, i+1)
			} else if only {
				return false
			}
		}
		bad := slices.ContainsFunc(all, func(p pcp.Problem) bool { return !p.Note })
		return len(missing) == 0 && (code == 1) == bad
	}, sparingly)
	await.True(t, "the page says all of it", func() bool { // the page can be a second out of date
		all, _ = currentProblems(ctx, t, h)
		page := digits.ReplaceAllString(get(ctx, t, h, "/"), "0")
		return !slices.ContainsFunc(all, func(p pcp.Problem) bool {
			text := html.EscapeString(strings.TrimPrefix(publicText(p), "the configuration file"))
			return !strings.Contains(page, digits.ReplaceAllString(text, "0"))
		})
	})
	var ready, metrics string
	await.True(t, "the problems stay the same while /readyz and the metrics are read", func() bool {
		before := all
		ready, metrics = get(ctx, t, h, "/readyz"), get(ctx, t, h, "/metrics")
		all, _ = currentProblems(ctx, t, h)
		return slices.EqualFunc(before, all, func(a, b pcp.Problem) bool { return a.Kind == b.Kind && publicText(a) == publicText(b) })
	})
	out, err := h.PCP(ctx, "events", "-o", "json")
	if err != nil {
		t.Fatal(err)
	}
	var events []pcp.Event
	if err := json.Unmarshal([]byte(out), &events); err != nil {
		t.Fatal(err)
	}
	for _, p := range all {
		value := 1
		if p.Note {
			value = 0
		}
		if metric := fmt.Sprintf("pgproxy_problem{backend=%q,kind=%q,member=%q} %d\n", p.Node, p.Kind, p.Member, value); !strings.Contains(metrics, metric) {
			t.Errorf("no %s", metric)
		}
		if strings.Contains(ready, publicText(p)) == p.Note {
			t.Errorf("/readyz says %q, and the problem is %+v", ready, p)
		}
		// Each member derives settings_differ from the reports, so the cluster state has no record of it.
		if p.Kind != "settings_differ" && !slices.ContainsFunc(events, func(e pcp.Event) bool {
			return (e.Problem == p.Kind || e.Kind == p.Kind || "node_"+p.Kind == e.Kind) && e.Node == p.Node+p.Member
		}) {
			t.Errorf("no event of %+v", p)
		}
	}
	if !strings.HasPrefix(ready, "ok\n") {
		t.Errorf("it serves clients, and /readyz says %q", ready)
	}
}

func get(ctx context.Context, t *testing.T, h *rig.Host, path string) string {
	t.Helper()
	body, err := h.Get(ctx, path)
	if err != nil {
		t.Fatal(err)
	}
	return body
}
