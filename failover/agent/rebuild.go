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

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

// copyLabel tells our copies from those of others.
const backupLabel = "--label=pgproxy"

// copyName is the application_name of a copy.
const backupApplicationName = "pg_basebackup"

// tablespace is a directory of the source that lies outside of its data directory.
type tablespace struct {
	oid    string
	source string
	link   string // what its link says here
	local  string // where it comes to lie here
	bytes  uint64 // 0 unknown
}

// plan is where all parts of a copy go.
type rebuildPlan struct {
	data        string // the data directory
	wal         string // that pg_wal is a link to; "" it is none
	tablespaces []tablespace
	bytes       uint64 // of all but the tablespaces; 0 unknown
}

// rebuild makes a copy of source with pg_basebackup and has the server start on it
// (S9). Until the copy is whole the old server, where it runs, is left alone; until
// the new one streams, the old directories are kept.
func (a *Agent) rebuild(ctx context.Context, t *task, source *cluster.Backend) error {
	old, err := a.files.swap()
	if err != nil {
		return err
	}
	if old != nil && old.Phase == swapMoving && (old.Recovery == t.step.Recovery || exists(a.dataDir()+newSuffix) && old.checkDirs() == nil) {
		old.Recovery = t.step.Recovery // a later order is served by the copy that is there
		return a.finishMove(ctx, t, source, old)
	}
	a.preventPrimaryStart()
	p, err := a.planRebuild(ctx, source)
	if err != nil {
		return err
	}
	a.reportLoss(ctx, t)
	s := &swap{Recovery: t.step.Recovery, Phase: swapCopying, InPlace: t.step.InPlace, Dirs: p.dirs()}
	if old != nil && old.Phase == swapDone && !s.InPlace {
		s.Dirs = withLeftovers(s.Dirs, old.Dirs)
	}
	if s.InPlace {
		err = a.beginInPlace(ctx, t, p, s)
	} else {
		err = a.beginSideBySide(p, s)
	}
	if err != nil {
		return err
	}
	if err := a.runBaseBackup(ctx, t, source, p, s.InPlace); err != nil {
		if !s.InPlace && ctx.Err() == nil { // else something is more urgent, and it goes later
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

// finishMove goes on with a rebuild whose copy is whole: a disk was not mounted when pgproxy began, or a directory could not be moved.
func (a *Agent) finishMove(ctx context.Context, t *task, source *cluster.Backend, s *swap) error {
	if err := s.checkDirs(); err != nil {
		return err // the old server may go on
	}
	if err := a.confirm(ctx, t); err != nil {
		return err
	}
	if err := a.stopHard(ctx); err != nil {
		return err
	}
	a.keepUnarchived(ctx)
	if err := a.moveIntoPlace(s); err != nil {
		return err
	}
	return a.startStandby(ctx, source)
}

// withLeftovers returns dirs, and before them those of a former rebuild that have left something to remove: the source may have
// dropped their tablespaces since.
func withLeftovers(dirs, former []string) []string {
	var all []string
	for _, d := range former {
		if !slices.Contains(dirs, d) && exists(d+oldSuffix) {
			all = append(all, d)
		}
	}
	return append(all, dirs...)
}

// plan asks the source what there is to copy, and decides where it goes.
func (a *Agent) planRebuild(ctx context.Context, source *cluster.Backend) (rebuildPlan, error) {
	ctx, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	conn, err := a.connectTo(ctx, source, false)
	if err != nil {
		return rebuildPlan{}, err
	}
	defer closeConn(conn)
	p := rebuildPlan{data: a.dataDir()}
	known := *a.savedLayout.Load()
	p.wal = known.WALDirectory
	if wal := filepath.Join(p.data, "pg_wal"); resolve(wal) != wal {
		p.wal = resolve(wal)
	} else if !exists(wal) && known.DataDirectory == "" {
		p.wal = a.firstWALDirectory(ctx, source)
	}
	rows, err := queryRows(ctx, conn, `SELECT oid, pg_tablespace_location(oid) FROM pg_tablespace WHERE oid NOT IN (1663, 1664)`)
	if err != nil {
		return rebuildPlan{}, fmt.Errorf("list tablespaces of %s: %w", source.Name, err)
	}
	for _, row := range rows {
		if filepath.IsAbs(row[1]) { // else it lies in the data directory
			link, local := a.localTablespace(p.data, known, row[0], row[1])
			p.tablespaces = append(p.tablespaces, tablespace{oid: row[0], source: row[1], link: link, local: local})
		}
	}
	if err := p.querySizes(ctx, conn); err != nil {
		return rebuildPlan{}, err
	}
	return p, a.createSlot(ctx, source) // who is refused there would not stream either
}

// firstWALDirectory returns where the first copy on this host gets its WAL: where the source has its own, if that is outside of the
// data directory and an empty directory here. Otherwise it returns "".
func (a *Agent) firstWALDirectory(ctx context.Context, source *cluster.Backend) string {
	l := a.agentReports(ctx)[source.Name]
	if l == nil || !filepath.IsAbs(l.WALDirectory) {
		return ""
	}
	entries, err := os.ReadDir(l.WALDirectory)
	if err == nil && len(entries) > 0 {
		err = errors.New("it is not empty")
	}
	if err != nil {
		a.log.Warn("pg_wal is a link on the source, and will be a directory in the data directory here", "source", source.Name, "target", l.WALDirectory, "err", err)
		return ""
	}
	return resolve(l.WALDirectory)
}

// takeSlot makes the slot of this server on source anew, for the copy. An old server that streams by it goes on without one: it would
// let go of the log between the end of the copy and its own. "": there is none, or it stays in use.
func (a *Agent) recreateSlot(ctx context.Context, source *cluster.Backend) (string, error) {
	slot := a.slotOn(source)
	if slot == "" {
		return "", nil
	}
	a.useSlot(ctx, "")
	bounded, cancel := context.WithTimeout(ctx, reloadTimeout+detachTimeout)
	defer cancel()
	conn, err := a.connectTo(bounded, source, false)
	if err != nil {
		return "", err
	}
	defer closeConn(conn)
	err = pollUntil(bounded, func() (bool, error) {
		rows, err := queryRows(bounded, conn, `SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
			WHERE NOT active AND slot_name = `+sqlquote.Literal(slot))
		return len(rows) > 0, err
	})
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("make slot %s on %s anew: %w", slot, source.Name, err)
	}
	return slot, a.createSlot(ctx, source)
}

// useSlot has the server that runs stream by that slot; "" by none. One that does not answer goes on as it does.
func (a *Agent) useSlot(ctx context.Context, slot string) {
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	if row, err := query(ctx, &a.localConn, "SHOW primary_conninfo"); err == nil {
		_ = a.setUpstream(ctx, row[0], slot)
	}
}

// localTablespace returns where a tablespace lies, or will lie, on this host, and what its link says.
func (a *Agent) localTablespace(data string, known layout, oid, source string) (link, local string) {
	at := filepath.Join(data, "pg_tblspc", oid)
	if link, err := os.Readlink(at); err == nil {
		return link, resolve(at)
	}
	link = source
	if dir, ok := known.Tablespaces[oid]; ok {
		link = dir
	} else if dir, ok := a.cfg.Tablespaces[source]; ok {
		link = dir
	}
	return link, resolve(link)
}

// sizes asks how large everything is. The role may lack the right to know.
func (p *rebuildPlan) querySizes(ctx context.Context, conn execer) error {
	rows, err := queryRows(ctx, conn, "SELECT oid, pg_tablespace_size(oid) FROM pg_tablespace")
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == pgerrcode.InsufficientPrivilege {
		return nil
	}
	if err != nil {
		return fmt.Errorf("ask for the size of the source: %w", err)
	}
	for _, row := range rows {
		r := rowReader{row: row}
		oid, bytes := r.text(), r.number()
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

// dirs are the directories that are replaced, the data directory last.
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

// beginBeside checks that there is place for the copy, and clears it.
func (a *Agent) beginSideBySide(p rebuildPlan, s *swap) error {
	need := make(map[uint64]uint64) // bytes by file system
	at := make(map[uint64]string)
	add := func(dir string, bytes uint64) error {
		if err := a.checkSiblingDir(dir); err != nil {
			return err
		}
		on, err := device(filepath.Dir(dir))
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
	for _, d := range s.Dirs { // of an attempt before; they are not counted
		if err := removeAll(d + newSuffix); err != nil {
			return err
		}
	}
	for on, bytes := range need {
		if bytes == 0 {
			continue
		}
		if err := checkDiskSpace(at[on], "a copy", bytes+backupSpareBytes); err != nil {
			return fmt.Errorf("%w; %s", err, a.inPlaceHint())
		}
	}
	return a.files.setSwap(s)
}

func (a *Agent) inPlaceHint() string {
	return "pgproxy recover --in-place " + a.deps.Backend + " removes the old data first"
}

// beginInPlace removes the old data. From here on the marker has it made anew.
func (a *Agent) beginInPlace(ctx context.Context, t *task, p rebuildPlan, s *swap) error {
	for _, d := range p.dirs() {
		if err := checkRefillable(d); err != nil {
			return err
		}
	}
	if exists(p.data) {
		if err := a.checkUserFiles(p.data); err != nil {
			return err
		}
	}
	if err := a.confirm(ctx, t); err != nil {
		return err
	}
	if err := a.stopHard(ctx); err != nil {
		return err
	}
	// To stop may have taken long, and without the primary this may be the last copy.
	if err := a.confirm(ctx, t); err != nil {
		return err
	}
	a.keepUnarchived(ctx)
	if err := a.saveCurrentConfiguration(); err != nil {
		return err
	}
	if exists(p.data) {
		if err := a.putAsideUserFiles(p.data); err != nil {
			return errors.Join(err, restoreUserFiles(p.data))
		}
	}
	if exists(p.data + oldSuffix) { // of a copy that never streamed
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
		return fmt.Errorf("make data directory: %w", err)
	}
	return setStartable(p.data, false)
}

// copyFrom runs pg_basebackup into the new directories, or in place.
func (a *Agent) runBaseBackup(ctx context.Context, t *task, source *cluster.Backend, p rebuildPlan, inPlace bool) error {
	slot, err := a.recreateSlot(ctx, source)
	if err != nil {
		return err
	}
	suffix := newSuffix
	if inPlace {
		suffix = ""
	}
	args := []string{
		// The database is what a line of a .pgpass for replication names. By the name of the server commits would wait
		// for the copy, which flushes log a file at a time: with a slot PostgreSQL takes it for a synchronous standby.
		"-D", p.data + suffix, "-d", a.toolConninfo(source) + " dbname=replication application_name=" + backupApplicationName, "-X", "stream", "--checkpoint=fast", "--progress", "--no-password",
		backupLabel,
	}
	if slot != "" {
		args = append(args, "--slot="+slot)
	}
	if p.wal != "" {
		args = append(args, "--waldir="+p.wal+suffix)
	}
	for _, ts := range p.tablespaces {
		args = append(args, "--tablespace-mapping="+escapeMapping(ts.source)+"="+escapeMapping(ts.local+suffix))
	}
	copying, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	err = runChild(copying, a.command(copying, "pg_basebackup", args...), func(line string) {
		a.log.Debug("pg_basebackup", "line", line)
		if !inPlace && !stillWanted(t, a.deps.State(), a.deps.Backend) { // an operator has taken the order back
			stop(errStateChanged)
		}
		if p, ok := progressOf(line); ok {
			t.progress.set(p, strings.TrimSpace(line))
		}
	})
	if err != nil {
		if !inPlace && ctx.Err() == nil { // the old server goes on
			a.useSlot(ctx, slot)
		}
		return errors.Join(context.Cause(copying), err)
	}
	return a.prepareBackup(p, p.data+suffix, source)
}

// escapeMapping escapes a path for --tablespace-mapping: to pg_basebackup a backslash is one
// unless an equals sign follows (tablespace_list_append).
func escapeMapping(path string) string { return strings.ReplaceAll(path, "=", `\=`) }

// finish makes a copy this server's: its configuration, its links, a standby.
func (a *Agent) prepareBackup(p rebuildPlan, dir string, source *cluster.Backend) error {
	if err := a.saveCurrentConfiguration(); err != nil { // as it is now, not as it was at the last look
		return err
	}
	if err := a.files.restoreConfiguration(dir); err != nil {
		return err
	}
	if err := remove(filepath.Join(dir, markerInData)); err != nil { // of the source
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
	return setSignal(dir, true)
}

// keepConfiguration saves the configuration that the server has now. In a directory that is half rewound, or copied in place, it may
// be the source's.
func (a *Agent) saveCurrentConfiguration() error {
	dir := a.dataDir()
	if a.files.marked(dir) || !exists(filepath.Join(dir, "PG_VERSION")) {
		return nil
	}
	return a.files.saveConfiguration(dir, a.savedLayout.Load())
}

// relink makes a link of the copy point to where its directory comes to lie.
func relink(link, to string) error {
	if err := remove(link); err != nil {
		return err
	}
	if err := os.Symlink(to, link); err != nil {
		return fmt.Errorf("link directory: %w", err)
	}
	return syncDir(filepath.Dir(link))
}

// replaceDataDir stops what runs on the old directories and puts the new ones in their
// place.
func (a *Agent) replaceDataDir(ctx context.Context, t *task, source *cluster.Backend, p rebuildPlan, s *swap) error {
	// The primary may be another by now.
	if now := a.deps.State(); now.Primary != "" && now.Primary != source.Name {
		if b := now.Backend(now.Primary); b != nil && now.Primary != a.deps.Backend {
			dir := p.data
			if !s.InPlace {
				dir += newSuffix
			}
			if err := a.setReplication(dir, a.conninfo(b), a.slotOn(b)); err != nil {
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
		s.Recovery = b.Recovery.ID // the leader, or an operator, has asked for the copy since it began
	}
	if s.InPlace {
		if s.Recovery != 0 {
			if err := a.files.setRebuilt(s.Recovery); err != nil {
				return err
			}
		}
		if err := errors.Join(restoreUserFiles(p.data), a.files.unmark(p.data)); err != nil {
			return err
		}
		return errors.Join(a.files.setFenced(false), a.files.setSwap(nil))
	}
	if err := a.stopHard(ctx); err != nil {
		return err
	}
	a.keepUnarchived(ctx)
	s.Phase = swapMoving
	if err := a.files.setSwap(s); err != nil {
		return err
	}
	return a.moveIntoPlace(s)
}
