package agent

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestLockedOut checks that a server's problems are still reported after the server stops accepting the
// agent's logins.
func TestLockedOut(t *testing.T) {
	w := newWorld(t, pgtest.Options{})
	h1 := w.hosts["h1"]
	wrong := func(l *cluster.Local) bool {
		return slices.ContainsFunc(l.Known(), func(p cluster.Problem) bool { return p.Kind == cluster.ProblemServerRestart })
	}
	w.exec("h1", "ALTER SYSTEM SET max_files_per_process = 2000")
	w.exec("h1", "SELECT pg_reload_conf()")
	h1.wait("a setting that waits for a restart", wrong)

	if err := os.WriteFile(filepath.Join(h1.cfg.DataDirectory, "pg_hba.conf"), []byte("local all all reject\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	w.exec("h1", "SELECT pg_reload_conf(), pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'pgproxy agent'")
	if l := h1.wait("locked out", func(l *cluster.Local) bool { return l.Server == cluster.ServerUnknown }); !wrong(l) {
		t.Errorf("it reports only %v", l.Problems)
	}
}

// TestArchiveLate checks that slow but working archiving is one lasting problem, and does not create an event
// for each file.
func TestArchiveLate(t *testing.T) {
	said := time.Duration(0)
	for _, step := range []struct{ waited, want time.Duration }{
		{4, 0},
		{5, 5},
		{4, 5},
		{9, 5},
		{10, 10},
		{8, 10},
		{45, 40},
		{3, 40},
		{2, 0},
		{4, 0},
	} {
		if said = delayToReport(said, step.waited*time.Minute); said != step.want*time.Minute {
			t.Errorf("log has waited for %d minutes: said %v, want %d minutes", step.waited, said, step.want)
		}
	}
}

// TestTooFew checks that the number of available standbys is compared with the number that
// synchronous_standby_names requires.
func TestTooFew(t *testing.T) {
	for _, c := range []struct {
		names string
		there int
		want  bool
	}{
		{`FIRST 2 ("h2", "h3")`, 1, true},
		{`FIRST 2 ("h2", "h3")`, 2, false},
		{"ANY 1 (h2, h3)", 0, true},
		{"h2, h3", 1, false},
	} {
		if got := tooFewStandbys(c.names, c.there); got != c.want {
			t.Errorf("%s, and %d are there: %t, want %t", c.names, c.there, got, c.want)
		}
	}
}
