package conversion

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

// shop has a table that PostgreSQL 17 cannot analyze, a partitioned one in a tablespace, dead rows, an old extension, and
// indexes that depend on ICU.
const shop = `CREATE EXTENSION unaccent; CREATE EXTENSION pg_trgm VERSION '1.5';
	CREATE FUNCTION plain(s text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN unaccent(s); END';
	CREATE TABLE people AS SELECT n::text AS name FROM generate_series(1, 100) n; CREATE INDEX ON people (plain(name));
	CREATE INDEX trigrams ON people USING gin (name gin_trgm_ops); CREATE INDEX german ON people (name COLLATE "de-x-icu");
	CREATE TABLE events (id int) PARTITION BY RANGE (id); CREATE TABLE events1 PARTITION OF events DEFAULT TABLESPACE space;
	INSERT INTO events SELECT generate_series(1, 10000); DELETE FROM events WHERE id <= 900;
	CREATE UNLOGGED TABLE carts AS SELECT generate_series(1, 1000) n;`

// TestComplete checks the new cluster, and what the operator is told, after a first attempt that was undone.
func TestComplete(t *testing.T) {
	eachTarget(t, func(t *testing.T, to int) {
		h := newHost(t, to, "--allow-group-access")
		h.run("sh", "-c", `echo "work_mem = 7MB" >data/extra.conf; mv data/pg_hba.conf data/rules.conf
			printf "include '$PWD/data/extra.conf'\nhba_file = '$PWD/data/rules.conf'\n" >>data/postgresql.conf`)
		h.Options = []string{"-c", `cluster_name=it's "$0"`}
		h.sql("postgres", "CREATE TABLESPACE space LOCATION '"+h.root+"/space'; CREATE DATABASE shop TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en'")
		h.sql("shop", shop)
		forecast, err := h.rehearse()
		must(t, err)
		t.Log(strings.Join(forecast.Remaining, "\n"))
		h.contains("the remaining work", forecast.Remaining, "in the database shop, update extensions: ALTER EXTENSION pg_trgm UPDATE;",
			"another ICU: REINDEX INDEX public.german;", `ALTER COLLATION "de-x-icu" REFRESH VERSION`, "ALTER DATABASE shop REFRESH COLLATION VERSION")
		if asked := strings.Contains(fmt.Sprint(forecast.Remaining), "PostgreSQL 18 ask: REINDEX INDEX public.trigrams;"); asked != (to >= 18) {
			t.Errorf("the remaining work is %q, want the trigram index only for PostgreSQL 18 and later", forecast.Remaining)
		}
		must(t, h.linkAndUndo())

		h.stop()
		h.convert(t.Context())
		must(t, h.Install())
		must(t, h.Install())
		h.start(h.New)
		const statistics = "SELECT count(*) FROM pg_stats WHERE tablename IN ('events', 'events1')"
		if to == 17 {
			h.equal("the number of sampled tables", h.sql("shop", statistics), "2")
		}
		warnings := h.Analyze(t.Context())
		if h.contains("the warnings", warnings, "the table public.people in the database shop", "unaccent"); len(warnings) != 1 {
			t.Errorf("got the warnings %q, want one", warnings)
		}
		h.equal("the number of analyzed tables", h.sql("shop", statistics), "2")
		h.equal("the number of dead rows", h.sql("shop", "SELECT n_dead_tup FROM pg_stat_user_tables WHERE relname = 'events1'"), "900")
		h.equal("the mode and the WAL directory", h.run("sh", "-c", "stat -c %a new; readlink new/pg_wal"), fmt.Sprintf("750\n%s/wal-%d", h.root, to))
		for _, work := range forecast.Remaining {
			if _, statements, found := strings.Cut(work, ": "); found && strings.HasPrefix(work, "in the database shop") {
				h.sql("shop", "DROP INDEX IF EXISTS people_plain_idx; "+strings.ReplaceAll(statements, "REINDEX INDEX public.people_plain_idx;", ""))
			}
		}

		h.Switched = true
		for _, dir := range h.Leftovers(h.New) {
			must(t, os.RemoveAll(dir))
		}
		h.equal("the remaining directories", h.run("sh", "-c", "echo */ $(ls space | cut -c 1-5)"), fmt.Sprintf("new/ private/ space/ wal-%d/ PG_%[1]d", to))
		h.equal("the data", h.sql("shop", "SELECT count(*) FROM events; SELECT count(*) FROM carts; SHOW work_mem"), "9100\n1000\n7MB")
	})
}

// TestOldest checks the queries and options with the oldest version, and that a foreign table is left to the operator.
func TestOldest(t *testing.T) {
	h := newHost(t, 17)
	h.replaceOld(13, "13")
	h.sql("postgres", `CREATE EXTENSION file_fdw; CREATE SERVER files FOREIGN DATA WRAPPER file_fdw;
		CREATE FOREIGN TABLE version (n int) SERVER files OPTIONS (filename 'PG_VERSION'); ANALYZE version`)
	forecast, err := h.rehearse()
	must(t, err)
	h.contains("the remaining work", forecast.Remaining, "analyze foreign tables: ANALYZE public.version;")
	h.stop()
	h.convert(t.Context())
}

// TestRealSettings checks that a setting that only the rehearsal overrides fails while the old server can still return.
func TestRealSettings(t *testing.T) {
	h := newHost(t, 17)
	for want, set := range map[string]map[string]string{
		"shared memory":           {"huge_pages": "on", "shared_buffers": "4TB"},
		"could not open log file": {"logging_collector": "on", "log_directory": h.root + "/missing/log"},
	} {
		h.Set = set
		h.contains("the error", h.linkAndUndo(), "PostgreSQL 17 does not start", want)
	}
}

// TestSlowAnalysis checks that sampling does not exhaust the limit for the pause.
func TestSlowAnalysis(t *testing.T) {
	h := newHost(t, 17)
	h.sql("postgres", `CREATE FUNCTION slow(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
		IF current_setting('server_version_num')::int >= 170000 THEN PERFORM pg_sleep(3600); END IF; RETURN n; END $$;
		CREATE TABLE t AS SELECT 1 n; CREATE INDEX ON t (slow(n))`)
	h.stop()
	must(t, h.Link(t.Context()))
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	_, _, err := h.Verify(ctx)
	must(t, err)
}

// TestCrashInAnalysis checks that a session that crashes in the test start causes a warning and no rollback.
func TestCrashInAnalysis(t *testing.T) {
	h := newHost(t, 17)
	h.sql("postgres", `CREATE FUNCTION die() RETURNS void LANGUAGE plpgsql AS $$ BEGIN COPY (SELECT WHERE false) TO PROGRAM 'kill -9 $PPID'; END $$;
		CREATE FUNCTION f(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
		IF current_setting('default_statistics_target') = '1' THEN PERFORM public.die(); END IF; RETURN n; END $$;
		CREATE TABLE t AS SELECT 1 n; CREATE INDEX ON t (f(n))`)
	h.stop()
	h.convert(t.Context())
	must(t, h.Install())
	h.start(h.New)
	h.contains("the warnings", h.Analyze(t.Context()), "empties all unlogged tables")
}

// TestUnconvertedSettings checks the refusal of settings that would keep their old values.
func TestUnconvertedSettings(t *testing.T) {
	h := newHost(t, 17)
	h.run("sh", "-c", `printf "data_directory = '$PWD/data'\njit = on\n" >other.conf; echo "include '$PWD/other.conf'" >>data/postgresql.conf`)
	h.Options, h.Set, h.Unset = []string{"-c", "work_mem=1MB"}, map[string]string{"work_mem": "2MB"}, []string{"jit"}
	_, err := h.rehearse()
	h.contains("the refusal", err, "change data_directory in a symbolic link or", "change jit in", "change work_mem on the server's command line")
}

// TestSetAside checks that a rollback, and the way back after a commit, keep the linked directories out of the way of the
// rebuild until they are deleted.
func TestSetAside(t *testing.T) {
	for _, committed := range []bool{false, true} {
		t.Run(fmt.Sprint("committed=", committed), func(t *testing.T) {
			h := newHost(t, 18)
			h.sql("postgres", "CREATE TABLESPACE space LOCATION '"+h.root+"/space'; CREATE TABLE t TABLESPACE space AS SELECT 1")
			h.stop()
			h.convert(t.Context())
			giveUp := func() error { return h.SetAside(t.Context(), 7) }
			if committed {
				must(t, h.Install())
				giveUp = func() error { return h.Abandon(t.Context(), 7, false) }
			}
			must(t, giveUp())
			h.run("sh", "-c", "ls data.*-7/pg_tblspc/*/PG_15_*/* new.*-7/pg_tblspc/*/PG_18_*/* data.*-7/pg_wal/0* new.*-7/pg_wal/0*")
			h.equal("the directories", h.run("sh", "-c", "ls -d */ | grep -v rollback-7"), "private/")
			h.run("mkdir", "data", "wal", "space") // as the rebuild does
			must(t, giveUp())
			for _, dir := range h.Leftovers(h.Old) {
				must(t, os.RemoveAll(dir))
			}
			h.equal("the remaining directories", h.run("sh", "-c", "echo */"), "data/ private/ space/ wal/")
		})
	}
}

// TestLargeObjects checks that the forecast includes large objects. TestMajorPause in test/packages checks the whole pause.
func TestLargeObjects(t *testing.T) {
	h := newHost(t, 18)
	h.sql("postgres", `SELECT 'SELECT count(lo_from_bytea(0, ''x'')) FROM generate_series(1, 2000)' FROM generate_series(1, 250) \gexec`)
	forecast, err := h.rehearse()
	must(t, err)
	h.stop()
	began := time.Now()
	h.convert(t.Context())
	took := time.Since(began)
	if t.Logf("the forecast is %v, and the conversion took %v", forecast.Pause, took); took > 2*forecast.Pause {
		t.Errorf("the conversion took %v, want at most twice the forecast of %v", took, forecast.Pause)
	}
}
