package scenario

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// slowPages is the number of pages that a slow checkpoint writes, or a slow replay reads. It is below a quarter of
// shared_buffers, so that a scan leaves the pages for the checkpoint.
const slowPages = 1000

// slowCheckpoints makes each checkpoint take the given time. A client dirties all its pages again every second.
func (r *Run) slowCheckpoints(takes time.Duration) busyCondition {
	return func(ctx context.Context) (func() error, error) {
		const dirty = "UPDATE hot SET n = n + 1"
		client := connectWith(r.throughVIP)
		create := fmt.Sprintf("CREATE TABLE IF NOT EXISTS hot WITH (fillfactor = 10) AS SELECT n, ''::char(500) FROM generate_series(1, %d) n", slowPages)
		if err := errors.Join(client.Exec(ctx, create), r.Primary.Exec(ctx, "CHECKPOINT"), client.Exec(ctx, dirty)); err != nil {
			return nil, err
		}
		if err := slowDisks(r.Servers(), takes/slowPages, 0); err != nil {
			return nil, err
		}
		ctx, stop := context.WithCancel(ctx)
		r.wait.Go(func() {
			for ; ctx.Err() == nil; sleep(ctx, time.Second) {
				attempt, cancel := context.WithTimeout(ctx, lookTimeout)
				_ = client.Exec(attempt, dirty) // fails while there is no primary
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
		write := fmt.Sprintf("SELECT count(pg_logical_emit_message(true, '', repeat('x', 970))) FROM generate_series(1, 8 * %d)", slowPages)
		err := errors.Join(r.Primary.Exec(ctx, "CHECKPOINT"), slowDisks(hosts, 0, takes/slowPages), r.Primary.Exec(ctx, write))
		// The further rows give every standby time to receive that WAL.
		return func() error { return slowDisks(hosts, 0, 0) }, errors.Join(err, r.awaitAcked(ctx, time.Now(), 40))
	}
}

func slowDisks(hosts []*rig.Host, write, replay time.Duration) error {
	return each(hosts, func(h *rig.Host) error { return h.SlowDisk(write, replay) })
}
