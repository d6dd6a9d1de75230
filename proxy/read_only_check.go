package proxy

import (
	"time"

	"github.com/pgproxy/pgproxy/proxy/session"
)

const (
	// maxReadOnlyWait is how long a statement of a read-only session waits on the primary for the catalog.
	maxReadOnlyWait = 5 * time.Second
	// readOnlyRetry is how often it is checked again meanwhile, besides after each reading.
	readOnlyRetry = 100 * time.Millisecond
)

// readOnlyWait is the wait of a read-only session for a reading of the catalog. It counts for the whole batch.
type readOnlyWait struct {
	until int64  // monotonic time
	loads uint64 // the count of readings after one that began during the wait
	retry *time.Timer
}

// CheckReadOnly tells whether the primary may run a text for a read-only session. If the catalog is outdated, or may
// lack something new that the text names, the text waits for the next reading.
func (e *sessionEnv) CheckReadOnly(sql []byte) session.ReadOnlyCheck {
	readings := e.catalog.loads.Load() // before the catalog, which is then at least as new
	known := e.catalog.get(e.time())
	buf, _ := scratches.Get().(*scratch)
	defer scratches.Put(buf)
	v := e.shared.classifier.Load().Classify(known.catalog, e.settings, sql, &buf.Scratch)

	if w := e.catalogWait; w != nil && e.time() > w.until+int64(time.Second) { // the batch has gone on since
		e.catalogWait = nil
	}
	w := e.catalogWait
	doubtful := known.trust.outdated() || v.Missing && known.trust != trustProven
	current := known.catalog != nil && (!doubtful || w != nil && readings >= w.loads)
	switch {
	case (current || !v.Evaluates) && v.StaysReadOnly(sql, e.settings):
		return session.ReadOnlyProven
	case current || !v.Evaluates:
		return session.ReadOnlyUnproven
	case w == nil:
		s := e.session
		e.catalogWait = &readOnlyWait{
			until: e.time() + int64(maxReadOnlyWait), loads: e.catalog.loads.Load() + 2,
			retry: time.AfterFunc(readOnlyRetry, func() { s.locked(s.noteProgress) }),
		}
	case e.time() < w.until:
		w.retry.Reset(readOnlyRetry)
	default:
		return session.ReadOnlyNoCatalog
	}
	e.catalog.recheckAfterLoad(e.session)
	return session.ReadOnlyPending
}
