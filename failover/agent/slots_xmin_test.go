package agent

import (
	"encoding/binary"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestAbsentStandbyReleasesXmin checks that the slot of an absent standby loses its xmin and nothing else.
func TestAbsentStandbyReleasesXmin(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "none")
	h1 := w.hosts["h1"]
	if err := w.hosts["h2"].server.Stop(t.Context(), pgtest.StopFast); err != nil {
		t.Fatal(err)
	}
	h1.xminWait = time.Second
	h1.run()
	const slot = " FROM pg_replication_slots WHERE slot_name = 'pgproxy_h2'"
	h1.waitTrue("SELECT count(*) = 1" + slot)

	// This connection sends the feedback of a standby that has a query and a copy of a logical slot.
	conn, err := h1.agent.slots.replicateFromSelf(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer query.Close(conn)
	xid, err := strconv.ParseUint(w.value("h1", "SELECT txid_current()"), 10, 32)
	if err != nil {
		t.Fatal(err)
	}
	feedback := feedbackWithoutXmin(uint32(xid-1), xid)
	binary.BigEndian.PutUint32(feedback[9:], uint32(xid))
	conn.Frontend().Send(&pgproto3.Query{String: "START_REPLICATION SLOT pgproxy_h2 PHYSICAL " + w.value("h1", "SELECT pg_current_wal_flush_lsn()")})
	conn.Frontend().Send(&pgproto3.CopyData{Data: feedback})
	if err := conn.Frontend().Flush(); err != nil {
		t.Fatal(err)
	}
	h1.wait("the slot holds back vacuum", func(l *cluster.Local) bool { return len(l.VacuumHeld) == 1 && l.VacuumHeld[0].Backend == "h2" })
	want := fmt.Sprintf("t %d %s", xid-1, w.value("h1", "SELECT restart_lsn"+slot))
	query.Close(conn)
	w.exec("h1", fillPages)

	h1.wait("the xmin is released", func(l *cluster.Local) bool { return l.Server == cluster.ServerPrimary && len(l.VacuumHeld) == 0 })
	if got := w.value("h1", "SELECT concat_ws(' ', xmin IS NULL, catalog_xmin, restart_lsn)"+slot); got != want {
		t.Errorf("xmin IS NULL, catalog_xmin and restart_lsn are %q, want %q", got, want)
	}
}

func TestFeedbackEpoch(t *testing.T) {
	for _, tt := range []struct {
		catalog uint32
		next    uint64
		epoch   uint32
	}{{700, 900, 0}, {700, 3<<32 + 900, 3}, {1<<32 - 5, 3<<32 + 900, 2}, {901, 3<<32 + 900, 3}} {
		if got := binary.BigEndian.Uint32(feedbackWithoutXmin(tt.catalog, tt.next)[21:]); got != tt.epoch {
			t.Errorf("the epoch of %d at %d is %d, want %d", tt.catalog, tt.next, got, tt.epoch)
		}
	}
}
