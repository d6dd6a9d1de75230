package pcp

import (
	"context"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestRecoverIfNeeded(t *testing.T) {
	var (
		down    = cluster.Command{Kind: cluster.KindSetStatus, Backend: "h2", Status: cluster.StatusDown}
		detach  = cluster.Command{Kind: cluster.KindDetach, Backend: "h2"}
		begin   = cluster.Command{Kind: cluster.KindRecover, Backend: "h2"}
		missing = cluster.Local{Server: cluster.ServerMissing, Trouble: "no data directory"}
	)
	for _, tt := range []struct {
		name      string
		before    []cluster.Command
		local     cluster.Local
		dry, want string
		rebuilt   bool
	}{
		{"standby", nil, cluster.Local{Server: cluster.ServerStandby}, notChanged, notChanged, false},
		{"stopped", []cluster.Command{down}, cluster.Local{Server: cluster.ServerStopped}, notChanged, notChanged, false},
		{"detached", []cluster.Command{detach}, missing, notChanged, notChanged, false},
		{"missing", []cluster.Command{down}, missing, wouldChange, hasChanged, true},
		{"running", []cluster.Command{begin}, missing, notChanged, notChanged, true},
		{
			"unusable data",
			[]cluster.Command{down},
			cluster.Local{Server: cluster.ServerStopped, Trouble: "a newer timeline"},
			"", "error: h2 has data, which --if-needed never replaces, but its agent reports: a newer timeline", false,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(t)
			for _, c := range tt.before {
				f.apply(c)
			}
			f.local("h2", tt.local)
			f.start()
			rebuilt := false
			run := func(dry bool) string {
				return f.effectOf(f.client().IfNeeded(), func(ctx context.Context, c *Client) (string, error) {
					return c.Rebuild(ctx, "h2", RebuildOptions{DryRun: dry}, func(Progress) error {
						if !rebuilt {
							f.apply(cluster.Command{Kind: cluster.KindRecovered, Backend: "h2"})
						}
						rebuilt = true
						return nil
					})
				})
			}
			if got := run(true); tt.dry != "" && got != tt.dry {
				t.Errorf("the dry run gives %q, want %q", got, tt.dry)
			}
			if got := run(false); got != tt.want || rebuilt != tt.rebuilt {
				t.Errorf("the result is %q and rebuilt is %v, want %q and %v", got, rebuilt, tt.want, tt.rebuilt)
			}
		})
	}
}
