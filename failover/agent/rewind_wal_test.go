package agent

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

// TestFirstMissing checks firstMissing with a history in which timeline 1 ends inside segment 3, and timeline
// 2 at the end of segment 4.
func TestFirstMissing(t *testing.T) {
	const segment = 1 << 24
	for _, c := range []struct {
		name     string
		files    []string
		want     cluster.LSN
		timeline uint32
	}{
		{"nothing is there", nil, 2*segment + 40, 1},
		{"what was discarded counts for nothing", []string{"000000010000000000000002", "000000010000000000000003", "000000020000000000000004"}, 3 * segment, 1},
		{"up to the end of timeline 2", []string{
			"000000010000000000000002", "000000010000000000000003", "000000020000000000000003", "000000020000000000000004",
		}, 5 * segment, 3},
		{"all", []string{
			"000000010000000000000002", "000000020000000000000003", "000000020000000000000004", "000000030000000000000005",
		}, 6 * segment, 3},
	} {
		dir := t.TempDir()
		if err := os.Mkdir(filepath.Join(dir, "pg_wal"), 0o700); err != nil {
			t.Fatal(err)
		}
		history := "1\t0/3000100\tno recovery target specified\n2\t0/5000000\tno recovery target specified\n"
		for _, name := range append(c.files, "00000003.history") {
			if err := os.WriteFile(filepath.Join(dir, "pg_wal", name), []byte(history), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if at, timeline := firstMissing(dir, pgwal.ParseHistory(history), 2*segment+40, 3, segment); at != c.want || timeline != c.timeline {
			t.Errorf("%s: %v on timeline %d, want %v on %d", c.name, at, timeline, c.want, c.timeline)
		}
	}
}

// TestMissedFor checks that the time for restoring WAL from the archive starts over when the server is
// restarted.
func TestMissedFor(t *testing.T) {
	for _, c := range []struct {
		name       string
		postmaster int64
		missing    cluster.LSN
		gone, long bool
	}{
		{"it needs more", 7, 300, true, false},
		{"it waits", 7, 200, true, true},
		{"it is there", 7, 200, false, false},
		{"it was started again", 8, 200, true, false},
	} {
		w := missingWALWait{200, 7, time.Now().Add(-time.Hour)}
		if d := w.observe(c.postmaster, c.missing, c.gone); d >= archiveRestoreTimeout != c.long {
			t.Errorf("%s: for %v", c.name, d)
		}
	}
}
