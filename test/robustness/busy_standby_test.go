package robustness

import (
	"context"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestWriteBesideBusyStandby checks that a client that has read from a standby can write while all pooled
// connections to that standby are busy and another transaction is open on the primary.
func TestWriteBesideBusyStandby(t *testing.T) {
	r := startRig(t, 1, proxytest.Options{Sections: "pool: {mode: transaction, size: 2, wait: 1h}\n"})
	must(t, r.cluster.Primary().Exec(t.Context(), pgtest.AppDatabase, "CREATE TABLE written (n int); GRANT INSERT ON written TO app"))
	long, err := r.cluster.Primary().Conn(t.Context(), pgtest.AppDatabase, pgtest.Superuser)
	must(t, err)
	defer long.Close(context.Background())
	mustExec(t, long, "BEGIN")
	mustExec(t, long, "INSERT INTO written VALUES (0)")
	// Make the standby see a later transaction.
	mustExec(t, r.connect(t, pgtest.AppUser), "INSERT INTO written VALUES (1)")
	writer := r.standbyWire(t)
	for range 2 {
		reader := r.standbyWire(t)
		reader.exec("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY") // keeps its standby while it is idle
		reader.value("SELECT count(*) FROM generate_series(1, 10)")
	}
	must(t, writer.SetDeadline(time.Now().Add(hangTimeout)))
	writer.exec("INSERT INTO written VALUES (2)")
}
