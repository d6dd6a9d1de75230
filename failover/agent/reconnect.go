package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

const (
	// turnLength bounds how long a standby may take to stream again before the next one connects anew.
	reconnectTimeout = 10 * time.Second
	// turnLock is the key of the advisory lock that stands for a turn, in the database postgres of the source.
	reconnectLockKey = 0x706770726f7879 // "pgproxy"
)

// receiver is a walreceiver that streams.
type receiver struct {
	pid  string
	slot string // "": none
	name string // its application_name
}

// inTurn calls change, which has this standby connect to source anew, while no other standby does so, and returns when
// it streams again: what the primary acknowledges meanwhile is on the others. before is how it streams until then.
// Where source lets the role in for replication only nobody can wait.
func (a *Agent) reconnectExclusively(ctx context.Context, source *cluster.Backend, before receiver, change func() error) error {
	lockConn, err := a.connectTo(ctx, source, false)
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && !isTransient(pg.Code) {
		if err := change(); err != nil {
			return err
		}
		a.logReplacedSlot(before.slot, err)
		return nil
	}
	if err != nil {
		return err
	}
	defer closeConn(lockConn)
	// The server ends the turn of a host that is lost.
	_, err = queryRows(ctx, lockConn, fmt.Sprintf(`BEGIN; SET LOCAL lock_timeout = %d; SET LOCAL idle_in_transaction_session_timeout = %d;
		SELECT pg_advisory_xact_lock(%d)`, reconnectTimeout.Milliseconds(), 2*reconnectTimeout.Milliseconds(), reconnectLockKey))
	if err != nil {
		return fmt.Errorf("wait until another standby streams again: %w", err)
	}
	replaced, err := a.findReplacedSlot(ctx, lockConn, before)
	if err != nil {
		return err
	}
	if err := change(); err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, reconnectTimeout)
	defer cancel()
	if err := a.awaitStreaming(bounded, lockConn, a.slotOn(source), before.pid); err != nil {
		a.log.Warn("the standby does not stream again yet", "from", source.Name, "err", err)
		a.logReplacedSlot(before.slot, err)
		return nil
	}
	a.logReplacedSlot(before.slot, dropReplacedSlot(bounded, lockConn, replaced))
	return nil
}

// awaitStreaming waits until another receiver than the one of before streams, and the source, which turn is a session
// of, has sent it all that there is.
func (a *Agent) awaitStreaming(ctx context.Context, sourceConn execer, slot, before string) error {
	is := func(conn execer, sql string) func() (bool, error) {
		return func() (bool, error) {
			row, err := query(ctx, conn, sql)
			return err == nil && row[0] == "t", err
		}
	}
	err := pollUntil(ctx, is(&a.localConn, "SELECT EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming' AND pid <> "+before+")"))
	if err != nil || slot == "" {
		return err
	}
	// The view of the same rows is of the transaction's begin.
	return pollUntil(ctx, is(sourceConn, `SELECT EXISTS (SELECT FROM pg_stat_get_wal_senders() w JOIN pg_replication_slots s ON s.active_pid = w.pid
		WHERE s.slot_name = `+sqlquote.Literal(slot)+` AND coalesce(w.state, 'streaming') = 'streaming')`))
}
