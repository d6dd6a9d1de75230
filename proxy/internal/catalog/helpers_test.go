package catalog

import (
	"testing/synctest"
	"time"
)

// entry returns the entry of a database, and adds it if necessary.
func entry(c *Cache, database string) *Entry {
	for _, d := range c.entries() {
		if d.database == database {
			return d
		}
	}
	return c.Add(database)
}

func proven(s *Schema) bool { return s.Trust == TrustProven }

// advance moves the clock of the current synctest bubble forward by d, and returns when all work that became
// due has finished.
func advance(d time.Duration) {
	synctest.Wait()
	<-time.After(d)
	synctest.Wait()
}
