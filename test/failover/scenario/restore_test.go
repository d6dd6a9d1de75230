package scenario

import (
	"fmt"
	"maps"
	"testing"
	"testing/fstest"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/ledger"
)

// testPath returns a WAL path and its archive. Timelines 1 and 2 both end within segment FE, and timeline 4
// ends at the start of segment 101.
func testPath(t *testing.T) (walPath, fstest.MapFS) {
	t.Helper()
	forks, err := parseForks("1\t0/FE0000A0\tno recovery target specified\n\n2\t0/FE100000\tno recovery target specified\n\n4\t1/1000000\tno recovery target specified\n")
	if err != nil {
		t.Fatal(err)
	}
	archive := fstest.MapFS{}
	for _, name := range []string{
		"00000002.history", "00000004.history", "00000005.history", "0000000100000000000000FD",
		"0000000400000000000000FE", "0000000400000000000000FF", "000000040000000100000000", "000000050000000100000001",
	} {
		archive[name] = &fstest.MapFile{}
	}
	return walPath{first: segment{1, 0xFD}, last: segment{5, 0x101}, forks: forks}, archive
}

func TestArchiveHoles(t *testing.T) {
	path, archive := testPath(t)
	brokenRule(t, "a complete archive", path.holes(archive), "")
	for name := range archive {
		holed := maps.Clone(archive)
		delete(holed, name)
		holed[name+".partial"] = &fstest.MapFile{}
		// a file of an older timeline cannot replace the missing segment
		holed["0000000100000000000000FE"] = &fstest.MapFile{}
		brokenRule(t, "without "+name, path.holes(holed), "the archive lacks "+name)
	}
}

func TestArchiveHasDiscardedWAL(t *testing.T) {
	promoted := time.Now()
	rows := []ledger.Row{{Outcome: ledger.Acked, Done: promoted, Server: "h2/00000005"}}
	for _, c := range []struct {
		name  string
		after time.Duration
		want  string
	}{
		{"0000000100000000000000FD", time.Second, ""},
		{"0000000100000000000000FE", -time.Second, ""},
		{"0000000100000000000000FE", time.Second, "0000000100000000000000FE has WAL past the fork"},
		{"0000000100000000000000FE.partial", time.Second, ""},
		{"000000040000000100000000", time.Second, ""},
		{"000000040000000100000001", time.Second, "000000040000000100000001 has WAL past the fork"},
	} {
		path, archive := testPath(t)
		archive[c.name] = &fstest.MapFile{ModTime: promoted.Add(c.after)}
		brokenRule(t, fmt.Sprintf("%s, archived %v after the promotion", c.name, c.after), path.discarded(archive, rows), c.want)
	}
}

func TestCompareRestore(t *testing.T) {
	point := time.Now()
	// start times of inserts that take two seconds each
	const before, during, after = -3 * time.Second, -time.Second, time.Second
	for _, c := range []struct {
		what                  string
		sent                  time.Duration
		outcome               ledger.Outcome
		restored, final, lost bool
		want                  string
	}{
		{"acknowledged and restored", before, ledger.Acked, true, true, false, ""},
		{"acknowledged and not restored", before, ledger.Acked, false, true, false, "1 rows are missing"},
		{"lost in a failover", before, ledger.Acked, false, false, true, ""},
		{"lost in a failover and restored", before, ledger.Acked, true, false, true, "1 rows are there that the cluster has discarded"},
		{"without a response, and not restored", before, ledger.Unknown, false, true, false, ""},
		{"under way and restored", during, ledger.Acked, true, true, false, ""},
		{"under way and not restored", during, ledger.Acked, false, true, false, ""},
		{"later and not restored", after, ledger.Acked, false, true, false, ""},
		{"later and restored", after, ledger.Acked, true, true, false, "1 rows are there that were sent later"},
	} {
		key := rowKey{"w", 1}
		rows := []ledger.Row{{Writer: "w", ID: 1, Sent: point.Add(c.sent), Done: point.Add(c.sent + 2*time.Second), Outcome: c.outcome}}
		chaos := &Chaos{lost: map[rowKey]bool{key: c.lost}}
		brokenRule(t, c.what, chaos.compareRestore(rows, point, map[rowKey]bool{key: c.restored}, map[rowKey]bool{key: c.final}), c.want)
	}
}
