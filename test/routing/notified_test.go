package routing

import (
	"context"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestNotifiedWorkerSeesRow has a producer that bypasses pgproxy, and standbys that do not replay its write.
func TestNotifiedWorkerSeesRow(t *testing.T) {
	f := newFixture(t, "CREATE TABLE jobs (id int)")
	for id, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			p := f.start(t, proxytest.Options{Balance: "consistency: user, max_lag: 0s", Sections: "pool: {mode: " + mode + "}\n"})
			read := fmt.Sprint("SELECT count(*) FROM jobs WHERE id = ", id)
			listener, idle, inTx := connect(t, p), connect(t, p), connect(t, p)
			must(t, listener.Exec(t.Context(), "LISTEN jobs").Close())
			for _, conn := range []*pgconn.PgConn{idle, inTx} {
				await.Until(t, "the worker reads from a standby", func(ctx context.Context) error {
					sql, tag := f.mark(read)
					must(t, conn.Exec(ctx, sql).Close())
					return await.Equal(f.role(t, tag), "standby")
				})
			}
			must(t, inTx.Exec(t.Context(), "BEGIN READ ONLY").Close())
			f.pause(t, "h2", "h3")
			defer f.resume(t, "h2", "h3")
			must(t, f.Primary().Exec(t.Context(), pgtest.AppDatabase, fmt.Sprintf("INSERT INTO jobs VALUES (%d); NOTIFY jobs", id)))
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			must(t, listener.WaitForNotification(ctx))
			for name, conn := range map[string]*pgconn.PgConn{"the listener": listener, "an idle session": idle, "a transaction": inTx, "a new session": connect(t, p)} {
				if got, err := queryValue(ctx, conn, simple, "", read); got != "1" {
					t.Errorf("%s found %q jobs (%v), want 1", name, got, err)
				}
			}
		})
	}
}
