package restore

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/setuptest"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

var (
	firstSeed = flag.Uint64("seed", 1, "seed of the first drawn restore")
	restores  = flag.Uint64("restores", 24, "number of drawn restores")
	versions  = flag.String("postgres", "", "further bin directories of PostgreSQL for drawn restores, separated by commas")
)

// drawnRows is the number of rows that follow the backup. Each has a WAL segment of its own.
const drawnRows = 4

// A drawnRestore describes a cluster's life after its backup, and the restore.
type drawnRestore struct {
	tool      string
	changes   map[int]bool     // the rows before which the primary changes, and whether that loses a commit
	lost      bool             // The server crashes and loses its data, and the last row is not archived.
	gap       int              // the row whose segment is missing in the archive, or 0
	slow      bool             // restore_command takes longer than wal_retrieve_retry_interval.
	careless  bool             // The operator ignores the options that begin prints.
	target    string           // "time", "lsn", "name" or ""
	last      int              // the last row that the operator wants
	cancel    bool             // The operator cancels even a complete attempt.
	interrupt map[string]int64 // the number of waits and programs after which the first run of a command ends
}

func drawRestore(r *rand.Rand) drawnRestore {
	chance := func(in int) bool { return r.IntN(in) == 0 }
	d := drawnRestore{
		tool: slices.Sorted(maps.Keys(backupTools))[r.IntN(len(backupTools))], changes: map[int]bool{}, interrupt: map[string]int64{},
		lost: chance(3), slow: chance(3), careless: chance(3), cancel: chance(5), last: drawnRows,
	}
	for range r.IntN(3) {
		d.changes[1+r.IntN(drawnRows-1)] = chance(2)
	}
	if chance(3) {
		d.gap = 1 + r.IntN(drawnRows-1)
	}
	if chance(2) {
		d.target, d.last = []string{"time", "lsn", "name"}[r.IntN(3)], 1+r.IntN(drawnRows)
	}
	for _, command := range []string{"begin", "try", "accept", "cancel"} {
		if chance(2) {
			d.interrupt[command] = 1 + r.Int64N(40)
		}
	}
	return d
}

// A fuse is a context that ends when it has been consulted a number of times.
type fuse struct {
	context.Context
	blow context.CancelFunc
	left atomic.Int64
}

func (f *fuse) Done() <-chan struct{} {
	if f.left.Add(-1) == 0 {
		f.blow()
	}
	return f.Context.Done()
}

// live writes the rows. It returns the value of the target, and the segment of each row.
func (d drawnRestore) live(g *restoreRig) (target string, segments map[int]string) {
	g.sh(g.tool.backup)
	segments = map[int]string{}
	for row := 1; row <= drawnRows; row++ {
		if loss, changes := d.changes[row]; changes {
			g.changePrimary(loss)
		}
		segments[row] = g.sql(fmt.Sprintf("INSERT INTO public.t VALUES (%d); SELECT pg_walfile_name(pg_current_wal_lsn())", row))
		if row == d.last && d.target != "" {
			target = g.sql(map[string]string{
				"time": "SELECT clock_timestamp()", "lsn": "SELECT pg_current_wal_insert_lsn()", "name": "SELECT 'here' FROM pg_create_restore_point('here')",
			}[d.target] + "; CREATE TABLE public.later ()")
		}
		if row < drawnRows {
			g.closeSegment()
		}
	}
	if d.lost {
		g.crash()
		g.sh("find @/data -mindepth 1 -delete")
	}
	return target, segments
}

// firstMissing returns the first row that the recovery cannot get, and whether the cluster has archived it.
func (d drawnRestore) firstMissing() (row int, archived bool) {
	for row = 1; row < drawnRows; row++ {
		if _, changes := d.changes[row]; row == d.gap || changes && d.careless && d.tool == "barman" {
			return row, true
		}
	}
	if d.lost {
		return drawnRows, false
	}
	return drawnRows + 1, false
}

// check carries the restore out. The server must end with exactly the rows of the target, or with all its former rows,
// unless a command has named the first missing file.
func (d drawnRestore) check(t *testing.T, bin pgserver.Binaries) {
	t.Logf("PostgreSQL %d, %+v", bin.Major, d)
	g := newRestoreRig(t, bin, d.tool)
	expect := func(succeeds bool, command string, texts ...string) string {
		t.Helper()
		if after := d.interrupt[command]; after > 0 {
			f := new(fuse)
			f.Context, f.blow = context.WithCancel(t.Context())
			f.left.Store(after)
			_, _ = g.run(f, command) // The next run must succeed wherever this one has ended.
			await.True(t, "a server that the command has launched is visible", func() bool { return !g.launching() })
		}
		return g.expect(succeeds, command, texts...)
	}
	target, segments := d.live(g)
	options := regexp.MustCompile(`--target-tli \d+`).FindString(expect(true, "begin"))
	if d.careless {
		options = ""
	}
	g.sh(g.tool.restore, d.target, target, options)
	if d.tool == "barman" && !hasBarmanRecord(g.Server) {
		t.Errorf("%s does not count, want it to name the start %s", barmanRecord, backupStart(g.Server))
	}
	if d.gap > 0 {
		g.sh(`find @/archive @/data -name "$1*" -delete`, segments[d.gap])
	}
	if d.slow {
		g.sh(`sed -i "s/^restore_command = '/&sleep 0.1; /" @/data/postgresql.auto.conf`)
	}
	missing, archived := d.firstMissing()
	accepts, rows := !d.cancel, min(d.last, missing-1)
	if missing > d.last {
		if out := expect(true, "try"); strings.Contains(out, "WARNING") {
			t.Fatal("a complete attempt has a warning, want none")
		}
	} else if d.target == "" && !archived {
		expect(true, "try", "WARNING", "file is "+segments[missing])
	} else {
		// A target can be reached on a timeline that has lost a commit, so try may fail or warn.
		if out, _ := g.run(t.Context(), "try"); !strings.Contains(out, "file is "+segments[missing]) {
			t.Fatalf("try prints the text above, want the missing file %s", segments[missing])
		}
		expect(false, "accept", "file is "+segments[missing])
		accepts = false
	}
	if accepts {
		expect(true, "accept")
		g.wantRows(rows)
		expect(true, "finish")
	} else if expect(true, "cancel"); !d.lost {
		g.wantRows(drawnRows)
	}
}

// TestDrawnRestores needs pgBackRest and Barman.
func TestDrawnRestores(t *testing.T) {
	pgtest.Long(t)
	all := []pgserver.Binaries{usualBinaries(t)}
	for dir := range strings.FieldsFuncSeq(*versions, func(r rune) bool { return r == ',' }) {
		bin, err := pgserver.BinariesIn(dir)
		setuptest.Must(t, err)
		all = append(all, bin)
	}
	for seed := *firstSeed; seed < *firstSeed+*restores; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			d, bin := drawRestore(r), all[r.IntN(len(all))]
			if bin.Major > all[0].Major { // The distribution's tools do not know a newer version.
				d.tool = "pg_basebackup"
			}
			d.check(t, bin)
		})
	}
}

func TestRestoreExamples(t *testing.T) {
	for name, d := range map[string]drawnRestore{
		"complete":  {changes: map[int]bool{2: false}, slow: true, last: drawnRows},
		"gap":       {lost: true, gap: 2, last: drawnRows},
		"discarded": {changes: map[int]bool{2: true}, gap: 2, target: "lsn", last: 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d.tool = "pg_basebackup"
			d.check(t, usualBinaries(t))
		})
	}
}
