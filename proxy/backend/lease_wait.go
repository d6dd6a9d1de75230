package backend

import (
	"errors"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// leaseWait is how long logins wait after the monitor has first found the member without a lease. A member learns of
// a new primary shortly before it receives the lease. A member that stays without one refuses logins at once,
// unless failover.tolerance prolongs the wait.
const leaseWait = timing.MaxReportInterval

// noTermError is an error of Deps.Term, with the time until which logins wait for a lease.
type noTermError struct {
	err   error
	until time.Time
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
	return nil, m.noTerm(err, *since)
}

// noTerm wraps an error of a member that has been without a lease since the given time.
func (m *monitor) noTerm(err error, since time.Time) error {
	return &noTermError{err, since.Add(m.connector.deps.State().Timers().Tolerating(leaseWait))}
}

// awaitsLease reports whether a lookup has failed for want of a lease that may be about to arrive.
func awaitsLease(err error) bool {
	missing, ok := errors.AsType[*noTermError](err)
	return ok && time.Now().Before(missing.until)
}
