package archive

import (
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/recorded"
)

// TestRecordedPositions reads the positions that each release has saved after a switchover from h1 to h3.
func TestRecordedPositions(t *testing.T) {
	recorded.ForEach(t, func(t *testing.T, c recorded.Cluster) {
		load := func(name string) *Keeper {
			s := local.New(local.Config{StateDir: filepath.Join(c.DataDir(name), "agent")}, slog.New(slog.DiscardHandler))
			k := New(Deps{Server: s, AutoConf: s.AutoConf})
			k.Load()
			return k
		}
		left, own := load("h1").formerPosition.Load(), load("h3").position.Load()
		if c.Level < cluster.Release101 {
			if left != nil || own != nil {
				t.Errorf("the positions are %+v and %+v, want none before 1.0.1", left, own)
			}
			return
		}
		state, err := cluster.DecodeState(c.State)
		if err != nil {
			t.Fatal(err)
		}
		if left == nil || left.SystemID != state.SystemID || left.Timeline != 1 {
			t.Errorf("the former position of h1 is %+v, want timeline 1 of system %d", left, state.SystemID)
		}
		const segment = 16 << 20
		from := state.History[0].End / segment * segment
		if own == nil || !own.Own || own.SystemID != state.SystemID || own.Timeline != 2 || own.From != from || own.To < from {
			t.Errorf("the position of h3 is %+v, want its own on timeline 2 of system %d, from %v", own, state.SystemID, from)
		}
	})
}
