package proxy

import (
	"slices"
	"sync/atomic"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/session"
)

// writes remembers when the tables of each database were written to last, by anybody, so that a
// read on a standby waits for those only which it needs.
type writeTracker struct {
	boundedMap[string, tableWrites]
	shared tableWrites // those that may have changed what all databases share: they count for each
}

// tableWrites is the last writes to the tables of a database: each 1 + Sampler.Mark when the
// answer was read, which is the round of sampling that has it for sure. Sessions keep it, and
// read and write it without a lock.
type tableWrites struct {
	evicted  atomic.Bool              // another one has taken its place, or will
	inFlight atomic.Pointer[inFlight] // nil: commits have not waited for standbys yet
	_        [120]byte                // what follows is written all the time
	any      atomic.Uint64            // the last write
	unknown  atomic.Uint64            // the last one of which it is not known to what
	tables   [lb.TableBuckets]atomic.Uint64
}

// maxDatabases bounds the databases remembered, at 8 kB each. With more, one of them is forgotten
// for each new one: then it counts as if all of it had just been written to.
const maxDatabases = 1000

func newWriteTracker(s Sampler) *writeTracker {
	return &writeTracker{boundedMap: boundedMap[string, tableWrites]{
		maxKeys: maxDatabases,
		newValue: func() *tableWrites { // what was written before is unknown
			t, round := new(tableWrites), s.Mark()+1
			t.any.Store(round)
			t.unknown.Store(round)
			return t
		},
		onEvict: func(t *tableWrites) { t.evicted.Store(true) },
	}}
}

// raise takes the mark of a write, unless that of a later one is there: the marks of two sessions
// may come out of order.
func storeMax(at *atomic.Uint64, round uint64) {
	for old := at.Load(); old < round && !at.CompareAndSwap(old, round); old = at.Load() {
	}
}

// note remembers writes. at is what the session's last call has returned; nil: this is the first.
func (w *writeTracker) note(at *tableWrites, database string, tables []lb.Tables, mark uint64) *tableWrites {
	if changesShared(tables) {
		w.shared.note(tables, mark+1)
		return at
	}
	for {
		if at != nil {
			at.note(tables, mark+1)
			// What takes its place is made later, and begins with a later mark.
			if !at.evicted.Load() {
				return at
			}
		}
		at = w.get(database)
	}
}

// of returns where the commits of such writes are counted.
func (w *writeTracker) of(database string, tables []lb.Tables) *tableWrites {
	if changesShared(tables) {
		return &w.shared
	}
	return w.get(database)
}

func changesShared(tables []lb.Tables) bool {
	return slices.ContainsFunc(tables, func(t lb.Tables) bool { return t.Shared })
}

func (t *tableWrites) note(tables []lb.Tables, round uint64) {
	storeMax(&t.any, round)
	for _, set := range tables {
		if !set.Known {
			storeMax(&t.unknown, round)
		}
		for _, i := range set.Buckets {
			storeMax(&t.tables[i%lb.TableBuckets], round)
		}
	}
}

// last returns the round that a read of these tables needs. at is as in note.
func (w *writeTracker) last(at *tableWrites, database string, tables lb.Tables) (*tableWrites, uint64) {
	for {
		if at != nil {
			round := max(at.last(tables), w.shared.last(tables))
			if at.inFlight.Load().has(tables) || w.shared.inFlight.Load().has(tables) {
				round = session.InFlight
			}
			if !at.evicted.Load() {
				return at, round
			}
		}
		at = w.get(database)
	}
}

func (t *tableWrites) last(tables lb.Tables) uint64 {
	if !tables.Known {
		return t.any.Load()
	}
	if len(tables.Buckets) == 0 && !tables.Schema {
		return 0
	}
	round := t.unknown.Load()
	for _, i := range tables.Buckets {
		round = max(round, t.tables[i%lb.TableBuckets].Load())
	}
	return round
}

// inFlight counts the commits under way that write to each table of a database.
type inFlight struct {
	any, unknown atomic.Int32
	tables       [lb.TableBuckets]atomic.Int32
}

func (f *inFlight) add(sets []lb.Tables, n int32) {
	f.any.Add(n)
	for _, set := range sets {
		if !set.Known {
			f.unknown.Add(n)
		}
		for _, i := range set.Buckets {
			f.tables[i%lb.TableBuckets].Add(n)
		}
	}
}

// has reports a commit that a read of these tables may see.
func (f *inFlight) has(tables lb.Tables) bool {
	if f == nil || f.any.Load() == 0 {
		return false
	}
	if !tables.Known {
		return true
	}
	found := (len(tables.Buckets) > 0 || tables.Schema) && f.unknown.Load() > 0
	for _, i := range tables.Buckets {
		found = found || f.tables[i%lb.TableBuckets].Load() > 0
	}
	return found
}

// sessionCommit is what one session is committing. Its pid may be read by anybody.
type sessionCommit struct {
	at     *inFlight // nil: nothing
	tables []lb.Tables
	pid    atomic.Uint32 // of the server process; 0: none
}

// begin replaces what the session was committing.
func (c *sessionCommit) begin(t *tableWrites, tables []lb.Tables, pid uint32) {
	at := t.inFlight.Load()
	if at == nil {
		t.inFlight.CompareAndSwap(nil, new(inFlight))
		at = t.inFlight.Load()
	}
	at.add(tables, 1)
	c.end()
	c.at, c.tables = at, append(c.tables[:0], tables...)
	c.pid.Store(pid)
}

// end ends it.
func (c *sessionCommit) end() {
	if c.at != nil {
		c.at.add(c.tables, -1)
		c.at = nil
		c.pid.Store(0)
	}
}
