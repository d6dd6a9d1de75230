package lb_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// manyTables creates views, and tables with all kinds of objects that are evaluated on writes.
const manyTables = `
CREATE DOMAIN amount AS numeric CHECK (VALUE >= 0);
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.changed := now(); RETURN NEW; END $$;
DO $do$ BEGIN
FOR i IN %[1]d..%[2]d LOOP
    EXECUTE format($f$CREATE TABLE t%%1$s (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text DEFAULT 'a',
        n int DEFAULT 1 CHECK (n > 0), created timestamptz DEFAULT now(), changed timestamptz DEFAULT now(), price amount DEFAULT 0,
        parent bigint %%2$s)$f$, i, CASE WHEN i > 1 THEN format('REFERENCES t%%s ON DELETE CASCADE', i / 10 + 1) ELSE '' END);
    EXECUTE format('CREATE INDEX ON t%%s (lower(name))', i);
    EXECUTE format('CREATE TRIGGER stamp BEFORE UPDATE ON t%%s FOR EACH ROW EXECUTE FUNCTION stamp()', i);
    IF i %% 5 = 0 THEN
        EXECUTE format('CREATE VIEW v%%s AS SELECT a.id, a.name, b.price, sum(b.n) OVER () FROM t%%s a JOIN t%%s b ON a.parent = b.id WHERE a.n > 1', i, i, i / 10 + 1);
    END IF;
END LOOP; END $do$`

// BenchmarkReading measures a reload of a catalog with 5,000 tables and 1,000 views after one of them has
// changed. first-ms is the duration of the initial load, and cpu-ms is the server's CPU time.
func BenchmarkReading(b *testing.B) {
	server := pgtest.StartCluster(b, pgtest.Options{}).Primary()
	exec := func(sql string) {
		b.Helper()
		if err := server.Exec(b.Context(), "postgres", sql); err != nil {
			b.Fatal(err)
		}
	}
	exec(fmt.Sprintf(manyTables, 1, 100))
	for i := 100; i < 5000; i += 100 { // work in batches, because a transaction holds a lock on each table
		_, text, _ := strings.Cut(fmt.Sprintf(manyTables, i+1, i+100), "DO $do$")
		exec("DO $do$" + text)
	}
	exec("VACUUM ANALYZE")
	r := newReader(b, server)
	start, used := time.Now(), r.cpu(b)
	r.catalog(b)
	first, firstCPU := time.Since(start), r.cpu(b)-used
	n := 0
	for b.Loop() {
		b.StopTimer()
		n++
		exec(fmt.Sprintf("ALTER TABLE t7 ADD COLUMN c%d int DEFAULT 1", n))
		used = r.cpu(b)
		b.StartTimer()
		r.catalog(b)
		b.ReportMetric(float64((r.cpu(b) - used).Milliseconds()), "cpu-ms")
		b.ReportMetric(float64(r.rows), "rows")
	}
	b.ReportMetric(float64(first.Milliseconds()), "first-ms")
	b.ReportMetric(float64(firstCPU.Milliseconds()), "first-cpu-ms")
}

// cpu returns the CPU time used by the reader's server process.
func (r *reader) cpu(t testing.TB) time.Duration {
	t.Helper()
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", r.conn.PgConn().PID()))
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(stat), ") ")
	fields := strings.Fields(rest)
	var ticks, more int64
	if _, err := fmt.Sscan(fields[11]+" "+fields[12], &ticks, &more); err != nil {
		t.Fatal(err)
	}
	return time.Duration(ticks+more) * 10 * time.Millisecond // USER_HZ is 100
}
