package backend

import (
	"errors"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/timing"
)

// leaseWait is how long logins wait after the monitor has first found the member without a lease. A member learns of
// a new primary shortly before it receives the lease. A member that stays without one refuses logins at once.
const leaseWait = timing.MaxReportInterval

// noTermError is an error of Deps.Term, with the time at which these errors began.
type noTermError struct {
	err   error
	since time.Time
}

func (e *noTermError) Error() string { return e.err.Error() }
func (e *noTermError) Unwrap() error { return e.err }

// term calls Deps.Term, and returns its error as a *noTermError.
func (m *monitor) term(b cluster.Backend) (Term, error) {
	t, err := m.connector.deps.Term(b)
	if err == nil {
		if t != nil {
			m.noTermSince.Store(nil)
		}
		return t, nil
	}
	now := time.Now()
	since := m.noTermSince.Load()
	if since == nil {
		since = &now
		m.noTermSince.CompareAndSwap(nil, since)
	}
	return nil, &noTermError{err, *since}
}

// awaitsLease reports whether a lookup has failed for want of a lease that may be about to arrive.
func awaitsLease(err error) bool {
	missing, ok := errors.AsType[*noTermError](err)
	return ok && time.Since(missing.since) < leaseWait
}
