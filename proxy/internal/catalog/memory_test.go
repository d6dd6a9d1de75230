package catalog

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/lb/lbtest"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

// TestCatalogMemory checks which catalogs are dropped above balance.catalog_memory. Each letter is a database, and those
// in upper case share one catalog.
func TestCatalogMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		schema := lbtest.Schema{Tables: []string{"t"}}
		shared, cfg := lbtest.Catalog(schema), lb.Default()
		cfg.CatalogMemory = 3 * shared.Size()
		c := NewCache(cfg, func(_ context.Context, database string) (*lb.Catalog, bool, error) {
			if database == strings.ToUpper(database) {
				return shared, false, nil
			}
			return lbtest.Catalog(schema), false, nil
		}, slog.New(slog.DiscardHandler))
		go c.Run(t.Context())
		for _, step := range []struct {
			why, use string
			wait     time.Duration
			want     string
		}{
			{"a shared catalog counts once", "ABCDab", time.Minute, "ABCDab"},
			{"the least recently used one goes", "Aac", 0, "Aac"},
			{"those in use stay", "Aacde", 0, "Aacde"},
			{"they go when they are no longer in use", "", 2 * catalogInUse, "cde"},
			{"a dropped one is read again", "b", 0, "bde"},
			{"unused ones go below the limit too", "", watchIdle + catalogInUse, ""},
		} {
			for _, name := range step.use {
				d := entry(c, string(name))
				d.Get(monotonic.Now())
				if d.attempts.Load() == 0 {
					d.RequestLoad() // as the first session of the database would
				}
				advance(lastUsedResolution + time.Millisecond)
			}
			advance(step.wait)
			got := ""
			for _, name := range "ABCDabcde" {
				if entry(c, string(name)).current.Load().Catalog != nil {
					got += string(name)
				}
			}
			if got != step.want {
				t.Errorf("%s: kept %q, want %q", step.why, got, step.want)
			}
		}
	})
}
