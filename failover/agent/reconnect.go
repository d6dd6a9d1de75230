package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// reconnectTimeout is how long a standby may take to resume streaming before the next standby is allowed
	// to reconnect.
	reconnectTimeout = 10 * time.Second
	// reconnectLockKey is the key of the advisory lock that lets only one standby reconnect at a time. The
	// lock is taken in the postgres database of the source.
	reconnectLockKey = 0x706770726f7879 // "pgproxy" in ASCII
)

// receiver describes a WAL receiver that is streaming.
type receiver struct {
	pid  string
	slot string // slot name; "" if the receiver uses no slot
	name string // application_name
}

// reconnectExclusively calls change, which makes this standby reconnect to source, and waits until the
// standby streams again. An advisory lock on source keeps the other standbys from reconnecting at the same
// time, so that they receive the commits that are acknowledged meanwhile. before describes the current WAL
// receiver.
//
// If source admits the role only for replication, the lock cannot be taken, and change is called without it.
func (a *Agent) reconnectExclusively(ctx context.Context, source *cluster.Backend, before receiver, change func() error) error {
	lockConn, err := a.connectTo(ctx, source, false)
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && !query.IsTransient(pg.Code) {
		if err := change(); err != nil {
			return err
		}
		a.slots.logReplaced(before.slot, err)
		return nil
	}
	if err != nil {
		return err
	}
	defer query.Close(lockConn)
	// The idle timeout makes the server release the lock if this host fails.
	_, err = query.Rows(ctx, lockConn, fmt.Sprintf(`BEGIN; SET LOCAL lock_timeout = %d; SET LOCAL idle_in_transaction_session_timeout = %d;
		SELECT pg_advisory_xact_lock(%d)`, reconnectTimeout.Milliseconds(), 2*reconnectTimeout.Milliseconds(), reconnectLockKey))
	if err != nil {
		return fmt.Errorf("wait for another standby to finish reconnecting: %w", err)
	}
	replaced, err := a.slots.findReplaced(ctx, lockConn, before)
	if err != nil {
		return err
	}
	if err := change(); err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, reconnectTimeout)
	defer cancel()
	if err := a.awaitStreaming(bounded, lockConn, a.slotOn(source), before.pid); err != nil {
		a.log.Warn("the standby has not resumed streaming yet", "from", source.Name, "err", err)
		a.slots.logReplaced(before.slot, err)
		return nil
	}
	a.slots.logReplaced(before.slot, dropReplacedSlot(bounded, lockConn, replaced))
	return nil
}

// awaitStreaming waits until a WAL receiver with a process ID other than before is streaming. If slot is not
// "", it also waits until that receiver has caught up with the source.
func (a *Agent) awaitStreaming(ctx context.Context, sourceConn query.Conn, slot, before string) error {
	is := func(conn query.Conn, sql string) func() (bool, error) {
		return func() (bool, error) {
			row, err := query.Row(ctx, conn, sql)
			return err == nil && row[0] == "t", err
		}
	}
	err := sleep.Until(ctx, is(a.server.Conn, "SELECT EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming' AND pid <> "+before+")"))
	if err != nil || slot == "" {
		return err
	}
	// Call the function directly, because pg_stat_replication would show the sessions as of the start of the
	// transaction.
	return sleep.Until(ctx, is(sourceConn, `SELECT EXISTS (SELECT FROM pg_stat_get_wal_senders() w JOIN pg_replication_slots s ON s.active_pid = w.pid
		WHERE s.slot_name = `+sqlquote.Literal(slot)+` AND coalesce(w.state, 'streaming') = 'streaming')`))
}
