package proxy

import (
	"context"
	"fmt"
	"strconv"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// quietServer is a server that writes no WAL in the background and whose catalog is loaded only on request.
type quietServer struct {
	t      *testing.T
	proxy  *Server
	direct *pgx.Conn // a superuser's connection that bypasses pgproxy
}

func startQuietServer(t *testing.T, walWriterDelay string) *quietServer {
	t.Helper()
	// With a higher wal_level, the background writer logs the running transactions and has them flushed.
	primary := pgtest.StartCluster(t, pgtest.Options{Settings: map[string]string{
		"wal_level": "minimal", "max_wal_senders": "0", "autovacuum": "off", "synchronous_commit": "on", "wal_writer_delay": walWriterDelay,
	}}).Primary()
	q := &quietServer{t: t, proxy: servePostgres(t, primary, nil)}
	q.direct = connect(t, dsn(mustResolve(t, primary.Address()), pgtest.Superuser, pgtest.Password(pgtest.Superuser), pgtest.AppDatabase, ""))
	q.load() // The first login may prune pages as well.
	return q
}

func (q *quietServer) exec(sql string) {
	q.t.Helper()
	if _, err := q.direct.Exec(q.t.Context(), sql); err != nil {
		q.t.Fatalf("%s: %v", sql, err)
	}
}

func (q *quietServer) load() {
	q.t.Helper()
	if _, _, err := q.proxy.cluster.Catalogs.Load(q.t.Context(), pgtest.AppDatabase); err != nil {
		q.t.Fatal(err)
	}
}

// loadAndPrune commits sql together with DDL that fills pages of pg_proc with dead rows. It then loads the
// catalog, which prunes those pages.
func (q *quietServer) loadAndPrune(sql string) {
	q.t.Helper()
	q.exec(`DO $$ BEGIN FOR i IN 1..300 LOOP
		CREATE FUNCTION dropped() RETURNS int LANGUAGE sql AS 'SELECT 1';
		DROP FUNCTION dropped();
	END LOOP; END $$;` + sql)
	const end = "pg_current_wal_insert_lsn()"
	before := value(q.t, q.direct, end)
	q.load()
	if lsn := value(q.t, q.direct, end); lsn == before {
		q.t.Fatalf("the WAL still ends at %s, want the load to prune pages", lsn)
	}
}

// TestCatalogLoadFlushesItsWAL checks that the WAL of a catalog load is flushed without further writes. The
// primary sends only flushed WAL, so all standbys would otherwise appear to lag.
func TestCatalogLoadFlushesItsWAL(t *testing.T) {
	q := startQuietServer(t, "200ms")
	flushed := func(context.Context) error {
		// At a page boundary, the insert position is already past the next page's header.
		const pageHeader = 40
		got, err := strconv.Atoi(value(t, q.direct, "pg_current_wal_insert_lsn() - pg_current_wal_flush_lsn()"))
		if err == nil && got > pageHeader {
			return fmt.Errorf("%d bytes are not flushed, want at most %d", got, pageHeader)
		}
		return err
	}
	// The first run of the query reads the catalog. After the load, it could prune pages and so cause a flush.
	await.Until(t, "the WAL of the start is flushed", flushed)
	q.loadAndPrune("")
	await.Until(t, "the WAL of the load is flushed", flushed)
}

// TestVacuumDirectlyAfterCatalogLoad checks that a load that writes WAL commits no transaction ID. Until such a
// commit is flushed, VACUUM cannot mark the rows of the preceding transactions all-visible.
func TestVacuumDirectlyAfterCatalogLoad(t *testing.T) {
	q := startQuietServer(t, "10s")
	q.loadAndPrune("CREATE TABLE filled AS SELECT generate_series(1, 1000)")
	// Use a new connection, because the first one has cached the status of its transaction before the load.
	q.direct = connect(t, q.direct.Config().ConnString())
	q.exec("VACUUM filled")
	const unmarked = "(SELECT relpages - relallvisible FROM pg_class WHERE relname = 'filled')"
	if got := value(t, q.direct, unmarked); got != "0" {
		t.Errorf("VACUUM left %s pages unmarked, want 0", got)
	}
}
