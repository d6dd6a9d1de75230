package archive

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

// TestUnarchivedBefore generates random timeline histories. It checks that the inherited files are exactly
// those that a restore reads between a position and the last fork, and that the old primary would archive the
// same segments.
func TestUnarchivedBefore(t *testing.T) {
	// With 1 GB segments, the last part of a WAL file name wraps after four segments.
	const segment = 1 << 30
	rapid.Check(t, func(t *rapid.T) {
		var history []cluster.Fork
		var end cluster.LSN
		for i := range rapid.IntRange(1, 4).Draw(t, "forks") {
			end += cluster.LSN(rapid.IntRange(1, 12).Draw(t, "quarters")) * segment / 4
			history = append(history, cluster.Fork{Timeline: uint32(i + 1), End: end})
		}
		next := cluster.LSN(rapid.IntRange(0, int(end/segment)).Draw(t, "from")) * segment
		for _, name := range unarchivedBefore(next, history, uint32(len(history)+1), segment) {
			f := datadir.ParseWALFile(name, segment)
			if !f.OnHistory(history, segment) {
				t.Fatalf("%s is not on %v", name, history)
			}
			if !f.Segment {
				continue
			}
			if older := (datadir.WALFile{Timeline: f.Timeline - 1, Segment: true, Start: f.Start}); f.Start != next || older.OnHistory(history, segment) {
				t.Fatalf("%s follows %v in %v", name, next, history)
			}
			next += segment
		}
		if next != end-end%segment {
			t.Fatalf("the files end at %v, and the last fork is at %v", next, end)
		}
	})
}

// TestCovers checks which files a server's archive record proves to be in the archive.
func TestCovers(t *testing.T) {
	const segment = 1 << 24
	v := view{segmentSize: segment, history: []cluster.Fork{{Timeline: 1, End: 5*segment + 9}, {Timeline: 2, End: 9*segment + 9}}}
	second := &cluster.Archived{Timeline: 2, From: 4 * segment, To: 7 * segment}
	for name, want := range map[string]bool{
		pgwal.FileName(1, 3, segment):              false, // older than the WAL that the server inherited
		pgwal.FileName(1, 4, segment):              true,
		pgwal.FileName(2, 6, segment):              true,
		pgwal.FileName(2, 7, segment):              false,
		pgwal.FileName(3, 6, segment):              false,
		"00000002.history":                         true,
		"00000003.history":                         false,
		pgwal.FileName(1, 5, segment) + ".partial": true,
		pgwal.FileName(2, 5, segment) + ".partial": false,
	} {
		if got := v.covers(second, name); got != want || v.covers(nil, name) {
			t.Errorf("%s is covered: %t", name, got)
		}
	}
}
