package pcp

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestCommandsWaitForAnElection checks that a command succeeds if it first waits for a lost leader, then finds one
// without reports, and then meets another election just before it proposes its change.
func TestCommandsWaitForAnElection(t *testing.T) {
	for name, give := range map[string]commandFunc{
		"detach": detach("h2"), "add a member": add("h5", "10.77.0.16:9000"), "move a virtual IP": move("10.77.0.100", "h2"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			f.report("h2", func(r *cluster.Reported) {
				r.Links = []cluster.Link{{Address: "10.77.0.100/24", Carrier: true, Gateway: true, Held: true}}
			})
			var fetched, asked atomic.Int32
			reports, status := f.deps.Reports, f.deps.Watchdog
			f.deps.Reports = func(ctx context.Context) (map[string]cluster.Reported, error) {
				switch fetched.Add(1) {
				case 1:
					<-ctx.Done()
					return nil, ctx.Err()
				case 2, 3:
					return map[string]cluster.Reported{}, nil
				}
				return reports(ctx)
			}
			f.deps.Watchdog = func() WatchdogStatus {
				w := status()
				if asked.Add(1) <= 6 {
					w.Quorum, w.Leader = false, ""
				}
				return w
			}
			f.start()
			if got, err := give(t.Context(), f.client()); err != nil {
				t.Errorf("got %q and the error %v, want no error", got, err)
			}
		})
	}
}
