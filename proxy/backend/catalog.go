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

// readBy brings the snapshot up to date. All is read in one transaction, so that it belongs together.
func (r *keptCatalogs) readBy(ctx context.Context, conn *pgx.Conn, k *keptCatalog) (*lb.Catalog, error) {
	tx, err := conn.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly})
	if err != nil {
		return nil, fmt.Errorf("begin: %w", err)
	}
	defer func() { _ = tx.Rollback(ctx) }() // nothing was changed
	var server string
	if err := tx.QueryRow(ctx, lb.ServerQuery).Scan(&server); err != nil {
		return nil, fmt.Errorf("identify server: %w", err)
	}
	if server != k.server {
		k.server, k.snapshot = server, lb.Snapshot{Builtins: &r.builtins}
	}
	rows, err := tx.Query(ctx, lb.ListQuery)
	if err != nil {
		return nil, fmt.Errorf("list catalog: %w", err)
	}
	listed, err := pgx.CollectRows(rows, pgx.RowToStructByPos[lb.ListedRow])
	if err != nil {
		return nil, fmt.Errorf("list catalog: %w", err)
	}
	for _, missing := range k.snapshot.List(listed) {
		if err := k.add(ctx, tx, missing); err != nil {
			return nil, fmt.Errorf("read catalog rows of kind %c: %w", missing.Kind, err)
		}
	}
	return k.snapshot.Catalog(), nil
}

func (k *keptCatalog) add(ctx context.Context, tx pgx.Tx, missing lb.Missing) error {
	var args []any
	if !missing.All {
		args = append(args, missing.OIDs)
	}
	rows, err := tx.Query(ctx, lb.RowsQuery(missing.Kind, missing.All), args...)
	if err != nil {
		return err
	}
	var row lb.Row
	_, err = pgx.ForEachRow(rows, []any{&row.OID, &row.Of, &row.Name, &row.Refs, &row.Texts}, func() error {
		k.snapshot.Add(missing.Kind, &row)
		row = lb.Row{}
		return nil
	})
	return err
}
