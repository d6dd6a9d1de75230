package proxy

import (
	"context"
	"errors"
	"net"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// commitWaitQuery tells what a process waits for, and whether the monitor may know.
const waitEventQuery = `SELECT coalesce(wait_event, ''), coalesce(state <> 'disabled', false)
FROM pg_stat_activity WHERE pid = $1`

var errWaitEventHidden = errors.New("the server does not say what the process waits for")

// commitWaits asks the primary whether a process waits for a synchronous standby to
// confirm its commit. PostgreSQL makes a commit that is cancelled then visible although
// no standby may have it: after a failover it would be gone. It is safe for concurrent
// use.
type syncRepChecker struct {
	cluster   Cluster
	connector *backend.Connector

	// lock is full while somebody uses what follows. It is one that a context ends the wait for.
	lock   chan struct{}
	conn   *backend.MonitorConn // kept open, for a server that is full takes no new one
	closed bool
}

func newSyncRepChecker(c Cluster, to *backend.Connector) *syncRepChecker {
	return &syncRepChecker{cluster: c, connector: to, lock: make(chan struct{}, 1)}
}

// forbidsCancel reports that the server of a loan must not be told to cancel what it
// does, which may be a commit. Without synchronous standbys it costs nothing. err is why
// the server was not asked or did not answer; then it is to be feared.
func (w *syncRepChecker) forbidsCancel(ctx context.Context, serverConn *pool.LeasedConn) (forbidden bool, err error) {
	if serverConn.Term == nil || w.cluster.State().Sync.Method == cluster.SyncNone {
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
	if t := termOf(serverConn.Term); w.conn == nil || !w.conn.Current(t) {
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
		return false, nil // it has ended
	case err != nil:
		return false, err
	case !visible:
		return false, errWaitEventHidden
	}
	return event == "SyncRep", nil
}

// drop closes the connection; the lock is held.
func (w *syncRepChecker) closeConn() {
	if w.conn != nil {
		w.conn.Close()
		w.conn = nil
	}
}

// close ends the connection; who asks afterwards gets no answer.
func (w *syncRepChecker) close() {
	w.lock <- struct{}{}
	defer func() { <-w.lock }()
	w.closeConn()
	w.closed = true
}
