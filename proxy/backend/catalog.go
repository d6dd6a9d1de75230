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

// CatalogTimeout bounds the reading of one catalog.
const CatalogTimeout = 30 * time.Second

// keptCatalogs has what databases have said about their functions and relations, so that a further reading costs the
// server little.
type keptCatalogs struct {
	builtins lb.Builtins
	kept     sync.Map // database -> *keptCatalog
}

// keptCatalog is the last reading of one database. It belongs to whoever reads that, one at a time.
type keptCatalog struct {
	server   string // another one, or one that was promoted, may have other rows of the same version
	snapshot lb.Snapshot
}

// ForgetCatalog drops what Catalog has kept of a database.
func (c *Connector) ForgetCatalog(database string) { c.catalogs.kept.Delete(database) }

// Catalog reads the catalog of a database from the primary, or without one from a standby: behind. It
// is the one of before when nothing has changed. It is called once at a time for a database.
func (c *Connector) Catalog(ctx context.Context, database string) (cat *lb.Catalog, behind bool, err error) {
	found, _ := c.catalogs.kept.LoadOrStore(database, new(keptCatalog))
	k, _ := found.(*keptCatalog)
	state := c.deps.State()
	err = noServer(state)
	for _, b := range usable(state) {
		if cat, err = c.catalogOn(ctx, b, database, k); err == nil {
			return cat, b.Name != state.Primary, nil
		}
	}
	return nil, false, fmt.Errorf("read catalog: %w", err)
}

func (c *Connector) catalogOn(ctx context.Context, b cluster.Backend, database string, k *keptCatalog) (*lb.Catalog, error) {
	t, err := c.deps.Term(b)
	if err != nil {
		return nil, err
	}
	conn, err := c.monitor.connectToRead(ctx, b, t, database)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	cat, err := c.catalogs.readBy(ctx, conn.Conn, k)
	if err != nil {
		return nil, err
	}
	if _, err := conn.Exec(ctx, sendSoon); err != nil {
		return nil, fmt.Errorf("have the primary send its WAL: %w", err)
	}
	return cat, nil
}

// sendSoon commits without waiting, where there is WAL that no commit has flushed. Reading may tidy
// pages, and no commit waits for the WAL of that: the primary would send it up to 15 s later, and
// until then all standbys would be behind.
const sendSoon = `SELECT CASE WHEN pg_is_in_recovery() THEN NULL WHEN pg_current_wal_insert_lsn() > pg_current_wal_flush_lsn() THEN txid_current() END`

// serverQuery returns the result of lb.ServerQuery, and a text that identifies the server's run in all its databases.
const serverQuery = "SELECT (" + lb.ServerQuery + "), extract(epoch FROM pg_postmaster_start_time())::text"

// readBy brings the snapshot up to date. While the server holds a snapshot for the reading, VACUUM cannot mark newer rows
// all-visible. So the transaction only transfers rows, and the catalog is built after it has ended.
func (r *keptCatalogs) readBy(ctx context.Context, conn *pgx.Conn, k *keptCatalog) (*lb.Catalog, error) {
	var server, run string
	if err := conn.QueryRow(ctx, serverQuery).Scan(&server, &run); err != nil {
		return nil, fmt.Errorf("identify server: %w", err)
	}
	if server != k.server {
		k.server, k.snapshot = server, lb.Snapshot{Builtins: &r.builtins, Server: run}
	}
	// Parsing the query fills the new server process's caches, which takes longer than running it.
	if _, err := conn.Prepare(ctx, lb.ListQuery, lb.ListQuery); err != nil {
		return nil, fmt.Errorf("list catalog: %w", err)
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
	return k.snapshot.Catalog(), nil
}

// transfer returns the rows that the snapshot lacks, by kind. It reads them in one transaction, so that they are consistent.
func (k *keptCatalog) transfer(ctx context.Context, conn *pgx.Conn) (map[byte][]lb.Row, error) {
	tx, err := conn.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly})
	if err != nil {
		return nil, fmt.Errorf("begin: %w", err)
	}
	defer func() { _ = tx.Rollback(ctx) }() // nothing was changed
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
	return found, nil
}

// collect returns the rows of a query. fields returns the destinations of a row's columns.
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
