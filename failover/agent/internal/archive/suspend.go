package archive

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// suspendTimeout limits how long the server may take to suspend archiving.
const suspendTimeout = 500 * time.Millisecond

// Off has the settings with which a server archives nothing, but keeps the WAL that it has not archived.
var Off = autoconf.Entries{"archive_command": autoconf.Value(""), "archive_library": autoconf.Value("")}

// StopReplaced stops a primary that has been or may have been replaced. PostgreSQL archives its last segment
// during shutdown, and that segment may contain WAL past the timeline fork. So StopReplaced first suspends
// archiving, if the server still responds and is not on a DRBD disk. KeepUnarchived later saves the files
// that remain unarchived.
func (k *Keeper) StopReplaced(ctx context.Context) error {
	if k.position.Load() == nil || k.deps.OnDRBD || k.deps.Local().Server != cluster.ServerPrimary {
		return k.deps.Server.StopHard(ctx)
	}
	k.stopping.Lock()
	defer k.stopping.Unlock()
	if err := k.suspendArchiving(ctx); err != nil {
		k.deps.Log.Warn("could not suspend archiving; the server may archive WAL past the timeline fork while it shuts down", "err", err)
	}
	if err := k.deps.Server.StopHard(ctx); err != nil {
		return err
	}
	return k.suspended.UndoStopped(k.deps.Server.DataDir())
}

func (k *Keeper) suspendArchiving(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, suspendTimeout)
	defer cancel()
	noCommand := autoconf.Set("archive_command", "")
	empty := Off
	if k.deps.Server.Layout().Version < 150000 { // archive_library does not exist yet
		empty = noCommand
	}
	if err := k.suspended.Set(ctx, empty); err != nil {
		return err
	}
	return k.deps.AutoConf.Await(ctx, noCommand)
}

// resumeArchiving restores the archive settings of a running server if StopReplaced suspended archiving and
// did not undo that.
func (k *Keeper) resumeArchiving(ctx context.Context) error {
	if !k.stopping.TryLock() {
		return nil
	}
	defer k.stopping.Unlock()
	ctx, cancel := context.WithTimeout(ctx, autoconf.ReloadTimeout)
	defer cancel()
	return k.suspended.Undo(ctx)
}
