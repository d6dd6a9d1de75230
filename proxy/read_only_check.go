package proxy

import (
	"time"

	"github.com/pgproxy/pgproxy/proxy/core"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
)

const (
	// maxReadOnlyWait is how long a statement of a read-only session on the primary waits for a catalog
	// reload.
	maxReadOnlyWait = 5 * time.Second
	// readOnlyRetry is how often a statement that waits for a catalog reload is checked again, in addition to
	// the check after each load.
	readOnlyRetry = 100 * time.Millisecond
)

// readOnlyWait is the state of a read-only session that waits for a catalog reload. All statements of a
// pipeline share one wait and its deadline.
type readOnlyWait struct {
	until int64 // deadline, in monotonic time
	// loads is the count of successful catalog loads at which the wait is over. It is two more than when the
	// wait began, because the next load to finish may have started before that.
	loads uint64
	retry *time.Timer
}

// CheckReadOnly decides whether the primary may run a query string for a read-only session. A query whose
// check depends on the catalog waits for a reload if the catalog is outdated, or may be missing a new object
// that the query names.
func (e *sessionEnv) CheckReadOnly(sql []byte) core.ReadOnlyCheck {
	// Read the number of completed loads before the catalog, so that the catalog is at least as new as that
	// count.
	readings := e.database.Catalog.Loads()
	known := e.database.Catalog.Get(e.time())
	v := e.database.ClassifyBy(known, sql, e.settings, e.scratch())

	// Discard a long-expired wait for the catalog. It is left over from an earlier statement.
	if w := e.catalogWait; w != nil && e.time() > w.until+int64(time.Second) {
		e.catalogWait = nil
	}
	w := e.catalogWait
	doubtful := known.Trust.Outdated() || v.Missing && known.Trust != catalog.TrustProven
	current := known.Catalog != nil && (!doubtful || w != nil && readings >= w.loads)
	switch {
	case (current || !v.Evaluates) && v.StaysReadOnly(sql, e.settings):
		return core.ReadOnlyProven
	case current || !v.Evaluates:
		return core.ReadOnlyUnproven
	case w == nil:
		s := e.session
		e.catalogWait = &readOnlyWait{
			until: e.time() + int64(maxReadOnlyWait), loads: e.database.Catalog.Loads() + 2,
			retry: time.AfterFunc(readOnlyRetry, func() { s.locked(s.noteProgress) }),
		}
	case e.time() < w.until:
		w.retry.Reset(readOnlyRetry)
	default:
		return core.ReadOnlyNoCatalog
	}
	e.database.Catalog.RecheckAfterLoad(e)
	return core.ReadOnlyPending
}
