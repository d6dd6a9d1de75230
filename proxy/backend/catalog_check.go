package backend

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/pgproxy/pgproxy/lb"
)

// maxUnloaded limits how long checks can replace the loads of a catalog, because lb.VersionQuery misses changes to
// built-in functions.
const maxUnloaded = time.Hour

// catalogVersion describes the server at the moment at which a catalog was read.
type catalogVersion struct {
	commits, schema string // the results of lb.VersionQuery
	loadBy          time.Time
}

// nextFullLoad returns a time within maxUnloaded. It is random, so that the databases are not all loaded together.
func nextFullLoad() time.Time { return time.Now().Add(maxUnloaded - rand.N(maxUnloaded/2)) }

// commitsSample is the primary's last result of lb.CommitsQuery, which all databases share.
type commitsSample struct {
	turn  chan struct{} // held while the other fields are used
	began time.Time
	value string // empty if the query has failed
}

// UnchangedCatalog returns the last result of Catalog if it finds that no schema change that the primary committed before
// since is missing from it. Otherwise it returns nil. It opens no connection to the database.
//
// If transactions have been committed in any database since the last check, only lb.VersionQuery in this database can tell.
// UnchangedCatalog then calls version, which returns that query's row from the primary, or nil. UnchangedCatalog
// must not be called concurrently with itself or with Catalog for the same database.
func (c *Connector) UnchangedCatalog(ctx context.Context, database string, since time.Time, version func() []string) *lb.Catalog {
	found, _ := c.catalogs.byDatabase.Load(database)
	k, _ := found.(*cachedCatalog)
	if k == nil || k.catalog == nil || time.Now().After(k.version.loadBy) {
		return nil
	}
	switch c.primaryCommits(ctx, since) {
	case "":
		return nil
	case k.version.commits:
		return k.catalog
	}
	if row := version(); len(row) == 2 && row[1] == k.version.schema {
		k.version.commits = row[0]
		return k.catalog
	}
	return nil
}

// primaryCommits returns the result of a lb.CommitsQuery that began at since or later, or "" if the primary has not
// responded within Patience.
func (c *Connector) primaryCommits(ctx context.Context, since time.Time) string {
	ctx, cancel := context.WithTimeout(ctx, c.Patience)
	defer cancel()
	s := &c.catalogs.commits
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return ""
	}
	if !s.began.Before(since) {
		return s.value
	}
	s.began, s.value = time.Now(), ""
	select {
	case c.monitor.slots <- struct{}{}:
		defer func() { <-c.monitor.slots }()
	case <-ctx.Done():
		return ""
	}
	if primary := c.deps.State().UpPrimary(); primary != nil {
		if rows, err := c.Ask(ctx, *primary, lb.CommitsQuery); err == nil { // the load that follows reports a lasting error
			s.value = rows[0]
		}
	}
	return s.value
}
