package routing

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// damageTable overwrites the first page of a table on one server.
func damageTable(t *testing.T, s *pgtest.Server, table string) {
	t.Helper()
	path, err := s.QueryValue(t.Context(), pgtest.AppDatabase, "SELECT pg_relation_filepath('"+table+"')")
	must(t, err)
	must(t, s.Stop(t.Context(), pgtest.StopFast))
	must(t, os.WriteFile(filepath.Join(s.DataDir, path), bytes.Repeat([]byte{0xff}, 8192), 0o600))
	must(t, s.Start(t.Context()))
}

// TestDamagedStandby checks that only an error which PostgreSQL raises, and only on the standby, marks that standby.
func TestDamagedStandby(t *testing.T) {
	f := newFixture(t, `CREATE TABLE everywhere AS SELECT 1 AS n; CREATE TABLE on_standby AS SELECT 1 AS n;
		CREATE FUNCTION claim() RETURNS int LANGUAGE plpgsql STABLE AS
		$$BEGIN IF pg_is_in_recovery() THEN RAISE 'invalid page' USING ERRCODE = 'XX001'; END IF; RETURN 1; END$$`)
	// After this checkpoint, no recovery restores the pages from the WAL.
	must(t, f.Primary().Exec(t.Context(), pgtest.AppDatabase, "VACUUM FREEZE"))
	must(t, f.Primary().Exec(t.Context(), "postgres", "CHECKPOINT"))
	must(t, f.WaitForCatchup(t.Context()))
	damageTable(t, f.Server("h2"), "everywhere")
	damageTable(t, f.Server("h2"), "on_standby")
	damageTable(t, f.Primary(), "everywhere")
	p := f.start(t, proxytest.Options{
		Balance: "consistency: eventual, read_functions: [claim]", Weights: map[string]int{"h2": 1}, Operator: true,
	})
	f.awaitStandbys(t, p)

	conn := connect(t, p)
	for sql, want := range map[string]string{"SELECT claim()": "1", "SELECT n FROM everywhere": pgerrcode.DataCorrupted} {
		sql, tag := f.mark(sql)
		wantOutcome(t, conn, sql, want)
		if role := f.role(t, tag); role != "primary and standby" {
			t.Fatalf("%s ran on %q, want the primary and a standby", sql, role)
		}
	}
	wantOutcome(t, conn, "SELECT n FROM on_standby", "1")

	// The problem keeps the first error, so its file shows that the earlier errors have not marked the standby.
	file, err := f.Primary().QueryValue(t.Context(), pgtest.AppDatabase, "SELECT pg_relation_filepath('on_standby')")
	must(t, err)
	want := regexp.MustCompile("h2: .*XX001.*" + file + ".*pgproxy recover")
	await.Until(t, "status reports the damage", func(context.Context) error {
		if status := (counted{p}).command(t, "status"); !want.MatchString(status) {
			return fmt.Errorf("status shows\n%s\nwant %v", status, want)
		}
		return nil
	})
	if n := countEvents(t, p, "problem"); n != 1 {
		t.Errorf("there are %d problems in the events, want 1:\n%s", n, counted{p}.command(t, "events"))
	}
}
