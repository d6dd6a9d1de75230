package catalog

import (
	"errors"
	"time"

	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// yieldTime is how long a database stays without its listener after clients last needed the connection slot.
const yieldTime = 30 * time.Second

var (
	errWatchSuspended = errors.New("connection closed so that it does not block DROP DATABASE or a similar command")
	errNoRoom         = errors.New("clients need the connection slot")
	errNoTrigger      = errors.New("the database has no event trigger")
)

// Suspend closes the connection that listens for DDL in a database. It is reopened after watchSuspendTime, or sooner if
// the cluster state changes. Suspend does not block.
func (w *Watch) Suspend(database string) { w.interrupt(database, errWatchSuspended) }

// Yield gives up the listener of a database, or all listeners if database is "", for yieldTime. Meanwhile the database
// counts as having no event trigger. Yield does not block.
func (w *Watch) Yield(database string) {
	w.yielded.Store(database, monotonic.Now())
	w.interrupt(database, errNoRoom)
}

// yields reports whether a call of Yield still applies to d.
func (w *Watch) yields(d *Entry) bool {
	for _, key := range []string{"", d.database} {
		if at, ok := w.yielded.Load(key); ok && monotonic.Now()-at.(int64) < int64(yieldTime) {
			return true
		}
	}
	return false
}

// interrupt ends Watch.listen for a database, or for all if database is "".
func (w *Watch) interrupt(database string, why error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for d, end := range w.mu.cancels {
		if database == "" || database == d.database {
			end(why)
		}
	}
}
