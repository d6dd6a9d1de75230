package agent

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// xminWait is how long the slot of a standby that does not stream keeps its xmin. Queries on that standby are safe
// from recovery conflicts through a shorter interruption.
const xminWait = 3 * time.Minute

// freeVacuum releases the xmin of the slots whose standbys have been absent for xminWait, and records the slots that
// still have one.
func (k *slotKeeper) freeVacuum(ctx context.Context, v *plan.SlotView) {
	var held []cluster.VacuumHold
	for _, b := range v.State.Backends {
		for _, s := range v.Slots {
			if v.Standby || !s.HoldsRows || s.Name != plan.SlotName(b.Name) {
				continue
			}
			hold := cluster.VacuumHold{Backend: b.Name, Slot: s.Name}
			if u, unused := k.unused[s.Name]; unused && time.Since(u.since) >= cmp.Or(k.xminWait, xminWait) {
				err := k.releaseXmin(ctx, s.Name)
				if err == nil {
					k.a.log.Info("the slot of an absent standby no longer holds back vacuum; it keeps its WAL", "slot", s.Name)
					continue
				}
				hold.Failed = err.Error()
			}
			held = append(held, hold)
		}
	}
	k.vacuumHeld.Store(&held)
}

// releaseXmin removes the xmin of an inactive physical slot, which no SQL function can do. It sends the feedback of a
// standby without queries (PostgreSQL manual, "Streaming Replication Protocol"). It reports no WAL position, so the slot
// keeps its WAL, and the connection confirms no commit.
func (k *slotKeeper) releaseXmin(ctx context.Context, slot string) error {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	conn, err := k.replicateFromSelf(ctx)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	system, err := query.Row(ctx, conn, "IDENTIFY_SYSTEM")
	if err != nil {
		return err
	}
	conn.Frontend().Send(&pgproto3.Query{String: fmt.Sprintf("START_REPLICATION SLOT %s PHYSICAL %s", slot, system[2])})
	if err := conn.Frontend().Flush(); err != nil {
		return err
	}
	for streams := false; !streams; {
		msg, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return err
		}
		if refusal, ok := msg.(*pgproto3.ErrorResponse); ok {
			return pgconn.ErrorResponseToPgError(refusal)
		}
		_, streams = msg.(*pgproto3.CopyBothResponse)
	}
	// The feedback repeats catalog_xmin, which the standby's copies of logical slots need (S13). It cannot change while
	// this connection has the slot.
	ofSlot := " FROM pg_replication_slots WHERE slot_name = " + sqlquote.Literal(slot)
	row, err := query.Row(ctx, k.a.server.Conn, "SELECT coalesce(catalog_xmin::text, '0'), pg_snapshot_xmax(pg_current_snapshot())"+ofSlot)
	if err != nil {
		return err
	}
	r := query.Reader{Row: row}
	catalog, next := uint32(r.Number()), r.Number()
	if r.Err != nil {
		return r.Err
	}
	conn.Frontend().Send(&pgproto3.CopyData{Data: feedbackWithoutXmin(catalog, next)})
	if err := conn.Frontend().Flush(); err != nil {
		return err
	}
	return sleep.Until(ctx, func() (bool, error) {
		row, err := query.Row(ctx, k.a.server.Conn, "SELECT xmin IS NULL"+ofSlot)
		return err == nil && row[0] == "t", err
	})
}

// feedbackWithoutXmin returns a hot standby feedback message. next is a current transaction ID with its epoch.
func feedbackWithoutXmin(catalogXmin uint32, next uint64) []byte {
	message := make([]byte, 1+8+4+4) // the type, the time, and xmin with its epoch
	message[0] = 'h'
	epoch := (int64(next) + int64(int32(catalogXmin-uint32(next)))) >> 32
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(message, catalogXmin), uint32(epoch))
}

// replicateFromSelf opens a replication connection to the local server. pg_hba.conf may admit only one of the two roles.
func (k *slotKeeper) replicateFromSelf(ctx context.Context) (query.Session, error) {
	cfg, err := k.a.server.ConnConfig()
	if err != nil {
		return query.Session{}, err
	}
	cfg.RuntimeParams["replication"], cfg.AfterConnect = "true", nil
	conn, err := pgconn.ConnectConfig(ctx, cfg)
	if self := k.a.deps.State().Backend(k.a.deps.Backend); err != nil && self != nil {
		return k.a.connectTo(ctx, self, true)
	}
	return query.Session{PgConn: conn}, err
}
