package catalog

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// A database without sessions is not watched, so that it needs no connection. Its entry goes through these
// states:
//
//  1. Resting. The connection is closed, so any DDL may have run. The catalog counts as outdated and is not
//     loaded. It is kept only to make the next load cheap.
//  2. Waking. A session needs the catalog again, and Watch is opening a connection.
//  3. Awake. That attempt has ended. The catalog stays outdated until a load that began afterwards is complete.
const (
	awake uint32 = iota
	resting
	waking
)

// resumeWait is how long a new session waits for the catalog of a resting database. After that time, the
// session starts with the unconfirmed catalog (inquiry.go).
const resumeWait = 250 * time.Millisecond

// presence counts sessions, and records when the last one came or left.
type presence struct {
	sessions atomic.Int64
	changed  atomic.Int64 // monotonic time
}

func (p *presence) add(n int64) {
	p.changed.Store(monotonic.Now())
	p.sessions.Add(n)
}

// idle reports whether there has been no session for at least d.
func (p *presence) idle(d time.Duration) bool {
	return p.sessions.Load() == 0 && monotonic.Now()-p.changed.Load() >= int64(d)
}

// Enter records that a session of the database has begun. The database is watched until the session calls
// Leave, unless it is not used for watchIdle.
func (d *Entry) Enter() {
	d.present.add(1)
	d.cache.present.add(1)
}

// Leave records that a session of the database has ended.
func (d *Entry) Leave() {
	d.present.add(-1)
	d.cache.present.add(-1)
}

// Idle reports whether no database has had a session for at least the given time.
func (c *Cache) Idle(unused time.Duration) bool { return c.present.idle(unused) }

// CloseIdle stops watching the databases that have had no session for the given time. It does not block.
func (w *Watch) CloseIdle(unused time.Duration) {
	for _, d := range w.cache.entries() {
		// lastUsed covers a session that is still waiting for the catalog.
		if d.watching.Load() && d.present.idle(unused) && monotonic.Now()-d.lastUsed.Load() >= int64(unused) {
			(*d.stopWatching.Load())()
		}
	}
}

// rest records that Watch has stopped watching the database because it is not in use.
func (d *Entry) rest() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.listening, d.mu.gapUntil = 0, time.Time{}
	d.outdate(true)
	if d.resumed.Load() == nil {
		d.resumed.Store(new(make(chan struct{})))
	}
	// Clear watching first, so that wake cannot mistake the old connection for a new one.
	d.watching.Store(false)
	d.state.Store(resting)
}

// wake asks for a resting database to be watched again. It does not block.
func (d *Entry) wake() {
	if !d.state.CompareAndSwap(resting, waking) {
		return
	}
	d.lastUsed.Store(monotonic.Now())
	if !d.cache.Watch(d) {
		d.listenerAbsent()
	}
}

// awaitResume wakes a resting database and waits for its catalog, for at most resumeWait.
func (d *Entry) awaitResume(ctx context.Context, resumed <-chan struct{}) {
	d.Inquire() // so that this wait counts toward that of the first statement
	d.wake()
	await(ctx, resumed, resumeWait)
}

// finishResume releases the sessions in awaitResume after an attempt to load the catalog.
func (d *Entry) finishResume() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if resumed := d.resumed.Load(); resumed != nil && d.state.Load() == awake {
		d.resumed.Store(nil)
		close(*resumed)
	}
}
