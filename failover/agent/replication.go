package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// detachTimeout limits the wait for a WAL receiver to exit. After detachGrace, the agent terminates it.
	detachTimeout, detachGrace = 5 * time.Second, 100 * time.Millisecond
	// promoteQueryTimeout limits one round of queries to a server that is being promoted.
	promoteQueryTimeout = time.Minute
	// checkpointStall is how long a local checkpoint may make no progress.
	checkpointStall = time.Minute
	// checkpointTimeout limits one wait for slow work on another server. That work continues, and the step is retried.
	checkpointTimeout = 10 * time.Minute
)

// detach disconnects the standby from its primary. It empties primary_conninfo, waits for the WAL receiver to
// exit, and determines the end of the standby's WAL.
func (a *Agent) detach(ctx context.Context) error {
	if err := a.setUpstream(ctx, "", ""); err != nil {
		return fmt.Errorf("detach standby: %w", err)
	}
	bounded, cancel := context.WithTimeout(ctx, detachTimeout)
	defer cancel()
	began := time.Now()
	err := sleep.Until(bounded, func() (bool, error) {
		// The startup process ends the WAL receiver only when it has replayed all WAL that it has. The receiver flushes
		// its WAL when it exits. If the signal fails, the wait times out.
		if time.Since(began) > detachGrace {
			_ = pgproc.Each(a.server.DataDir(), "walreceiver", func(pid int, _ string) error { return datadir.Signal(pid, syscall.SIGTERM) })
		}
		row, err := query.Row(bounded, a.server.Conn, "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'walreceiver'")
		return err == nil && row[0] == "0", err
	})
	if err != nil {
		return fmt.Errorf("detach standby: wait for the WAL receiver to exit: %w", err)
	}
	if err := a.findWALEnd(ctx); err != nil {
		return fmt.Errorf("detach standby: %w", err)
	}
	return nil
}

// follow makes a running standby replicate from source.
func (a *Agent) follow(ctx context.Context, source *cluster.Backend) error {
	err := a.reconnect(ctx, source, func() error {
		return a.setUpstream(ctx, a.conninfo(source), a.slotOn(source))
	})
	if err != nil {
		return fmt.Errorf("follow %s: %w", source.Name, err)
	}
	return nil
}

// reconnect calls change, which makes a running standby open a new connection to source. If the standby is
// streaming, reconnect first verifies that source accepts its login and has its slot. It also ensures that
// only one standby at a time interrupts its stream.
func (a *Agent) reconnect(ctx context.Context, source *cluster.Backend, change func() error) error {
	receivers, err := query.Rows(ctx, a.server.Conn, "SELECT pid, slot_name, conninfo FROM pg_stat_wal_receiver WHERE status = 'streaming'")
	if err != nil {
		return err
	}
	streams := len(receivers) > 0
	if !streams && a.commitsMayWait(source) {
		return change()
	}
	if err := a.slots.reserve(ctx, source); err != nil && streams {
		return fmt.Errorf("the standby keeps its current connection, because a new one would fail: %w", err)
	}
	if !streams {
		return change()
	}
	r := receivers[0]
	return a.reconnectExclusively(ctx, source, receiver{pid: r[0], slot: r[1], name: libpq.ReceiverName(r[2])}, change)
}

// commitsMayWait reports whether commits on source may be waiting for this standby, and a recent probe shows
// that its slot exists there. The caller then skips the login that checks the slot, which would take longer
// than starting to stream.
func (a *Agent) commitsMayWait(source *cluster.Backend) bool {
	o := a.deps.Observations()[source.Name]
	return a.deps.State().Guarantee != nil && time.Since(o.At) < maxObservationAge &&
		slices.ContainsFunc(o.KeepsLog, func(s cluster.Slot) bool { return s.Name == a.slotOn(source) })
}

// setUpstream sets primary_conninfo and primary_slot_name on a running standby and waits until they are in
// effect. It needs no new login, which the server may no longer accept.
func (a *Agent) setUpstream(ctx context.Context, conninfo, slot string) error {
	changes := []autoconf.Entries{autoconf.Set("primary_slot_name", slot), autoconf.Set("primary_conninfo", conninfo)}
	if err := a.server.AutoConf.Apply(ctx, changes...); err != nil {
		return err
	}
	err := a.server.AutoConf.Await(ctx, changes...)
	if errors.Is(err, context.DeadlineExceeded) {
		return errors.New("primary_conninfo has not changed: a setting outside postgresql.auto.conf probably overrides it")
	}
	return err
}

// setReplication writes primary_conninfo and primary_slot_name for a stopped standby, and ensures that no recovery
// target applies to it.
func (a *Agent) setReplication(dataDir, conninfo, slot string) error {
	source := autoconf.Entries{"primary_conninfo": autoconf.Value(conninfo), "primary_slot_name": autoconf.Value(slot)}
	return a.server.AutoConf.Write(dataDir, source, targetOverrides(dataDir, a.server.ConfigFile()))
}

// checkpoint runs a checkpoint on the local server and waits for it.
func (a *Agent) checkpoint(ctx context.Context) error {
	ctx, cancel := a.server.WhileAdvancing(ctx, max(checkpointStall, a.cfg.StopTimeout))
	defer cancel()
	conn, err := a.server.Connect(ctx)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	if _, err := query.Rows(ctx, conn, "CHECKPOINT"); err != nil {
		return fmt.Errorf("run checkpoint: %w", cmp.Or(context.Cause(ctx), err))
	}
	return nil
}

// checkpointOn ensures that source has completed a checkpoint on timeline. Until then, the control file of
// source has the timeline from before its promotion, and pg_rewind reports that no rewind is required
// (observed on PostgreSQL 15). If the replication role may not run CHECKPOINT, as before PostgreSQL 15,
// checkpointOn waits for the checkpoint that source's own agent starts after the promotion.
func (a *Agent) checkpointOn(ctx context.Context, source *cluster.Backend, timeline uint32) error {
	ctx, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	conn, err := a.connectTo(ctx, source, false)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	_, denied := query.Rows(ctx, conn, "CHECKPOINT")
	if pg, ok := errors.AsType[*pgconn.PgError](denied); denied != nil && (!ok || pg.Code != pgerrcode.InsufficientPrivilege) {
		return fmt.Errorf("run checkpoint on %s: %w", source.Name, denied)
	}
	err = sleep.Until(ctx, func() (bool, error) {
		row, err := query.Row(ctx, conn, "SELECT timeline_id FROM pg_control_checkpoint()")
		if err != nil {
			return false, err
		}
		r := query.Reader{Row: row}
		return r.Number() >= uint64(timeline), r.Err
	})
	if err != nil {
		return fmt.Errorf("wait for a checkpoint on %s: %w", source.Name, err)
	}
	return nil
}

// walRemovedOn reports whether source has removed the WAL at end. It requests that WAL over a replication
// connection, as a WAL receiver would. segment is the size of a WAL segment in bytes.
func (a *Agent) walRemovedOn(ctx context.Context, source *cluster.Backend, end cluster.LSN, timeline uint32, segment uint64) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*connectTimeout)
	defer cancel()
	conn, err := a.connectTo(ctx, source, true)
	if err != nil {
		return false, err
	}
	defer query.Close(conn)
	from := end - end%cluster.LSN(max(1, segment))
	conn.Frontend().SendQuery(&pgproto3.Query{String: fmt.Sprintf("START_REPLICATION PHYSICAL %s TIMELINE %d", from, timeline)})
	if err := conn.Frontend().Flush(); err != nil {
		return false, fmt.Errorf("request WAL from %s: %w", source.Name, err)
	}
	for {
		msg, err := conn.ReceiveMessage(ctx)
		if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
			return isWALRemovedError(pg.Code, pg.Routine), nil
		}
		if err != nil {
			return false, fmt.Errorf("request WAL from %s: %w", source.Name, err)
		}
		switch m := msg.(type) {
		case *pgproto3.ErrorResponse:
			return isWALRemovedError(m.Code, m.Routine), nil
		case *pgproto3.CopyData:
			if len(m.Data) > 0 && m.Data[0] == 'w' {
				// The source has sent WAL data, so it still has the segment.
				return false, nil
			}
		case *pgproto3.CopyDone, *pgproto3.ReadyForQuery:
			return false, nil
		}
	}
}

// isWALRemovedError reports whether the error of a WAL sender means that the requested segment no longer
// exists. UndefinedFile is the SQLSTATE for ENOENT. CheckXLogRemoved has no SQLSTATE of its own.
func isWALRemovedError(code, routine string) bool {
	return code == pgerrcode.UndefinedFile || routine == "CheckXLogRemoved"
}
