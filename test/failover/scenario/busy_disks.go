package scenario

import (
	"context"
	"errors"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/internal/testing/slowdisk"
)

// slowCheckpoints makes each checkpoint take the given time. A client dirties all its pages again every second.
func (r *Run) slowCheckpoints(takes time.Duration) busyCondition {
	return func(ctx context.Context) (func() error, error) {
		client := connectWith(r.throughVIP)
		if err := errors.Join(client.Exec(ctx, slowdisk.CreatePages), r.Primary.Exec(ctx, "CHECKPOINT"), client.Exec(ctx, slowdisk.DirtyPages)); err != nil {
			return nil, err
		}
		if err := slowDisks(r.Servers(), takes/slowdisk.Pages, 0); err != nil {
			return nil, err
		}
		ctx, stop := context.WithCancel(ctx)
		r.wait.Go(func() {
			for ; ctx.Err() == nil; sleep.For(ctx, time.Second) {
				attempt, cancel := context.WithTimeout(ctx, lookTimeout)
				_ = client.Exec(attempt, slowdisk.DirtyPages) // fails while there is no primary
				cancel()
			}
		})
		return func() error { stop(); return slowDisks(r.Servers(), 0, 0) }, nil
	}
}

// slowReplay writes WAL whose replay takes the given time on the hosts. A standby begins with that at once, and the
// primary after a crash.
func (r *Run) slowReplay(takes time.Duration, hosts ...*rig.Host) busyCondition {
	return func(ctx context.Context) (func() error, error) {
		err := errors.Join(r.Primary.Exec(ctx, "CHECKPOINT"), slowDisks(hosts, 0, takes/slowdisk.Pages), r.Primary.Exec(ctx, slowdisk.WriteWAL))
		// The further rows give every standby time to receive that WAL.
		return func() error { return slowDisks(hosts, 0, 0) }, errors.Join(err, r.awaitAcked(ctx, time.Now(), 40))
	}
}

func slowDisks(hosts []*rig.Host, write, replay time.Duration) error {
	return each(hosts, func(h *rig.Host) error { return h.SlowDisk(write, replay) })
}
