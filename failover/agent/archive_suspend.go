package agent

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/poll"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// suspendTimeout limits how long the server may take to suspend archiving.
const suspendTimeout = 500 * time.Millisecond

// stopReplaced stops a primary that has been or may have been replaced. PostgreSQL archives its last segment
// during shutdown, and that segment may contain WAL past the timeline fork. So stopReplaced first suspends
// archiving, if the server still responds and is not on a DRBD disk. keepUnarchived later saves the files
// that remain unarchived.
func (k *archiveKeeper) stopReplaced(ctx context.Context) error {
	if k.position.Load() == nil || k.a.deps.Disk != nil || k.a.local.Load().Server != cluster.ServerPrimary {
		return k.a.stopHard(ctx)
	}
	k.suspended.Lock()
	defer k.suspended.Unlock()
	if err := k.suspendArchiving(ctx); err != nil {
		k.a.log.Warn("could not suspend archiving; the server may archive WAL past the timeline fork while it shuts down", "err", err)
	}
	if err := k.a.stopHard(ctx); err != nil {
		return err
	}
	return k.suspended.restore(func(set []setting, reset ...string) error { return writeSettings(k.a.dataDir(), set, reset...) })
}

func (k *archiveKeeper) suspendArchiving(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, suspendTimeout)
	defer cancel()
	empty := []setting{{"archive_command", ""}}
	if k.a.savedLayout.Load().Version >= 150000 {
		empty = append(empty, setting{"archive_library", ""})
	}
	if err := k.suspended.save(k.a.dataDir(), empty); err != nil {
		return err
	}
	if err := k.a.alterSystem(ctx, empty); err != nil {
		return err
	}
	return poll.Until(ctx, func() (bool, error) {
		row, err := query.Row(ctx, &k.a.localConn, "SHOW archive_command")
		return err == nil && row[0] == "", err
	})
}

// resumeArchiving restores the archive settings of a running server if stopReplaced suspended archiving and
// did not undo that.
func (k *archiveKeeper) resumeArchiving(ctx context.Context) error {
	if !k.suspended.TryLock() {
		return nil
	}
	defer k.suspended.Unlock()
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	return k.suspended.restore(func(set []setting, reset ...string) error { return k.a.alterSystem(ctx, set, reset...) })
}
