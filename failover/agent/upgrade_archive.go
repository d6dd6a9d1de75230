package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/archive"
	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// This file moves a server from the old version's WAL archive to the new one's. The old data directory ends up with
// the WAL that the archiver has not reached, and with WAL that pg_upgrade has written. No standby has the latter, so
// it may be archived only after the commit (S14).

// oldWALWait is how long a server may be out of service before the primary stops waiting for its old WAL.
const oldWALWait = time.Minute

// holdArchiving empties the archive settings among the configuration files in dir, if the plan has a command that must
// succeed first. Any server may become the primary before that.
func (k *upgradeKeeper) holdArchiving(h *pgupgrade.Host, dir string) error {
	if h.BeforeArchiving == "" || k.a.server.Layout().ArchiveMode == "off" {
		return nil
	}
	defer k.noteArchiveWork()
	return k.archiving.SetStopped(dir, archive.Off)
}

// noteArchiveWork reads which work beginArchiving has left.
func (k *upgradeKeeper) noteArchiveWork() {
	k.held.Store(k.archiving.Active())
	k.oldWAL.Store(disk.Exists(k.path(pgupgrade.OldWALRecord)))
}

// recordOldCommand records the archive_command of the running old version, if that archives WAL. The record is empty
// for an archive_library.
func (k *upgradeKeeper) recordOldCommand(ctx context.Context) error {
	row, err := query.Row(ctx, k.a.server.Conn, `SELECT current_setting('archive_mode'),
		CASE WHEN current_setting('archive_library', true) <> '' THEN '' ELSE current_setting('archive_command') END`)
	switch {
	case err != nil:
		return fmt.Errorf("read archive_command: %w", err)
	case row[0] == "off":
		return disk.Remove(k.path(pgupgrade.OldWALRecord))
	}
	return disk.Write(k.path(pgupgrade.OldWALRecord), []byte(row[1]))
}

// skipOldWAL removes the record if the stopped old server has archived every commit. No restore needs the WAL that
// pg_upgrade adds, so a failure to archive it must not hold back the new version's WAL.
func (k *upgradeKeeper) skipOldWAL(h *pgupgrade.Host) error {
	if ready, err := datadir.ReadyFiles(h.Old.Data); err != nil || len(ready) > 0 {
		return nil // archiveOldWAL reports the error
	}
	return disk.Remove(k.path(pgupgrade.OldWALRecord))
}

// withControlFile calls f while the old data directory has the control file that pg_upgrade has renamed, because
// pgBackRest reads it. The directory's permissions keep a server from starting there (S14).
func withControlFile(dir string, f func() error) error {
	control := filepath.Join(dir, "global", "pg_control")
	if err := datadir.SetStartable(dir, false); err != nil {
		return err
	}
	if err := disk.Copy(control+".old", control); err != nil {
		return err
	}
	return errors.Join(f(), disk.Remove(control))
}

// beginArchiving archives the old version's last WAL, runs the operator's command, and then gives the server its archive
// settings. After that command, a backup tool may refuse WAL of the old version.
func (k *upgradeKeeper) beginArchiving(ctx context.Context, h *pgupgrade.Host) error {
	defer k.noteArchiveWork()
	err := k.archiveOldWAL(ctx, h)
	if err != nil {
		err = fmt.Errorf("the last WAL of PostgreSQL %d is not archived yet: %w; repair the old archive, or give that WAL up with pgproxy upgrade finish --lose-wal", h.From, err)
	} else if err = k.resumeArchiving(ctx, h); err != nil {
		err = fmt.Errorf("no WAL is archived until the command of --before-archiving succeeds: %w", err)
	}
	if k.failure.Store(nil); err != nil {
		k.failure.Store(new(err.Error()))
	}
	return err
}

func (k *upgradeKeeper) archiveOldWAL(ctx context.Context, h *pgupgrade.Host) error {
	command, err := os.ReadFile(k.path(pgupgrade.OldWALRecord))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = withControlFile(h.Old.Data, func() error {
			return archive.Drain(ctx, h.Old.Data, string(command), k.a.server.ArchiveEnvironment())
		})
	}
	if err != nil {
		return err
	}
	k.a.log.Info("archived the last WAL of the old version", "version", h.From)
	return disk.Remove(k.path(pgupgrade.OldWALRecord))
}

// resumeArchiving ends holdArchiving: on the primary after the operator's command, and on a standby after the primary.
func (k *upgradeKeeper) resumeArchiving(ctx context.Context, h *pgupgrade.Host) error {
	if !k.archiving.Active() {
		return nil
	}
	state, reports := k.a.deps.State(), k.a.agentReports(ctx)
	switch primary := reports[state.Primary]; {
	case primary == nil || primary.Server != cluster.ServerPrimary || primary.SystemID != state.SystemID:
		return nil
	case state.Primary == k.a.deps.Backend:
		for _, b := range state.Backends {
			gone := b.Status != cluster.StatusUp && time.Since(b.Since) >= oldWALWait
			if l := reports[b.Name]; b.Name != state.Primary && l != nil && l.OldWALWaits && !gone {
				return fmt.Errorf("it waits until %s has archived the last WAL of the old version", b.Name)
			}
		}
		if err := local.RunShell(ctx, h.BeforeArchiving, h.New.Data, k.a.server.ArchiveEnvironment(), archive.CommandTimeout); err != nil {
			return fmt.Errorf("run the command of --before-archiving: %w", err)
		}
	case primary.ArchivingHeld:
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, autoconf.ReloadTimeout)
	defer cancel()
	return k.archiving.Undo(ctx)
}
