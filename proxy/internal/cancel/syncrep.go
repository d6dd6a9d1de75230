package cancel

import (
	"context"
	"errors"
	"net"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// waitEventQuery returns the wait event of a server process, and whether that process's activity is visible
// to the monitor role.
const waitEventQuery = `SELECT coalesce(wait_event, ''), coalesce(state <> 'disabled', false)
FROM pg_stat_activity WHERE pid = $1`

var errWaitEventHidden = errors.New("the monitor role cannot see the wait event of the server process")

// syncRepChecker queries the primary to find out whether a server process is waiting for a synchronous
// standby to confirm its commit. If that wait is canceled, PostgreSQL makes the commit visible although no
// standby may have it, so a failover could lose it. A syncRepChecker is safe for concurrent use.
type syncRepChecker struct {
	state     func() *cluster.State
	connector *backend.Connector

	// lock guards conn and closed. It is a channel so that a context can cancel the wait for it.
	lock   chan struct{}
	conn   *backend.MonitorConn // kept open, because a server at max_connections would refuse a new one
	closed bool
}

func newSyncRepChecker(state func() *cluster.State, to *backend.Connector) *syncRepChecker {
	return &syncRepChecker{state: state, connector: to, lock: make(chan struct{}, 1)}
}

// forbidsCancel reports whether a CancelRequest for serverConn must be withheld because its process is
// waiting for a synchronous standby. It sends no query if replication is asynchronous. If the check fails, it
// returns true and the error.
func (w *syncRepChecker) forbidsCancel(ctx context.Context, serverConn *pool.LeasedConn) (forbidden bool, err error) {
	if serverConn.Term == nil || w.state().Sync.Method == cluster.SyncNone {
		return false, nil
	}
	ctx, done := context.WithTimeout(ctx, w.connector.Patience)
	defer done()
	waits, err := w.inSyncRepWait(ctx, serverConn)
	return waits || err != nil, err
}

func (w *syncRepChecker) inSyncRepWait(ctx context.Context, serverConn *pool.LeasedConn) (waits bool, err error) {
	select {
	case w.lock <- struct{}{}:
		defer func() { <-w.lock }()
	case <-ctx.Done():
		return false, ctx.Err()
	}
	if w.closed {
		return false, net.ErrClosed
	}
	if t := serverConn.Term; w.conn == nil || !w.conn.Current(t) {
		w.closeConn()
		b := cluster.Backend{Name: serverConn.Backend, Address: serverConn.Address}
		if w.conn, err = w.connector.OpenMonitor(ctx, b, t, "", w.connector.Patience); err != nil {
			return false, err
		}
	}
	var event string
	var visible bool
	err = w.conn.QueryRow(ctx, waitEventQuery, int32(serverConn.PID)).Scan(&event, &visible)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return false, nil // the server process has exited
	case err != nil:
		return false, err
	case !visible:
		return false, errWaitEventHidden
	}
	return event == "SyncRep", nil
}

// closeConn closes the monitor connection. w.lock must be held.
func (w *syncRepChecker) closeConn() {
	if w.conn != nil {
		w.conn.Close()
		w.conn = nil
	}
}

// closeIdle closes the monitor connection, unless a check is using it.
func (w *syncRepChecker) closeIdle() {
	select {
	case w.lock <- struct{}{}:
		w.closeConn()
		<-w.lock
	default:
	}
}

// close closes the monitor connection. Later checks fail with net.ErrClosed.
func (w *syncRepChecker) close() {
	w.lock <- struct{}{}
	defer func() { <-w.lock }()
	w.closeConn()
	w.closed = true
}
