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
	// answered is true if the primary has responded, with a value or an error.
	answered bool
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
	switch commits, _ := c.primaryCommits(ctx, since); commits {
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

// PrimaryResponds reports whether the primary responds within Patience to a query that began at since or later.
func (c *Connector) PrimaryResponds(ctx context.Context, since time.Time) bool {
	_, answered := c.primaryCommits(ctx, since)
	return answered
}

// primaryCommits returns the result of a lb.CommitsQuery that began at since or later, or "" if that has failed. answered
// is false if the primary has not responded within Patience.
func (c *Connector) primaryCommits(ctx context.Context, since time.Time) (commits string, answered bool) {
	ctx, cancel := context.WithTimeout(ctx, c.Patience)
	defer cancel()
	s := &c.catalogs.commits
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return "", false
	}
	if s.answered && !s.began.Before(since) { // an unanswered query may have had only the rest of its caller's time
		return s.value, s.answered
	}
	s.began, s.value, s.answered = time.Now(), "", false
	select {
	case c.monitor.slots <- struct{}{}:
		defer func() { <-c.monitor.slots }()
	case <-ctx.Done():
		return "", false
	}
	if primary := c.deps.State().UpPrimary(); primary != nil {
		rows, err := c.Ask(ctx, *primary, lb.CommitsQuery)
		if s.answered = !unanswered(err); err == nil { // the load that follows reports a lasting error
			s.value = rows[0]
		}
	}
	return s.value, s.answered
}
