package agent

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
)

// unloggedQuery names the unlogged tables that have a page. It locks no table, unlike pg_relation_size. The agent must not
// read the tables themselves, because planning that query could run their owners' functions as a superuser.
//
// It also names the unlogged sequences that would repeat their values. One that belongs to an unlogged table is left out,
// because those values are lost together with the rows.
const unloggedQuery = `SELECT format('%I.%I', nspname, relname) || CASE relkind WHEN 'S' THEN ' (a sequence)' ELSE '' END
	FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE CASE
		WHEN relpersistence <> 'u' THEN false
		WHEN relkind = 'r' THEN (pg_stat_file(pg_relation_filepath(c.oid), true)).size > 0
		WHEN relkind = 'S' AND NOT EXISTS (SELECT FROM pg_depend d JOIN pg_class t ON t.oid = refobjid
			WHERE classid = 'pg_class'::regclass AND objid = c.oid AND refclassid = classid AND t.relkind = 'r' AND t.relpersistence = 'u')
		THEN pg_sequence_last_value(c.oid) IS NOT NULL END ORDER BY 1`

// UnloggedTables names the unlogged tables of the running primary that have rows, as DATABASE.SCHEMA.TABLE, and the
// unlogged sequences that are in use. Deleted rows count until VACUUM has removed them. If a database admits no login, or
// ctx ends before its turn, its files decide, and the result names only the database.
func (a *Agent) UnloggedTables(ctx context.Context) (names []string, err error) {
	hasRows := unloggedFiles(os.DirFS(a.server.DataDir()))
	if len(hasRows) == 0 {
		return nil, nil
	}
	rows, err := query.Rows(ctx, a.server.Conn, "SELECT oid, datname, quote_ident(datname) FROM pg_database WHERE datconnlimit <> -2 ORDER BY 2")
	if err != nil {
		return nil, fmt.Errorf("list the databases: %w", err)
	}
	for _, row := range rows {
		if _, found := hasRows[row[0]]; !found {
			continue
		}
		tables, err := a.unloggedTablesOf(ctx, row[1])
		if err != nil && hasRows[row[0]] {
			names = append(names, "those of the database "+row[2])
		}
		for _, table := range tables {
			names = append(names, row[2]+"."+table)
		}
	}
	return names, nil
}

// unloggedWatch knows whether the server has unlogged relations, so that a promotion need not wait for a search.
type unloggedWatch struct {
	found atomic.Bool
	next  time.Time // earliest time of the next search; only update uses it
}

// update repeats the search, but spends at most a thousandth of the time on it.
func (w *unloggedWatch) update(dataDir fs.FS) {
	if began := time.Now(); began.After(w.next) {
		w.found.Store(len(unloggedFiles(dataDir)) > 0)
		w.next = began.Add(min(1000*time.Since(began), 10*time.Minute))
	}
}

// unloggedFiles has an entry for the OID of each database with an unlogged relation, which spares a login to the others. The
// value is true if one of those relations is a table with a page. Only the init fork of a table is empty.
func unloggedFiles(dataDir fs.FS) map[string]bool {
	size := func(name string) int64 {
		info, err := fs.Stat(dataDir, name)
		if err != nil { // The relation has just been dropped.
			return 0
		}
		return info.Size()
	}
	hasRows := make(map[string]bool)
	for _, pattern := range []string{"base/*/*_init", "pg_tblspc/*/*/*/*_init"} {
		forks, _ := fs.Glob(dataDir, pattern) // The patterns are valid.
		for _, fork := range forks {
			oid := path.Base(path.Dir(fork))
			hasRows[oid] = hasRows[oid] || size(fork) == 0 && size(strings.TrimSuffix(fork, "_init")) > 0
		}
	}
	return hasRows
}

func (a *Agent) unloggedTablesOf(ctx context.Context, database string) (tables []string, err error) {
	cfg, err := a.server.ConnConfig()
	if err != nil {
		return nil, err
	}
	cfg.Database, cfg.RuntimeParams["lock_timeout"] = database, "500ms" // A sequence or a catalog may be locked.
	pg, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil {
		return nil, err
	}
	conn := query.Session{PgConn: pg}
	defer query.Close(conn)
	if _, err := conn.Run(ctx, "SET search_path = pg_catalog, pg_temp"); err != nil {
		return nil, err
	}
	rows, err := query.Rows(ctx, conn, unloggedQuery)
	for _, row := range rows {
		tables = append(tables, row[0])
	}
	return tables, err
}
