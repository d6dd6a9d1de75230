package agent

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
)

// unloggedQuery names the unlogged tables that have a page. It takes no lock, unlike pg_relation_size. The agent must not
// read the tables themselves, because planning that query could run their owners' functions as a superuser.
const unloggedQuery = `SELECT format('%I.%I', nspname, relname) FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
	WHERE relpersistence = 'u' AND relkind = 'r' AND (pg_catalog.pg_stat_file(pg_catalog.pg_relation_filepath(c.oid), true)).size > 0 ORDER BY 1`

// UnloggedTables names the unlogged tables of the running primary that have rows, as DATABASE.SCHEMA.TABLE. Deleted
// rows count until VACUUM has removed them.
func (a *Agent) UnloggedTables(ctx context.Context) (names []string, err error) {
	databases := databasesWithInitForks(os.DirFS(a.server.DataDir()))
	if len(databases) == 0 {
		return nil, nil
	}
	rows, err := query.Rows(ctx, a.server.Conn, "SELECT oid, datname, quote_ident(datname) FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 2")
	if err != nil {
		return nil, fmt.Errorf("list the databases: %w", err)
	}
	for _, row := range rows {
		if !slices.Contains(databases, row[0]) {
			continue
		}
		tables, err := a.unloggedTablesOf(ctx, row[1])
		if err != nil {
			return nil, fmt.Errorf("check the database %s: %w", row[2], err)
		}
		for _, table := range tables {
			names = append(names, row[2]+"."+table)
		}
	}
	return names, nil
}

// databasesWithInitForks returns the OIDs of the databases that have an unlogged relation. That spares a login to the others.
func databasesWithInitForks(dataDir fs.FS) (oids []string) {
	for _, pattern := range []string{"base/*/*_init", "pg_tblspc/*/*/*/*_init"} {
		forks, _ := fs.Glob(dataDir, pattern) // The patterns are valid.
		for _, fork := range forks {
			oids = append(oids, path.Base(path.Dir(fork)))
		}
	}
	return slices.Compact(oids)
}

func (a *Agent) unloggedTablesOf(ctx context.Context, database string) (tables []string, err error) {
	cfg, err := a.server.ConnConfig()
	if err != nil {
		return nil, err
	}
	cfg.Database = database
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
