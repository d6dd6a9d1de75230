package consistency

import (
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// countedRounds provides the round numbers of a sampler.
type countedRounds struct {
	round uint64
}

func (r *countedRounds) Mark() uint64 { return r.round }

func tables(marks ...uint16) lb.Tables { return lb.Tables{Known: true, Buckets: marks} }

// TestWritesCountByTable checks that a read waits only for writes to its own tables and for writes to unknown
// tables.
func TestWritesCountByTable(t *testing.T) {
	r := &countedRounds{}
	w := NewWriteTracker(r.Mark)
	write := func(database string, to ...lb.Tables) {
		r.round++
		w.Note(nil, database, to, r.round)
	}
	want := func(database string, of lb.Tables, round uint64) {
		t.Helper()
		if _, got := w.Last(nil, database, of); got != round {
			t.Errorf("%v of %s: %d, want %d", of, database, got, round)
		}
	}
	want("a", tables(1), 1) // a new database counts as just written, because earlier writes are unknown
	want("a", tables(), 0)  // a read that uses no table
	want("a", lb.Tables{Known: true, Schema: true}, 1)
	write("a", tables(1, 2))
	write("a", tables(3))
	want("a", tables(1), 2)
	want("a", tables(2, 3), 3)
	want("a", tables(4), 1)
	want("a", lb.Tables{}, 3)
	want("a", lb.Tables{Known: true, Schema: true}, 1)
	write("a", lb.Tables{}) // a write to unknown tables, which may have changed the schema
	want("a", tables(), 0)
	want("a", lb.Tables{Known: true, Schema: true}, 4)
	want("a", tables(4), 4)
	w.Note(nil, "a", []lb.Tables{tables(4)}, 1) // an older mark that is recorded after a newer one
	want("a", tables(4), 4)
	write("b", tables(1))
	want("b", tables(1), 5)
	want("a", tables(1), 4)
	write("b", lb.Tables{Shared: true}) // for example, a change to a role
	want("a", tables(1), 6)
	want("b", tables(1), 6)
	want("a", lb.Tables{}, 6)
	want("a", tables(), 0)
}

// TestWritesAreBounded checks that an evicted database counts as just written, even for sessions that hold
// its old entry.
func TestWritesAreBounded(t *testing.T) {
	r := &countedRounds{}
	w := NewWriteTracker(r.Mark)
	kept := w.Note(nil, "kept", []lb.Tables{tables(1)}, 0)
	for i := 0; !kept.evicted.Load(); i++ {
		w.Note(nil, strconv.Itoa(i), nil, 0)
		if n := len(w.mu.values); n > maxDatabases {
			t.Fatalf("%d databases", n)
		}
	}
	r.round = 7
	at, round := w.Last(kept, "kept", tables(2))
	if at == kept || round != 8 {
		t.Errorf("round %d, want 8", round)
	}
	if again := w.Note(kept, "kept", []lb.Tables{tables(1)}, 9); again != at {
		t.Error("a write is noted where nobody looks")
	}
}

// TestWritesOfManySessions checks that the latest write wins, however concurrent sessions interleave.
func TestWritesOfManySessions(t *testing.T) {
	w := NewWriteTracker(new(countedRounds).Mark)
	var sessions sync.WaitGroup
	for i := range uint64(8) {
		sessions.Go(func() {
			var at *TableWrites
			for mark := range uint64(1000) {
				at = w.Note(at, "d", []lb.Tables{tables(uint16(i % 2))}, mark*8+i)
			}
		})
	}
	sessions.Wait()
	for i, round := range []uint64{7999, 8000} {
		if _, got := w.Last(nil, "d", tables(uint16(i))); got != round {
			t.Errorf("table %d: %d, want %d", i, got, round)
		}
	}
}

// BenchmarkWrites measures concurrent writes and reads by several sessions, with many of them per sampling
// round.
func BenchmarkWrites(b *testing.B) {
	w := NewWriteTracker(new(countedRounds).Mark)
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		var at *TableWrites
		set := []lb.Tables{tables(1, 2, 3)}
		for i := uint64(0); pb.Next(); i++ {
			at = w.Note(at, "d", set, i/64)
			at, _ = w.Last(at, "d", set[0])
		}
	})
}

// TestCommitsUnderWay checks that a commit in progress keeps reads of its tables, and only those, away from
// the standbys.
func TestCommitsUnderWay(t *testing.T) {
	w := NewWriteTracker(new(countedRounds).Mark)
	at := w.get("d")
	var a, b Commit
	want := func(tables lb.Tables, flies bool) {
		t.Helper()
		if _, round := w.Last(at, "d", tables); (round == core.InFlight) != flies {
			t.Errorf("%v: round %d, under way: %t", tables, round, flies)
		}
	}
	a.End() // end without begin must be harmless
	a.Begin(at, []lb.Tables{tables(1)}, 100)
	b.Begin(at, []lb.Tables{tables(1, 2)}, 101)
	want(tables(1), true)
	want(tables(3), false)
	want(lb.Tables{}, true)
	b.Begin(at, []lb.Tables{tables(2)}, 101) // the next batch of the same session replaces the first
	a.End()
	want(tables(1), false)
	want(tables(2), true)
	shared := []lb.Tables{{Shared: true}}
	a.Begin(w.EntryFor("other", shared), shared, 100)
	want(tables(1), true)
	a.End()
	want(tables(1), false)
	b.Begin(at, []lb.Tables{{}}, 101)
	want(tables(3), true)
	want(lb.Tables{Known: true, Schema: true}, true)
	want(tables(), false)
	b.End()
	want(lb.Tables{}, false)
	if a.pid.Load() != 0 || b.pid.Load() != 0 {
		t.Error("a process commits for nobody")
	}
}

// TestSteady checks that a table counts as written steadily only while its own commits keep ending.
func TestSteady(t *testing.T) {
	w := NewWriteTracker(new(countedRounds).Mark)
	at, to := w.get("d"), []lb.Tables{tables(1)}
	var stuck, quick Commit
	stuck.Begin(at, []lb.Tables{tables(1, 2)}, 100)
	quick.Begin(at, to, 101)
	quick.Begin(at, to, 101)
	before := monotonic.Now()
	if w.Steady(at, tables(1), before) {
		t.Error("a table is steady before any commit has ended")
	}
	quick.End()
	if !w.Steady(at, tables(1), before) {
		t.Error("a table is not steady right after a commit")
	}
	if w.Steady(at, tables(1, 2), before) {
		t.Error("another table's commit makes a table steady")
	}
	if w.Steady(at, tables(1), monotonic.Now()+int64(steadyGap)+1) {
		t.Error("a table stays steady although no commit ends")
	}
}

// TestEndingWriteIsNotMissed checks that a write counts as in flight or as completed at every moment after it has
// begun.
func TestEndingWriteIsNotMissed(t *testing.T) {
	w := NewWriteTracker((&countedRounds{}).Mark)
	at, to := w.get("a"), []lb.Tables{tables(0)}
	read := tables(make([]uint16, 64)...)
	for i := range read.Buckets { // the further tables widen the time between reading the rounds and the counts
		read.Buckets[i] = uint16(i)
	}
	const writes = 300_000
	var begun atomic.Uint64
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() {
		var c Commit
		for round := uint64(1); round <= writes; round++ {
			c.Begin(at, to, 1)
			begun.Store(round)
			w.Note(at, "a", to, round)
			c.End()
		}
	})
	for round := uint64(0); round < writes; {
		round = begun.Load()
		if _, got := w.Last(at, "a", read); got <= round {
			t.Fatalf("a read needs only round %d after the write of round %d has begun", got, round)
		}
	}
}

// TestLastSeen checks that LastSeen omits only the precautions, and no recorded or forgotten write.
func TestLastSeen(t *testing.T) {
	w := NewWriteTracker((&countedRounds{round: 9}).Mark)
	want := func(database string, of lb.Tables, round uint64) {
		t.Helper()
		if got := w.LastSeen(database, of); got != round {
			t.Errorf("LastSeen(%q, %v) = %d, want %d", database, of, got, round)
		}
	}
	presumed := func(table uint16) lb.Tables { return lb.Tables{Presumed: true, Buckets: []uint16{table}} }
	want("a", lb.Tables{}, 0)
	w.Note(nil, "a", []lb.Tables{tables(1), presumed(2)}, 10)
	want("a", presumed(1), 11)
	want("a", tables(2), 11)
	want("a", presumed(3), 0)
	want("a", lb.Tables{}, 11)
	w.Note(nil, "a", []lb.Tables{{}}, 11)
	want("a", tables(3), 12)
	want("a", tables(), 0)
	w.maxKeys = 1
	want("b", tables(1), 10)
	w.Note(nil, "a", []lb.Tables{{Shared: true}}, 12)
	want("b", tables(1), 13)
}
