package member

import (
	"context"
	"slices"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/logthrottle"
)

// rememberedDamage is how many different errors of the primary a member keeps.
const rememberedDamage = 64

// recordDamage records in the cluster state which standbys have returned damaged data, until ctx ends. An error that the
// primary has returned too marks no standby, because a rebuild would copy that damage.
func (s *stack) recordDamage(ctx context.Context) error {
	var ofPrimary []string
	var logged logthrottle.Throttle
	for {
		select {
		case <-ctx.Done():
			return nil
		case d := <-s.upstream.Damage():
			known := slices.Contains(ofPrimary, d.Message)
			if d.Standby == "" && !known {
				ofPrimary = append(ofPrimary[max(0, len(ofPrimary)+1-rememberedDamage):], d.Message)
				s.log.Error("the primary has returned damaged data", "err", d.Message)
			} else if n := logged.Count(d.Standby); d.Standby != "" && !known && n > 0 {
				s.log.Error("a standby has returned damaged data", "backend", d.Standby, "err", d.Message, "times", n)
			}
			state := s.watchdog.State()
			for _, b := range state.Backends {
				c := cluster.Command{Kind: cluster.KindDamaged, Backend: b.Name, Reason: d.Message, Off: d.Standby == ""}
				marks := b.Name == d.Standby && !known && b.Damage.Error == "" && b.Recovery == nil
				withdraws := c.Off && b.Damage.Error == d.Message && b.Name != state.Primary
				if marks || withdraws {
					_ = s.propose(ctx, c) // The next such error tries again, and the log has this one.
				}
			}
		}
	}
}
