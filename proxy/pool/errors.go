package pool

import (
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// ErrRetryable is wrapped by the pool's own errors that a change of the cluster state or the lease can
// resolve. On its own, it means that the backend was removed, went down or changed its role while a
// connection to it was being acquired, or that the pool has shut down or the lease has ended.
var ErrRetryable = errors.New("backend is currently unavailable")

var (
	// errNoPrimary means that the cluster state has no primary.
	errNoPrimary = fmt.Errorf("there is no primary: %w", ErrRetryable)
	// errDraining means that the primary is paused or being replaced, so no new work may start on it.
	errDraining = fmt.Errorf("the primary is paused or being replaced: %w", ErrRetryable)
	// errBackoff means that the primary is currently not accepting logins.
	errBackoff = fmt.Errorf("a recent login on the primary failed: %w", ErrRetryable)
	// errFull means that the limits allow no further connection, and the request does not want to wait.
	errFull = fmt.Errorf("the pool is full: %w", ErrRetryable)
	// ErrNoLease means that this member holds no lease and so may not use the primary.
	ErrNoLease = fmt.Errorf("this member holds no lease on the primary: %w", ErrRetryable)
)

// NoPrimary returns the error for a client whose statement has waited longer than hold.timeout for a primary.
func NoPrimary(state *cluster.State, timeout time.Duration) *pgwire.Error {
	why, hint := "no primary", ""
	if state.Restore != nil {
		why, hint = "a restore is under way, no primary", cause.RestoreHint
	} else if state.Paused != nil {
		why = "paused by an operator, no primary"
	}
	return &pgwire.Error{Code: pgerrcode.CannotConnectNow, Message: fmt.Sprintf("pgproxy: %s within %v", why, timeout), Hint: hint}
}

// MayRetry reports whether err is temporary. That is the case if err wraps ErrRetryable, or if the server was
// unreachable, closed the connection during the login, or reported that it is starting, stopping or has
// crashed.
func MayRetry(err error) bool {
	if errors.Is(err, ErrRetryable) {
		return true
	}
	if se, ok := errors.AsType[*pgwire.ServerError](err); ok {
		return se.Code == pgerrcode.CannotConnectNow || se.Code == pgerrcode.AdminShutdown || se.Code == pgerrcode.CrashShutdown
	}
	if _, ok := errors.AsType[*pgwire.Error](err); ok {
		return false
	}
	_, ok := errors.AsType[net.Error](err)
	return ok || errors.Is(err, net.ErrClosed) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}
