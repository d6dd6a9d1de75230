package upstream

import (
	"context"
	"errors"
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/catalog"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// checkCatalog implements catalog.Cache.Check.
func (c *Cluster) checkCatalog(ctx context.Context, database string, since time.Time, borrow bool) (cat *lb.Catalog, err error) {
	cat = c.Connector.UnchangedCatalog(ctx, database, since, func() (row []string) {
		if primary := c.State().UpPrimary(); primary != nil && borrow {
			row, err = c.Pools.Ask(*primary, database, lb.VersionQuery)
		}
		return row
	})
	if errors.Is(err, pool.ErrAllInUse) {
		return nil, catalog.ErrBusy
	}
	if err != nil {
		c.Log.Debug("could not check the schema on a pooled connection", "database", database, "error", err)
	}
	return cat, nil
}

// ageCatalogs refreshes or expires the catalogs of the databases that are not watched for DDL.
func (c *Cluster) ageCatalogs() {
	needed := c.needsSchema()
	c.Catalogs.Tick(needed && c.Availability() == PrimaryOpen, needed && (!c.Catalogs.Idle(keepIdle) || c.Pools.KeepsMin()))
}
