package backend

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/lb"
)

// CatalogTimeout limits the time for loading one catalog.
const CatalogTimeout = 30 * time.Second

// catalogCache keeps the last catalog snapshot of each database, so that a reload is cheap for the server.
type catalogCache struct {
	builtins   *lb.Builtins
	byDatabase sync.Map // maps a database name to its *cachedCatalog
	commits    commitsSample
}

// cachedCatalog is the last catalog snapshot of one database. Only one goroutine may use it at a time.
type cachedCatalog struct {
	// server identifies the server from which the snapshot was read (lb.ServerQuery). The snapshot is
	// discarded when this value changes.
	server   string
	snapshot lb.Snapshot
	catalog  *lb.Catalog // the result of the last reload; nil if that has failed
	version  catalogVersion
}

// ForgetCatalog drops the cached catalog snapshot of a database.
func (c *Connector) ForgetCatalog(database string) { c.catalogs.byDatabase.Delete(database) }

// Catalog loads the catalog of a database from the primary or, if that is down or fails, from a standby. behind
// is true if it came from a standby. If nothing has changed, Catalog returns the same pointer as before. It must
// not be called concurrently for the same database.
func (c *Connector) Catalog(ctx context.Context, database string) (cat *lb.Catalog, behind bool, err error) {
	found, _ := c.catalogs.byDatabase.LoadOrStore(database, new(cachedCatalog))
	k, _ := found.(*cachedCatalog)
	state := c.deps.State()
	err = c.noServer(state)
	servers := c.toAsk(state)
	if len(servers) > 1 && servers[0].Status == cluster.StatusDown {
		// Try this primary last. Its host may be silent, and reads cannot use the standbys without the catalog.
		servers = append(servers[1:], servers[0])
	}
	for _, b := range servers {
		if cat, err = c.catalogOn(ctx, b, database, k); err == nil {
			return cat, b.Name != state.Primary, nil
		}
	}
	return nil, false, fmt.Errorf("read catalog: %w", err)
}

func (c *Connector) catalogOn(ctx context.Context, b cluster.Backend, database string, k *cachedCatalog) (*lb.Catalog, error) {
	t, err := c.deps.Term(b)
	if err != nil {
		return nil, err
	}
	conn, err := c.monitor.connectToRead(ctx, b, t, database)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return c.catalogs.reload(ctx, conn.Conn, k)
}

// serverQuery selects a value that identifies the server (lb.ServerQuery), and the server's start time, which
// is the same in all its databases.
const serverQuery = "SELECT (" + lb.ServerQuery + "), extract(epoch FROM pg_postmaster_start_time())::text"

// reload updates k.snapshot from the server and returns its catalog. An open transaction prevents VACUUM from
// marking newer rows all-visible. The transaction therefore only transfers rows, and the catalog is built
// after it has ended.
func (r *catalogCache) reload(ctx context.Context, conn *pgx.Conn, k *cachedCatalog) (*lb.Catalog, error) {
	k.catalog = nil
	var server, run string
	if err := conn.QueryRow(ctx, serverQuery).Scan(&server, &run); err != nil {
		return nil, fmt.Errorf("identify server: %w", err)
	}
	if server != k.server {
		// Servers of different clusters can start at the same time, so include the address.
		to := conn.Config()
		k.server, k.snapshot = server, lb.Snapshot{Builtins: r.builtins, Server: fmt.Sprintf("%s %d %s", to.Host, to.Port, run)}
	}
	k.snapshot.Encoding = conn.PgConn().ParameterStatus("server_encoding")
	// Prepare the queries outside the transaction. Parsing them fills the caches of the new server process, which
	// takes longer than running them.
	for _, sql := range []string{lb.ListQuery, lb.VersionQuery} {
		if _, err := conn.Prepare(ctx, sql, sql); err != nil {
			return nil, fmt.Errorf("list catalog: %w", err)
		}
	}
	found, err := k.transfer(ctx, conn)
	if err != nil {
		return nil, err
	}
	for kind, rows := range found {
		for i := range rows {
			k.snapshot.Add(kind, &rows[i])
			rows[i] = lb.Row{}
		}
	}
	k.catalog = k.snapshot.Catalog()
	return k.catalog, nil
}

// transfer fetches the rows that are missing from the snapshot and returns them by kind. It uses one
// transaction, so that the rows are consistent with each other and with k.version, which it sets.
func (k *cachedCatalog) transfer(ctx context.Context, conn *pgx.Conn) (map[byte][]lb.Row, error) {
	// The planner overestimates the subqueries, and compiling them would take longer than running them.
	// SQL_ASCII switches off the conversion that a default for client_encoding would cause.
	const begin = "begin isolation level repeatable read read only; set local jit = off; set local client_encoding = 'SQL_ASCII'"
	tx, err := conn.BeginTx(ctx, pgx.TxOptions{BeginQuery: begin})
	if err != nil {
		return nil, fmt.Errorf("begin: %w", err)
	}
	defer func() { _ = tx.Rollback(ctx) }()
	k.version.loadBy = nextFullLoad()
	if err := tx.QueryRow(ctx, lb.VersionQuery).Scan(&k.version.commits, &k.version.schema); err != nil {
		return nil, fmt.Errorf("read the catalog's version: %w", err)
	}
	listed, err := collect(ctx, tx, lb.ListQuery, nil, func(l *lb.ListedRow) []any {
		return []any{&l.Kind, &l.OID, &l.Sub, &l.Version, &l.Of, &l.To}
	})
	if err != nil {
		return nil, fmt.Errorf("list catalog: %w", err)
	}
	found := make(map[byte][]lb.Row)
	for _, missing := range k.snapshot.List(listed) {
		var args []any
		if !missing.All {
			args = append(args, missing.OIDs)
		}
		found[missing.Kind], err = collect(ctx, tx, lb.RowsQuery(missing.Kind, missing.All), args, func(r *lb.Row) []any {
			return []any{&r.OID, &r.Of, &r.Name, &r.Refs, &r.Texts}
		})
		if err != nil {
			return nil, fmt.Errorf("read catalog rows of kind %c: %w", missing.Kind, err)
		}
	}
	// Reading the catalog may prune pages, which writes WAL. A commit makes the WAL writer flush that WAL. After a
	// rollback, the primary would send it up to 15 seconds later, and all standbys would appear to lag until then.
	if err := tx.Commit(ctx); err != nil {
		return nil, fmt.Errorf("commit: %w", err)
	}
	return found, nil
}

// collect runs a query and returns all its rows. fields returns the scan destinations for the columns of one
// row.
func collect[T any](ctx context.Context, tx pgx.Tx, sql string, args []any, fields func(*T) []any) (all []T, err error) {
	rows, err := tx.Query(ctx, sql, args...)
	if err != nil {
		return nil, err
	}
	var row, zero T
	_, err = pgx.ForEachRow(rows, fields(&row), func() error {
		all, row = append(all, row), zero
		return nil
	})
	return all, err
}
