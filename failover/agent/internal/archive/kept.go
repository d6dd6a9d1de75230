package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

// A primary that becomes a standby removes the WAL that it has not archived yet. The agent therefore copies
// those files to a separate directory first, and archives these "kept" files while the server runs as a
// standby. Hard links would not work, because PostgreSQL recycles WAL files.

// unarchivedSuffix is appended to the path of the data directory to name the directory in which the agent
// keeps copies of unarchived WAL files.
const unarchivedSuffix = ".pgproxy-archive"

const (
	// CommandTimeout limits one run of archive_command.
	CommandTimeout = 5 * time.Minute
	// RetryInterval is the delay before a file whose archiving failed is tried again.
	RetryInterval = 15 * time.Second
	// spareBytes is the disk space that must remain free after WAL has been kept.
	spareBytes = 256 << 20
)

// KeepUnarchived copies the unarchived WAL of a stopped former primary to KeptDir. A failure is only
// logged, so that a full disk does not keep a standby down.
func (k *Keeper) KeepUnarchived(ctx context.Context) {
	dir := k.deps.Server.DataDir()
	ready, listErr := datadir.ReadyFiles(dir)
	// Copy nothing after a rewind or a base backup, because the files in pg_wal may then come from another
	// server. There is also nothing to do if the server does not archive.
	if k.deps.Rewinding() || datadir.IsUnstartedBackup(dir) || len(ready) == 0 && k.position.Load() == nil {
		return
	}
	c, err := k.deps.Server.ReadControl(ctx)
	if err != nil || !c.WasPrimary() {
		return
	}
	// This server was a second primary in a split brain. The cluster has different WAL under the same
	// timeline number, so this server's files must not be archived.
	if k.deps.State().WasSplitBrain(c.Timeline, k.deps.Backend) {
		return
	}
	if listErr != nil {
		k.deps.Log.Error("could not save unarchived WAL; it may be missing from the archive", "err", listErr)
		return
	}
	if err := k.keepForArchive(ready, c.SegmentSize); err != nil {
		k.deps.Log.Error("could not save unarchived WAL; it may be missing from the archive", "first", ready[0], "files", len(ready), "err", err)
		return
	}
	left := archivePosition{SystemID: c.SystemID, Archived: cluster.Archived{Timeline: c.Timeline, From: math.MaxUint64}}
	if p := k.position.Load(); p != nil && p.Own && p.SystemID == c.SystemID && p.Timeline == c.Timeline {
		left.From = p.From
	}
	k.formerPosition.Store(&left)
	if err := disk.WriteJSON(k.deps.Server.StateFile(formerPositionFile), left); err != nil {
		k.deps.Log.Warn("could not save the archive position; it will be lost if pgproxy restarts", "err", err)
	}
	if len(ready) > 0 {
		k.deps.Log.Info("saved unarchived WAL for later archiving", "in", k.KeptDir(), "files", len(ready))
	}
}

// keepForArchive copies the named files from pg_wal to KeptDir and marks the originals as archived. size
// is the maximum size of one file.
func (k *Keeper) keepForArchive(names []string, size uint64) error {
	if len(names) == 0 {
		return nil
	}
	to := k.KeptDir()
	if err := disk.CheckSpace(filepath.Dir(to), "the unarchived WAL", uint64(len(names))*size+spareBytes); err != nil {
		return err
	}
	for _, name := range names {
		err := os.MkdirAll(to, 0o700)
		if err == nil {
			err = disk.Copy(filepath.Join(k.deps.Server.WALDir(), name), filepath.Join(to, name))
		}
		if err == nil {
			err = os.Rename(k.statusFile(name, ".ready"), k.statusFile(name, ".done"))
		}
		if err != nil {
			return fmt.Errorf("keep %s for the archive: %w", name, err)
		}
	}
	return nil
}

// KeptDir returns the directory that holds the unarchived WAL files that the agent has copied out of
// pg_wal, until they are archived.
func (k *Keeper) KeptDir() string {
	if dir := k.deps.Server.DataDir(); disk.CheckSibling(dir) == nil {
		return dir + unarchivedSuffix
	}
	return k.deps.Server.StateFile("unarchived")
}

// pruneKept removes the files in KeptDir that contain WAL past a timeline fork, which a failover has
// discarded. It returns the files that still have to be archived, oldest first. The cluster state must have a
// primary.
func (k *Keeper) pruneKept(v view, primary bool) (kept []string, err error) {
	dir := k.KeptDir()
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list the WAL that is kept for the archive: %w", err)
	}
	if len(v.history) == 0 && v.state.Timeline > 1 {
		return nil, errors.New("the saved WAL cannot be archived yet, because the timeline history is unknown")
	}
	for _, e := range entries {
		switch f := datadir.ParseWALFile(e.Name(), v.segmentSize); {
		case strings.HasSuffix(e.Name(), ".tmp") || f.Timeline == 0:
		case f.OnHistory(v.history, v.segmentSize), primary && f.Timeline == v.state.Timeline:
			kept = append(kept, e.Name())
		default:
			k.deps.Log.Info("discarding a saved WAL file instead of archiving it, because it is not part of the timeline history of the cluster", "file", e.Name())
			err = errors.Join(err, disk.Remove(filepath.Join(dir, e.Name())))
		}
	}
	// Remove the empty directory only while the agent runs no step, because a step may be about to copy WAL
	// into it.
	if len(entries) == 0 && k.deps.Local().Task == "" {
		_ = os.Remove(dir)
	}
	return kept, err
}

// archiveKept runs archive_command on a standby for the WAL files in KeptDir. It skips files that have
// failed recently.
func (k *Keeper) archiveKept(ctx context.Context, v view) error {
	kept, err := k.dropArchived(ctx, v)
	if len(kept) == 0 {
		clear(k.failedAt)
	}
	i := k.nextDue(kept)
	if i < 0 || err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	row, err := query.Row(bounded, k.deps.Conn, "SHOW archive_command")
	if err != nil {
		return fmt.Errorf("archive kept WAL: %w", err)
	}
	// Stop after checkInterval even if files remain, so that the caller can report the progress. The new
	// primary uses that report to decide which WAL it has to archive itself.
	for began := time.Now(); i >= 0 && time.Since(began) < checkInterval; i = k.nextDue(kept) {
		name := kept[i]
		if err := k.runCommand(ctx, row[0], name); err != nil {
			if k.failedAt[name] = time.Now(); err.Error() != k.lastError && i == 0 {
				k.lastError = err.Error()
				k.deps.Log.Warn("could not archive a saved WAL file; it will be retried", "file", name, "err", err)
			}
			continue
		}
		k.deps.Log.Info("archived a saved WAL file", "file", name)
		if err := disk.Remove(filepath.Join(k.KeptDir(), name)); err != nil {
			return err
		}
		kept = slices.Delete(kept, i, i+1)
	}
	return nil
}

// runCommand runs archive_command as PostgreSQL would: in the data directory, with the file in pg_wal and marked as ready
// (PostgreSQL manual, "Continuous Archiving").
func (k *Keeper) runCommand(ctx context.Context, command, name string) (err error) {
	if command == "" || command == "(disabled)" {
		return errNoCommand
	}
	placed, ready := filepath.Join(k.deps.Server.WALDir(), name), k.statusFile(name, ".ready")
	if !disk.Exists(placed) {
		defer func() { err = errors.Join(err, disk.Remove(placed)) }()
	}
	defer func() { err = errors.Join(err, disk.Remove(ready)) }()
	if err := errors.Join(disk.Copy(filepath.Join(k.KeptDir(), name), placed), disk.Mark(ready)); err != nil {
		return err
	}
	file, err := os.Open(placed)
	if err != nil {
		return fmt.Errorf("open the file for archive_command: %w", err)
	}
	defer file.Close()
	before := pageHeaderOf(file)
	if err := local.RunShell(ctx, expand(command, name), k.deps.Server.DataDir(), k.deps.Server.ArchiveEnvironment(), CommandTimeout); err != nil {
		return fmt.Errorf("run archive_command: %w", err)
	}
	// A standby recycles old segments regardless of their archive status. If the page header has changed, the
	// file was overwritten while the command ran, and the archived copy may be corrupt.
	if !bytes.Equal(before, pageHeaderOf(file)) {
		return k.RecordHole(name+" was overwritten while it was being archived", name)
	}
	return nil
}

func pageHeaderOf(file *os.File) []byte {
	header := make([]byte, pgwal.PageHeader)
	// A history file may be shorter than a page header.
	n, _ := file.ReadAt(header, 0)
	return header[:n]
}
