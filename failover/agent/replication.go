package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/libpq"
)

const (
	// settingWait bounds how long a reload may take to be seen.
	reloadTimeout = 5 * time.Second
	// detachWait bounds how long a walreceiver may take to end.
	detachTimeout = 5 * time.Second
	// promoteWait bounds the answer of a server that is being promoted.
	promoteQueryTimeout = time.Minute
	// checkpointWait bounds a checkpoint.
	checkpointTimeout = 10 * time.Minute
)

// detach cuts the standby off: no primary_conninfo, its walreceiver seen gone, and the end of its log known.
func (a *Agent) detach(ctx context.Context) error {
	if err := a.setUpstream(ctx, "", ""); err != nil {
		return fmt.Errorf("detach standby: %w", err)
	}
	bounded, cancel := context.WithTimeout(ctx, detachTimeout)
	defer cancel()
	err := pollUntil(bounded, func() (bool, error) {
		row, err := query(bounded, &a.localConn, "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'walreceiver'")
		return err == nil && row[0] == "0", err
	})
	if err != nil {
		return fmt.Errorf("detach standby: wait for the end of its walreceiver: %w", err)
	}
	if err := a.findWALEnd(ctx); err != nil {
		return fmt.Errorf("detach standby: %w", err)
	}
	return nil
}

// follow points a running standby at source.
func (a *Agent) follow(ctx context.Context, source *cluster.Backend) error {
	err := a.reconnect(ctx, source, func() error {
		return a.setUpstream(ctx, a.conninfo(source), a.slotOn(source))
	})
	if err != nil {
		return fmt.Errorf("follow %s: %w", source.Name, err)
	}
	return nil
}

// reconnect calls change, which has a running standby connect to source anew. One that streams goes on as it does until
// source was seen to let it in and to have its slot, and lets go of the log that it gets while no other standby does.
func (a *Agent) reconnect(ctx context.Context, source *cluster.Backend, change func() error) error {
	receivers, err := queryRows(ctx, &a.localConn, "SELECT pid, slot_name, conninfo FROM pg_stat_wal_receiver WHERE status = 'streaming'")
	if err != nil {
		return err
	}
	streams := len(receivers) > 0
	if !streams && a.commitsMayWait(source) {
		return change()
	}
	if err := a.reserveSlot(ctx, source); err != nil && streams {
		return fmt.Errorf("it would not stream any more: %w", err)
	}
	if !streams {
		return change()
	}
	r := receivers[0]
	return a.reconnectExclusively(ctx, source, receiver{pid: r[0], slot: r[1], name: libpq.ReceiverName(r[2])}, change)
}

// awaited reports that commits of the new primary source may wait for this standby, which has its slot there. To log in to ask for
// that would take longer than to stream.
func (a *Agent) commitsMayWait(source *cluster.Backend) bool {
	o := a.deps.Observations()[source.Name]
	return a.deps.State().Guarantee != nil && time.Since(o.At) < maxObservationAge &&
		slices.ContainsFunc(o.KeepsLog, func(s cluster.Slot) bool { return s.Name == a.slotOn(source) })
}

// transient reports whether a server that refuses with this code may not do so a little later.
func isTransient(code string) bool {
	return code == pgerrcode.CannotConnectNow || code == pgerrcode.TooManyConnections || code == pgerrcode.AdminShutdown
}

// setUpstream changes where a running standby gets its log from, and waits until the
// server has taken it over: a session takes a new setting over after the postmaster
// has, which has told the startup process by then. It asks in the session that is kept: the server may let nobody in any more.
func (a *Agent) setUpstream(ctx context.Context, conninfo, slot string) error {
	if err := a.alterSystem(ctx, []setting{{"primary_slot_name", slot}, {"primary_conninfo", conninfo}}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	err := pollUntil(ctx, func() (bool, error) {
		row, err := query(ctx, &a.localConn, "SELECT current_setting('primary_conninfo'), current_setting('primary_slot_name')")
		return err == nil && row[0] == conninfo && row[1] == slot, err
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return errors.New("primary_conninfo stays as it was: it is set in another place than postgresql.auto.conf")
	}
	return err
}

// checkpoint makes one and waits for it.
func (a *Agent) checkpoint(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	conn, err := a.connect(ctx)
	if err != nil {
		return err
	}
	defer closeConn(conn)
	if _, err := queryRows(ctx, conn, "CHECKPOINT"); err != nil {
		return fmt.Errorf("make checkpoint: %w", err)
	}
	return nil
}

// checkpointOn makes one on source, which pg_rewind goes by: without it source's
// control file still has the timeline of before its promotion, and pg_rewind says
// that no rewind is required (measured on 15). Where the replication role may not
// make one (before PostgreSQL 15), source's own agent does after its promotion.
func (a *Agent) checkpointOn(ctx context.Context, source *cluster.Backend, timeline uint32) error {
	ctx, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	conn, err := a.connectTo(ctx, source, false)
	if err != nil {
		return err
	}
	defer closeConn(conn)
	_, denied := queryRows(ctx, conn, "CHECKPOINT")
	if pg, ok := errors.AsType[*pgconn.PgError](denied); denied != nil && (!ok || pg.Code != pgerrcode.InsufficientPrivilege) {
		return fmt.Errorf("make checkpoint on %s: %w", source.Name, denied)
	}
	err = pollUntil(ctx, func() (bool, error) {
		row, err := query(ctx, conn, "SELECT timeline_id FROM pg_control_checkpoint()")
		if err != nil {
			return false, err
		}
		r := rowReader{row: row}
		return r.number() >= uint64(timeline), r.err
	})
	if err != nil {
		return fmt.Errorf("wait for a checkpoint on %s: %w", source.Name, err)
	}
	return nil
}

// logGone asks source for the log that a standby needs next, as its walreceiver
// would, and tells whether it was removed. segment is the size of a log file.
func (a *Agent) walRemovedOn(ctx context.Context, source *cluster.Backend, end cluster.LSN, timeline uint32, segment uint64) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*connectTimeout)
	defer cancel()
	conn, err := a.connectTo(ctx, source, true)
	if err != nil {
		return false, err
	}
	defer closeConn(conn)
	from := end - end%cluster.LSN(max(1, segment))
	conn.Frontend().SendQuery(&pgproto3.Query{String: fmt.Sprintf("START_REPLICATION PHYSICAL %s TIMELINE %d", from, timeline)})
	if err := conn.Frontend().Flush(); err != nil {
		return false, fmt.Errorf("ask %s for log: %w", source.Name, err)
	}
	for {
		msg, err := conn.ReceiveMessage(ctx)
		if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
			return isWALRemovedError(pg.Code, pg.Message), nil
		}
		if err != nil {
			return false, fmt.Errorf("ask %s for log: %w", source.Name, err)
		}
		switch m := msg.(type) {
		case *pgproto3.ErrorResponse:
			return isWALRemovedError(m.Code, m.Message), nil
		case *pgproto3.CopyData:
			if len(m.Data) > 0 && m.Data[0] == 'w' {
				return false, nil // it has it
			}
		case *pgproto3.CopyDone, *pgproto3.ReadyForQuery:
			return false, nil
		}
	}
}

// removed reports whether a walsender's error is that of a file that is gone: the code
// is that of ENOENT.
func isWALRemovedError(code, message string) bool {
	return code == pgerrcode.UndefinedFile || strings.Contains(message, "has already been removed")
}
