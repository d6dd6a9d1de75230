package consistency

import (
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// WriteTracker records when any session of this member last wrote to each table. A read on a standby then has
// to wait only for the replay of writes to the tables that it uses.
type WriteTracker struct {
	boundedMap[string, TableWrites]
	shared      TableWrites   // writes that may have changed cluster-wide objects such as roles; they affect every database
	sharedCount atomic.Uint32 // number of writes recorded in shared
	forgot      atomic.Bool   // true after the first eviction
}

// TableWrites records the last writes to the tables of one database. A write is stored as the number of the
// first round of WAL position sampling that is certain to include it. That is 1 + the value of Sampler.Mark
// when the server's response was read. Sessions keep a pointer to the TableWrites and use it without a lock.
type TableWrites struct {
	evicted  atomic.Bool              // true after eviction from the WriteTracker
	inFlight atomic.Pointer[inFlight] // nil until a commit is tracked under synchronous replication
	_        [120]byte                // padding that keeps the frequently written fields below on other cache lines
	any      atomic.Uint64            // last write to any table
	unknown  atomic.Uint64            // last write whose target tables are unknown
	opaque   atomic.Uint64            // like unknown, but without the writes that LastSeen ignores
	tables   [lb.TableBuckets]atomic.Uint64
}

// maxDatabases limits the number of databases in a WriteTracker, which take 8 kB each. Beyond that, each new
// database evicts another one. An evicted database is treated as if all its tables had just been written.
const maxDatabases = 1000

// NewWriteTracker returns an empty WriteTracker. mark returns the number of the most recently started round of
// WAL position sampling.
func NewWriteTracker(mark func() uint64) *WriteTracker {
	w := new(WriteTracker)
	w.boundedMap = boundedMap[string, TableWrites]{
		maxKeys: maxDatabases,
		newValue: func() *TableWrites { // earlier writes are unknown, so assume that everything was just written
			t, round := new(TableWrites), mark()+1
			t.any.Store(round)
			t.unknown.Store(round)
			if w.forgot.Load() {
				t.opaque.Store(round)
			}
			return t
		},
		onEvict: func(t *TableWrites) {
			w.forgot.Store(true)
			t.evicted.Store(true)
		},
	}
	return w
}

// storeMax atomically stores round in *at, unless *at already holds a larger value. That can happen because
// two sessions may report their writes out of order.
func storeMax(at *atomic.Uint64, round uint64) {
	for old := at.Load(); old < round && !at.CompareAndSwap(old, round); old = at.Load() {
	}
}

// Note records writes to tables and returns the database's entry for the session to cache. To save a map
// lookup, the session passes that entry as at in its next call, or nil on the first call. A write to
// cluster-wide objects is recorded in w.shared instead, and at is returned unchanged.
func (w *WriteTracker) Note(at *TableWrites, database string, tables []lb.Tables, mark uint64) *TableWrites {
	if changesShared(tables) {
		w.shared.note(tables, mark+1)
		w.sharedCount.Add(1)
		return at
	}
	for {
		if at != nil {
			at.note(tables, mark+1)
			// Retry if the entry has been evicted. An eviction after this check is harmless, because a new
			// entry treats all tables as just written.
			if !at.evicted.Load() {
				return at
			}
		}
		at = w.get(database)
	}
}

// SharedWrites returns the number of writes to cluster-wide objects, such as role memberships, and a round of WAL
// position sampling that includes them all.
func (w *WriteTracker) SharedWrites() (count uint32, round uint64) {
	return w.sharedCount.Load(), w.shared.any.Load()
}

// EntryFor returns the entry that tracks writes to tables: the shared entry if they include cluster-wide
// objects, and otherwise that of the database.
func (w *WriteTracker) EntryFor(database string, tables []lb.Tables) *TableWrites {
	if changesShared(tables) {
		return &w.shared
	}
	return w.get(database)
}

func changesShared(tables []lb.Tables) bool {
	return slices.ContainsFunc(tables, func(t lb.Tables) bool { return t.Shared })
}

func (t *TableWrites) note(tables []lb.Tables, round uint64) {
	storeMax(&t.any, round)
	for _, set := range tables {
		if !set.Known {
			storeMax(&t.unknown, round)
			if !set.Presumed {
				storeMax(&t.opaque, round)
			}
		}
		for _, i := range set.Buckets {
			storeMax(&t.tables[i%lb.TableBuckets], round)
		}
	}
}

// Last returns the database's entry, and how far a standby must have caught up to serve a read of tables. The
// latter is the number of a round of WAL position sampling, or core.InFlight if a commit to those tables
// is in progress. at is the session's cached entry, or nil.
func (w *WriteTracker) Last(at *TableWrites, database string, tables lb.Tables) (*TableWrites, uint64) {
	for {
		if at != nil {
			// A write is noted before it stops counting as in flight. Read in the opposite order, so that a write
			// that ends in between is not missed.
			round := uint64(core.InFlight)
			if !at.inFlight.Load().has(tables, never) && !w.shared.inFlight.Load().has(tables, never) {
				round = max(at.last(tables), w.shared.last(tables))
			}
			if !at.evicted.Load() {
				return at, round
			}
		}
		at = w.get(database)
	}
}

// steadyGap is the longest time between two completed writes to a table that counts as written steadily.
const steadyGap = 100 * time.Millisecond

// Steady reports whether each of the tables that has a commit in progress is written steadily. Such a table may never be
// without one, but its commits are not stuck. at is the entry that Last has returned.
func (w *WriteTracker) Steady(at *TableWrites, tables lb.Tables, now int64) bool {
	return !at.inFlight.Load().has(tables, now-int64(steadyGap)) && !w.shared.inFlight.Load().has(tables, never)
}

func (t *TableWrites) last(tables lb.Tables) uint64 {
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

// LastSeen is like Last, but omits two precautions that would stop all reads while no WAL position can be sampled. It
// assumes no writes from before this process, and it trusts lb.Tables.Presumed, because the loss of the primary also ends
// the connection that listens for DDL. It ignores commits in progress, which no client knows to have succeeded.
func (w *WriteTracker) LastSeen(database string, tables lb.Tables) uint64 {
	return max(w.get(database).lastSeen(tables), w.shared.lastSeen(tables))
}

func (t *TableWrites) lastSeen(tables lb.Tables) uint64 {
	round := t.opaque.Load()
	switch {
	case !tables.Known && !tables.Presumed:
		for i := range t.tables {
			round = max(round, t.tables[i].Load())
		}
	case len(tables.Buckets) == 0 && !tables.Schema:
		return 0
	}
	for _, i := range tables.Buckets {
		round = max(round, t.tables[i%lb.TableBuckets].Load())
	}
	return round
}

// inFlight counts the commits in progress for each table of a database.
type inFlight struct {
	any, unknown commitCount
	tables       [lb.TableBuckets]commitCount
}

type commitCount struct {
	running atomic.Int32
	ended   atomic.Int64 // monotonic time at which the last one ended; 0 if none has
}

// never is later than any monotonic time.
const never = math.MaxInt64

// stays reports whether a commit is in progress, and none has ended since the given time.
func (c *commitCount) stays(since int64) bool {
	return c.running.Load() > 0 && c.ended.Load() < max(since, 1)
}

// each calls do for the counts that a commit to the tables affects.
func (f *inFlight) each(sets []lb.Tables, do func(*commitCount)) {
	do(&f.any)
	for _, set := range sets {
		if !set.Known {
			do(&f.unknown)
		}
		for _, i := range set.Buckets {
			do(&f.tables[i%lb.TableBuckets])
		}
	}
}

// has reports whether a commit in progress may affect a read of tables. It ignores a table to which another commit has
// ended since the given time.
func (f *inFlight) has(tables lb.Tables, since int64) bool {
	if f == nil || f.any.running.Load() == 0 {
		return false
	}
	if !tables.Known {
		return f.any.stays(since)
	}
	found := (len(tables.Buckets) > 0 || tables.Schema) && f.unknown.stays(since)
	for _, i := range tables.Buckets {
		found = found || f.tables[i%lb.TableBuckets].stays(since)
	}
	return found
}

// Commit is the commit that one session has in progress.
type Commit struct {
	at     *inFlight // the counters that include this commit; nil if none is in progress
	tables []lb.Tables
	pid    atomic.Uint32 // ID of the committing server process; 0 if none
}

// Begin records a commit in progress to tables, replacing the session's previous one.
func (c *Commit) Begin(t *TableWrites, tables []lb.Tables, pid uint32) {
	at := t.inFlight.Load()
	if at == nil {
		t.inFlight.CompareAndSwap(nil, new(inFlight))
		at = t.inFlight.Load()
	}
	at.each(tables, func(n *commitCount) { n.running.Add(1) })
	if c.at != nil {
		c.at.each(c.tables, func(n *commitCount) { n.running.Add(-1) })
	}
	c.at, c.tables = at, append(c.tables[:0], tables...)
	c.pid.Store(pid)
}

// End records that the session has no commit in progress.
func (c *Commit) End() {
	if c.at != nil {
		now := monotonic.Now()
		c.at.each(c.tables, func(n *commitCount) {
			n.ended.Store(now)
			n.running.Add(-1)
		})
		c.at = nil
		c.pid.Store(0)
	}
}

// PID returns the ID of the committing server process, or 0 if there is none. Any goroutine may call it.
func (c *Commit) PID() uint32 { return c.pid.Load() }
