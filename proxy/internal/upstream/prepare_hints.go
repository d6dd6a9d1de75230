package upstream

import (
	"fmt"

	"github.com/pgproxy/pgproxy/proxy/internal/stats"
)

// A database would gain from pool.prepare if it has recently had minPreparable reads that repeat, and they are at
// least one in preparableShare of its queries.
const (
	minPreparable   = 500
	preparableShare = 10
)

// maxHints limits the number of databases for which PrepareHints returns each kind of hint.
const maxHints = 5

// PrepareObstacles returns a sentence for each database in which pool.prepare has no effect although it has a rule.
func (c *Cluster) PrepareObstacles() (all []string) {
	rules := c.Settings().Prepare
	for _, d := range c.Databases() {
		if why := d.prepareObstacle(); why != "" && rules.Covers(d.Name) && len(all) < maxHints {
			all = append(all, fmt.Sprintf("pool.prepare has no effect in database %q, because %s", d.Name, why))
		}
	}
	return all
}

// PrepareHints returns PrepareObstacles, and a sentence for each database that would gain from pool.prepare.
func (c *Cluster) PrepareHints() []string {
	var gains []string
	for _, d := range c.Databases() {
		n := d.Stats.Recent()
		preparable := min(n[stats.PreparableReads], n[stats.Queries])
		if preparable < max(minPreparable, n[stats.Queries]/preparableShare) || c.Settings().Prepare.Covers(d.Name) && n[stats.PreparedReads]+n[stats.UnnamedReads] > 0 || len(gains) == maxHints {
			continue
		}
		hint := fmt.Sprintf("about %d %% of the queries in database %q are repeated reads that the server parses and plans each time; pool.prepare would prepare them",
			100*preparable/n[stats.Queries], d.Name)
		if why := d.prepareObstacle(); why != "" {
			hint += ", except that " + why
		}
		gains = append(gains, hint)
	}
	return append(c.PrepareObstacles(), gains...)
}

// prepareObstacle returns the lasting reason why PrepareProof returns 0, or "" if there is none.
func (d *Database) prepareObstacle() string {
	if d.Catalog.BeyondLimit() {
		return "pgproxy watches too many other databases for schema changes"
	}
	if d.Catalog.Unwatched() {
		return "the database does not report schema changes (see pgproxy setup-sql --help)"
	}
	if name := d.Catalog.Current().Catalog.FoldsSetting(); name != "" {
		return fmt.Sprintf("the function %q is declared IMMUTABLE but reads a setting; declare it STABLE", name)
	}
	return ""
}
