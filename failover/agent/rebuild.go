package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/agent/internal/synchronous"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// backupLabel distinguishes the agent's base backups from other backups.
const backupLabel = "pgproxy"

// tablespace is a tablespace of the source server that lies outside its data directory.
type tablespace struct {
	oid    string
	source string
	link   string // target of the link in pg_tblspc on this host
	local  string // directory on this host, with symbolic links resolved
	bytes  uint64 // size of the tablespace; 0 if unknown
}

// rebuildPlan lists the local directories that receive the parts of a base backup.
type rebuildPlan struct {
	data        string // data directory
	wal         string // target of pg_wal if it is a symbolic link, or ""
	tablespaces []tablespace
	bytes       uint64 // size without the external tablespaces; 0 if unknown
}

// rebuild takes a base backup of source with pg_basebackup, or restores one with agent.rebuild_command, and starts the
// server on it once it is complete (S9). An in-place rebuild removes the old data first. Otherwise the old server keeps running until the
// backup is complete, and the old directories are kept until the new server streams.
func (a *Agent) rebuild(ctx context.Context, t *task, source *cluster.Backend) error {
	old, err := a.files.swap()
	if err != nil {
		return err
	}
	if old != nil && old.Phase == swapMoving && (old.Recovery == t.step.Recovery || disk.Exists(a.server.DataDir()+newSuffix) && old.checkDirs() == nil) {
		// An earlier attempt left a complete base backup. Use it, even if the operator has since requested
		// another rebuild.
		old.Recovery = t.step.Recovery
		return a.finishMove(ctx, t, source, old)
	}
	a.preventPrimaryStart()
	if err := a.checkSameServer(ctx, source); err != nil {
		return err
	}
	p, err := a.planRebuild(ctx, source)
	if err != nil {
		return err
	}
	s := &swap{Recovery: t.step.Recovery, Phase: swapCopying, InPlace: t.step.InPlace, Dirs: p.dirs()}
	if s.LinkedFrom, err = a.upgrade.linksFrom(t); err != nil {
		return err
	}
	fill := a.upgrade.link
	if s.LinkedFrom == "" {
		fill, s.Command = a.runBaseBackup, a.usesCommand(t)
	}
	if s.Command && old != nil && old.Command && old.Phase == swapCopying && old.Recovery == s.Recovery && old.InPlace == s.InPlace && slices.Contains(old.Dirs, p.data) {
		s = old // The command continues on the same directory.
	} else if err := a.beginRebuild(ctx, t, p, s, old); err != nil {
		return err
	}
	if s.Command {
		// After an error, the next attempt or the cleanup takes over the new directories.
		if err := a.restorer.fill(ctx, t, p, s); err != nil {
			return err
		}
	} else if err := fill(ctx, t, source, p, s); err != nil {
		// If ctx was canceled, a more urgent step is waiting, and the partial backup is removed later.
		if !s.InPlace && ctx.Err() == nil {
			err = errors.Join(err, a.removeNewDirs(s))
		}
		return err
	}
	err = a.replaceDataDir(ctx, t, source, p, s)
	if errors.Is(err, errStateChanged) && s.Phase == swapCopying && !s.InPlace {
		return errors.Join(err, a.removeNewDirs(s))
	}
	if err != nil {
		return err
	}
	return a.startWithArchive(ctx)
}

// usesCommand reports whether the rebuild t runs agent.rebuild_command.
func (a *Agent) usesCommand(t *task) bool {
	return len(a.cfg.RebuildCommand) > 0 && !t.step.FromPrimary
}

// beginRebuild makes room for the rebuild s and records it. old is the previous record, or nil.
func (a *Agent) beginRebuild(ctx context.Context, t *task, p rebuildPlan, s, old *swap) error {
	a.restorer.stop()
	if s.Command {
		if err := a.restorer.checkPossible(p); err != nil {
			return err
		}
	}
	restored := disk.Exists(a.files.path(replayRecord))
	if !restored {
		a.reportLoss(ctx, t)
	}
	if s.InPlace {
		return a.beginInPlace(ctx, t, p, s)
	}
	if old != nil && old.Phase == swapDone {
		s.Dirs = withLeftovers(s.Dirs, old.Dirs)
	}
	if restored {
		if err := a.dropUnreplayed(ctx, t, p); err != nil {
			return err
		}
	}
	return a.beginSideBySide(p, s)
}

// finishMove resumes a rebuild whose base backup is complete but not yet in place. That happens if a disk was
// not mounted when pgproxy started, or if a directory could not be renamed.
func (a *Agent) finishMove(ctx context.Context, t *task, source *cluster.Backend, s *swap) error {
	if err := s.checkDirs(); err != nil {
		// Return before stopping the old server, so that it can keep running.
		return err
	}
	if err := a.confirm(ctx, t); err != nil {
		return err
	}
	if err := a.server.StopHard(ctx); err != nil {
		return err
	}
	a.archive.KeepUnarchived(ctx)
	if err := a.moveIntoPlace(s); err != nil {
		return err
	}
	return a.startStandby(ctx, source)
}

// withLeftovers adds the leftovers of an earlier rebuild to the front of dirs, the directories of a new
// rebuild. former lists the directories of the earlier rebuild, and a leftover is one whose replaced data
// still has to be removed. dirs may lack such a directory if its tablespace has been dropped since.
func withLeftovers(dirs, former []string) []string {
	var all []string
	for _, d := range former {
		if !slices.Contains(dirs, d) && disk.Exists(d+oldSuffix) {
			all = append(all, d)
		}
	}
	return append(all, dirs...)
}

// planRebuild queries source for its tablespaces and their sizes, and chooses the local directories.
func (a *Agent) planRebuild(ctx context.Context, source *cluster.Backend) (rebuildPlan, error) {
	ctx, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	conn, err := a.connectTo(ctx, source, false)
	if err != nil {
		return rebuildPlan{}, err
	}
	defer query.Close(conn)
	p := rebuildPlan{data: a.server.DataDir()}
	known := *a.server.Layout()
	p.wal = known.WALDirectory
	if wal := filepath.Join(p.data, "pg_wal"); disk.Resolve(wal) != wal {
		p.wal = disk.Resolve(wal)
	} else if !disk.Exists(wal) && known.DataDirectory == "" {
		p.wal = a.firstWALDirectory(ctx, source)
	}
	rows, err := query.Rows(ctx, conn, `SELECT oid, pg_tablespace_location(oid) FROM pg_tablespace WHERE oid NOT IN (1663, 1664)`)
	if err != nil {
		return rebuildPlan{}, fmt.Errorf("list tablespaces of %s: %w", source.Name, err)
	}
	for _, row := range rows {
		// A relative location lies inside the data directory.
		if filepath.IsAbs(row[1]) {
			link, local := a.localTablespace(p.data, known, row[0], row[1])
			p.tablespaces = append(p.tablespaces, tablespace{oid: row[0], source: row[1], link: link, local: local})
		}
	}
	if err := p.querySizes(ctx, conn); err != nil {
		return rebuildPlan{}, err
	}
	// Creating the slot also tests the replication login, without which the rebuilt server could not stream.
	return p, a.slots.create(ctx, source)
}

// firstWALDirectory returns the WAL directory for the first base backup on this host. If the source keeps its
// WAL outside the data directory, and the same path is an empty directory here, it returns that path.
// Otherwise it returns "".
func (a *Agent) firstWALDirectory(ctx context.Context, source *cluster.Backend) string {
	l := a.agentReports(ctx)[source.Name]
	if l == nil || !filepath.IsAbs(l.WALDirectory) {
		return ""
	}
	entries, err := os.ReadDir(l.WALDirectory)
	if err == nil && len(entries) > 0 {
		err = errors.New("the directory is not empty")
	}
	if err != nil {
		a.log.Warn("pg_wal is a symbolic link on the source server, but its target cannot be used on this host; pg_wal will be inside the data directory", "source", source.Name, "target", l.WALDirectory, "err", err)
		return ""
	}
	return disk.Resolve(l.WALDirectory)
}

// recreateSlot drops and recreates this server's replication slot on source for a base backup, and returns
// its name. A running old server continues without a slot; otherwise it would advance the slot past WAL that
// the backup needs. recreateSlot returns "" if this server has no slot on source or the slot stays active.
func (a *Agent) recreateSlot(ctx context.Context, source *cluster.Backend) (string, error) {
	slot := a.slotOn(source)
	if slot == "" {
		return "", nil
	}
	a.useSlot(ctx, "")
	bounded, cancel := context.WithTimeout(ctx, autoconf.ReloadTimeout+detachTimeout)
	defer cancel()
	conn, err := a.connectTo(bounded, source, false)
	if err != nil {
		return "", err
	}
	defer query.Close(conn)
	err = sleep.Until(bounded, func() (bool, error) {
		rows, err := query.Rows(bounded, conn, `SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
			WHERE NOT active AND slot_name = `+sqlquote.Literal(slot))
		return len(rows) > 0, err
	})
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		a.log.Warn("the old server has not released its replication slot; the base backup uses a temporary one", "slot", slot)
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("recreate replication slot %s on %s: %w", slot, source.Name, err)
	}
	return slot, a.slots.create(ctx, source)
}

// useSlot sets primary_slot_name on the running server; "" selects no slot. If the server does not respond,
// its setting stays unchanged.
func (a *Agent) useSlot(ctx context.Context, slot string) {
	ctx, cancel := context.WithTimeout(ctx, autoconf.ReloadTimeout)
	defer cancel()
	if row, err := query.Row(ctx, a.server.Conn, "SHOW primary_conninfo"); err == nil {
		_ = a.setUpstream(ctx, row[0], slot)
	}
}

// localTablespace returns the target of a tablespace's link on this host, and the directory that the target
// resolves to. Neither has to exist yet.
func (a *Agent) localTablespace(data string, known local.Layout, oid, source string) (link, local string) {
	at := filepath.Join(data, "pg_tblspc", oid)
	if link, err := os.Readlink(at); err == nil {
		return link, disk.Resolve(at)
	}
	link = source
	if dir, ok := known.Tablespaces[oid]; ok {
		link = dir
	} else if dir, ok := a.cfg.Tablespaces[source]; ok {
		link = dir
	}
	return link, disk.Resolve(link)
}

// querySizes fills in the sizes of the data directory and the tablespaces. They stay 0 if the role is not
// allowed to read them.
func (p *rebuildPlan) querySizes(ctx context.Context, conn query.Conn) error {
	rows, err := query.Rows(ctx, conn, "SELECT oid, pg_tablespace_size(oid) FROM pg_tablespace")
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == pgerrcode.InsufficientPrivilege {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the tablespace sizes of the source server: %w", err)
	}
	for _, row := range rows {
		r := query.Reader{Row: row}
		oid, bytes := r.Text(), r.Number()
		inside := true
		for i := range p.tablespaces {
			if p.tablespaces[i].oid == oid {
				p.tablespaces[i].bytes, inside = bytes, false
			}
		}
		if inside {
			p.bytes += bytes
		}
	}
	return nil
}

// dirs returns the directories that the rebuild replaces, with the data directory last.
func (p rebuildPlan) dirs() []string {
	var all []string
	for _, t := range p.tablespaces {
		all = append(all, t.local)
	}
	if p.wal != "" {
		all = append(all, p.wal)
	}
	return append(all, p.data)
}

// beginSideBySide prepares a base backup next to the old directories. It removes the remains of earlier
// attempts, checks the free disk space, and records the rebuild.
func (a *Agent) beginSideBySide(p rebuildPlan, s *swap) error {
	need := make(map[uint64]uint64) // required bytes by device
	at := make(map[uint64]string)
	add := func(dir string, bytes uint64) error {
		if err := a.checkSiblingDir(dir); err != nil {
			return err
		}
		on, err := disk.Device(filepath.Dir(dir))
		if err != nil {
			return err
		}
		need[on] += bytes
		at[on] = filepath.Dir(dir)
		return nil
	}
	for _, t := range p.tablespaces {
		if err := add(t.local, t.bytes); err != nil {
			return err
		}
	}
	if p.wal != "" {
		if err := add(p.wal, 0); err != nil {
			return err
		}
	}
	if err := add(p.data, p.bytes); err != nil {
		return err
	}
	// Remove the directories of an earlier attempt first, so that their space counts as free.
	for _, d := range s.Dirs {
		if err := removeAll(d + newSuffix); err != nil {
			return err
		}
	}
	for on, bytes := range need {
		if bytes == 0 {
			continue
		}
		if err := disk.CheckSpace(at[on], "a base backup", bytes+backupSpareBytes); err != nil {
			return fmt.Errorf("%w; %s", err, a.inPlaceHint())
		}
	}
	return a.files.setSwap(s)
}

func (a *Agent) inPlaceHint() string {
	return "pgproxy recover --in-place " + a.deps.Backend + " removes the old data first"
}

// beginInPlace stops the server and removes its data, for a rebuild that writes to the same directories. It
// writes a marker file before removing anything, so that an interrupted rebuild is repeated.
func (a *Agent) beginInPlace(ctx context.Context, t *task, p rebuildPlan, s *swap) error {
	for _, d := range p.dirs() {
		if err := checkRefillable(d); err != nil {
			return err
		}
	}
	if disk.Exists(p.data) {
		if err := a.checkUserFiles(p.data); err != nil {
			return err
		}
	}
	if err := a.confirm(ctx, t); err != nil {
		return err
	}
	if err := a.server.StopHard(ctx); err != nil {
		return err
	}
	// Confirm again. Stopping may have taken a long time, and if the primary has failed meanwhile, this may
	// be the last copy of the data.
	if err := a.confirm(ctx, t); err != nil {
		return err
	}
	a.archive.KeepUnarchived(ctx)
	if err := a.saveCurrentConfiguration(); err != nil {
		return err
	}
	if disk.Exists(p.data) {
		if err := a.putAsideUserFiles(p.data); err != nil {
			return errors.Join(err, restoreUserFiles(p.data))
		}
	}
	// An earlier rebuild whose server never streamed has left the previous data directory behind. Save the
	// files in it that do not belong to PostgreSQL, before it is removed below.
	if disk.Exists(p.data + oldSuffix) {
		if err := rescueUserFiles(p.data+oldSuffix, p.data+asideSuffix); err != nil {
			return err
		}
	}
	if err := a.files.mark(p.data, marker{InPlace: true}); err != nil {
		return err
	}
	if err := a.files.setSwap(s); err != nil {
		return err
	}
	for _, d := range p.dirs() {
		for _, dir := range []string{d + newSuffix, d + oldSuffix} {
			if err := removeAll(dir); err != nil {
				return err
			}
		}
		if err := emptyDir(d); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(p.data, 0o700); err != nil {
		return fmt.Errorf("create data directory: %w", err)
	}
	return datadir.SetStartable(p.data, false)
}

// runBaseBackup runs pg_basebackup into the new directories, or into the original ones for a rebuild in place.
func (a *Agent) runBaseBackup(ctx context.Context, t *task, source *cluster.Backend, p rebuildPlan, s *swap) error {
	slot, err := a.recreateSlot(ctx, source)
	if err != nil {
		return err
	}
	suffix, inPlace := s.suffix(), s.InPlace
	args := []string{
		// dbname=replication matches the .pgpass entries for replication. The application_name keeps the
		// backup from being taken for the server. See walHolder for --no-slot.
		"-D", p.data + suffix, "-d", a.conninfo(source) + " dbname=replication application_name=" + synchronous.BackupApplicationName, "-X", "stream", "--checkpoint=fast", "--progress", "--no-password",
		"--label=" + backupLabel, "--no-slot",
	}
	if p.wal != "" {
		args = append(args, "--waldir="+p.wal+suffix)
	}
	for _, ts := range p.tablespaces {
		args = append(args, "--tablespace-mapping="+escapeMapping(ts.source)+"="+escapeMapping(ts.local+suffix))
	}
	copying, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	holder := walHolder{a: a, source: source, slot: slot, dir: filepath.Join(p.data+suffix, "pg_wal")}
	release, err := holder.hold(ctx)
	if err == nil {
		defer release()
		err = a.server.RunChild(copying, a.server.Command(copying, "pg_basebackup", args...), func(line string) {
			a.log.Debug("pg_basebackup", "line", line)
			// The rebuild is no longer wanted, for example because an operator has canceled it.
			if !inPlace && !stillWanted(t, a.deps.State(), a.deps.Backend) {
				stop(errStateChanged)
			}
			if p, ok := progressOf(line); ok {
				t.progress.set(p, strings.TrimSpace(line))
			}
		})
	}
	if err != nil {
		// The backup failed and the old standby keeps running, so let it use its replication slot again.
		if !inPlace && ctx.Err() == nil {
			a.useSlot(ctx, slot)
		}
		return errors.Join(context.Cause(copying), err)
	}
	return a.prepareBackup(p, p.data+suffix, source)
}

// escapeMapping escapes a path for --tablespace-mapping. pg_basebackup treats a backslash as an escape only
// before an equals sign (tablespace_list_append).
func escapeMapping(path string) string { return strings.ReplaceAll(path, "=", `\=`) }

// prepareBackup turns the base backup in dir into this server's data directory. It restores the server's
// configuration, corrects the symbolic links, and configures it as a standby of source.
func (a *Agent) prepareBackup(p rebuildPlan, dir string, source *cluster.Backend) error {
	// pg_basebackup gives the source's group access only to the directories that it creates.
	if info, err := os.Stat(filepath.Join(dir, "global")); err == nil && info.Mode()&0o040 != 0 {
		if err := os.Chmod(dir, 0o750); err != nil {
			return fmt.Errorf("keep the group access: %w", err)
		}
	}
	// Save the configuration again, because it may have changed since the last housekeeping run.
	if err := a.saveCurrentConfiguration(); err != nil {
		return err
	}
	if err := a.server.AutoConf.Replace(func() error { return a.files.restoreConfiguration(dir) }); err != nil {
		return err
	}
	// The backup may have copied the file that marks a rewind on the source server. It does not apply to this
	// server.
	if err := disk.Remove(filepath.Join(dir, markerInData)); err != nil {
		return err
	}
	for _, t := range p.tablespaces {
		if err := relink(filepath.Join(dir, "pg_tblspc", t.oid), t.link); err != nil {
			return err
		}
	}
	if p.wal != "" {
		if err := relink(filepath.Join(dir, "pg_wal"), p.wal); err != nil {
			return err
		}
	}
	if err := a.setReplication(dir, a.conninfo(source), a.slotOn(source)); err != nil {
		return err
	}
	return datadir.SetSignal(dir, true)
}

// saveCurrentConfiguration saves the server's current configuration files. It does nothing while the marker
// file of a rewind or an in-place rebuild exists, because the files may then be those of the source server.
func (a *Agent) saveCurrentConfiguration() error {
	dir := a.server.DataDir()
	if a.files.marked(dir) || !disk.Exists(filepath.Join(dir, "PG_VERSION")) {
		return nil
	}
	return a.files.saveConfiguration(dir, a.server.Layout())
}

// relink changes the target of a symbolic link.
func relink(link, to string) error {
	if err := disk.Remove(link); err != nil {
		return err
	}
	if err := os.Symlink(to, link); err != nil {
		return fmt.Errorf("link directory: %w", err)
	}
	return atomicfile.SyncDir(filepath.Dir(link))
}

// replaceDataDir stops the old server and moves the new directories into place. An in-place rebuild has
// nothing to move, so it only removes the marker files and puts back the files that do not belong to
// PostgreSQL.
func (a *Agent) replaceDataDir(ctx context.Context, t *task, source *cluster.Backend, p rebuildPlan, s *swap) error {
	// If the primary has changed during the base backup, point the new data directory at the current primary.
	if now := a.deps.State(); now.Primary != "" && now.Primary != source.Name {
		if b := now.Backend(now.Primary); b != nil && now.Primary != a.deps.Backend {
			if err := a.setReplication(p.data+s.suffix(), a.conninfo(b), a.slotOn(b)); err != nil {
				return err
			}
		}
	}
	if !s.InPlace {
		if err := a.awaitConfirmation(ctx, t); err != nil {
			return err
		}
	}
	if b := a.deps.State().Backend(a.deps.Backend); b != nil && b.Recovery != nil {
		// The leader or an operator may have requested a rebuild after this one began. This backup satisfies
		// that request.
		s.Recovery = b.Recovery.ID
	}
	if s.InPlace {
		if err := a.files.setRebuilt(s); err != nil {
			return err
		}
		if err := errors.Join(restoreUserFiles(p.data), a.files.unmark(p.data)); err != nil {
			return err
		}
		return errors.Join(a.files.setFenced(false), a.files.setSwap(nil))
	}
	if err := a.server.StopHard(ctx); err != nil {
		return err
	}
	a.archive.KeepUnarchived(ctx)
	s.Phase = swapMoving
	if err := a.files.setSwap(s); err != nil {
		return err
	}
	return a.moveIntoPlace(s)
}
