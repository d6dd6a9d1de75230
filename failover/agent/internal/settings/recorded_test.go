package settings

import (
	"log/slog"
	"maps"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/recorded"
)

// TestRecordedOwnValues checks that the Keeper knows from each release's record which value config unset must put back.
func TestRecordedOwnValues(t *testing.T) {
	recorded.ForEach(t, func(t *testing.T, c recorded.Cluster) {
		for name, own := range map[string]autoconf.Entries{"h1": autoconf.Set("work_mem", "5MB"), "h3": autoconf.Reset("work_mem")} {
			applied := autoconf.Set("work_mem", "9MB")
			if c.Level < cluster.Release110 {
				own, applied = nil, nil
			}
			k := New(Deps{RecordFile: filepath.Join(c.DataDir(name), "agent", "shared_settings.json"), Log: slog.New(slog.DiscardHandler), Nudge: func() {}})
			k.Load()
			if !maps.Equal(k.record.Own, own) || !maps.Equal(k.record.Applied, applied) {
				t.Errorf("the record of %s is %+v, want the own entries %v and the applied ones %v", name, k.record, own, applied)
			}
		}
	})
}
