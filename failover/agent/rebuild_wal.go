package agent

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// walHolder keeps the WAL that a running pg_basebackup has yet to receive.
//
// pg_basebackup must not use a slot itself. With a slot it reports a flush position (ReceiveXlogStream in
// receivelog.c), and only that makes a connection a candidate for synchronous standby
// (SyncRepGetCandidateStandbys in syncrep.c). A * in synchronous_standby_names would then let it delay or confirm commits.
type walHolder struct {
	a      *Agent
	source *cluster.Backend
	slot   string // this server's slot on source, or "" to use a temporary one
	dir    string // pg_wal of the base backup

	conn    query.Session // has a nil PgConn while there is no connection
	name    string        // the slot that is in use
	segment uint64
}

// hold reserves the WAL, and then advances the slot in the background until release is called.
func (h *walHolder) hold(ctx context.Context) (release func(), err error) {
	if err := h.advance(ctx); err != nil {
		return nil, fmt.Errorf("reserve WAL on %s: %w", h.source.Name, err)
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer h.close()
		for failing := false; sleep.For(ctx, inspectInterval); {
			err := h.advance(ctx)
			if err != nil && !failing && ctx.Err() == nil {
				h.a.log.Warn("could not advance the replication slot of the base backup; retrying", "err", err)
			}
			failing = err != nil
		}
	}()
	return func() { cancel(); <-done }, nil
}

// advance moves the slot to the last complete segment of the backup. The standby may have to stream that segment
// again, because its last record can be incomplete.
func (h *walHolder) advance(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	if h.conn.PgConn == nil {
		err = h.connect(ctx)
	}
	if err == nil {
		to := max(h.newestSegment(), cluster.LSN(h.segment)) - cluster.LSN(h.segment)
		_, err = query.Rows(ctx, h.conn, fmt.Sprintf(`SELECT pg_replication_slot_advance(slot_name, '%s') FROM pg_replication_slots
			WHERE slot_name = %s AND restart_lsn < '%[1]s'`, to, sqlquote.Literal(h.name)))
	}
	if err != nil {
		h.close() // An error has dropped a temporary slot.
	}
	return err
}

func (h *walHolder) connect(ctx context.Context) (err error) {
	if h.conn, err = h.a.connectTo(ctx, h.source, false); err != nil {
		return err
	}
	name := sqlquote.Literal(h.slot)
	if h.slot == "" {
		name = "(pg_create_physical_replication_slot('pg_basebackup_' || pg_backend_pid(), true, true)).slot_name"
	}
	row, err := query.Row(ctx, h.conn, "SELECT pg_size_bytes(current_setting('wal_segment_size')), "+name)
	if err != nil {
		return err
	}
	r := query.Reader{Row: row}
	h.segment, h.name = r.Number(), r.Text()
	return r.Err
}

func (h *walHolder) close() {
	if h.conn.PgConn != nil {
		query.Close(h.conn)
		h.conn = query.Session{}
	}
}

// newestSegment returns the start of the segment that pg_basebackup is writing, or 0 if it has not begun.
func (h *walHolder) newestSegment() cluster.LSN {
	entries, _ := os.ReadDir(h.dir)
	for _, e := range slices.Backward(entries) {
		if segmentName.MatchString(e.Name()) {
			return datadir.ParseWALFile(e.Name(), h.segment).Start
		}
	}
	return 0
}
