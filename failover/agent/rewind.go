package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// rewind discards the server's changes after the timeline fork and starts it as a standby of source
// (PostgreSQL manual, "pg_rewind"). It writes a marker file before the first irreversible change, so that an
// interrupted rewind can be detected. The file remains until the server streams.
func (a *Agent) rewind(ctx context.Context, t *task, source *cluster.Backend) error {
	a.preventPrimaryStart()
	// Check the disk space first, because a rewind that fails halfway leaves an unusable data directory.
	for _, dir := range []string{a.server.DataDir(), filepath.Join(a.server.DataDir(), "pg_wal")} {
		if err := disk.CheckSpace(dir, "a rewind", rewindSpareBytes); err != nil {
			return err
		}
	}
	if err := a.checkUserFiles(a.server.DataDir()); err != nil {
		if a.checkSiblingDir(a.server.DataDir()) == nil {
			// A final error makes the agent rebuild the server instead. A rebuild need not move the
			// operator's files aside, because it leaves the old directory untouched until the new server
			// streams.
			return &finalError{err}
		}
		return err
	}
	if err := a.checkSameServer(ctx, source); err != nil {
		return err
	}
	if err := a.checkChecksums(ctx, source); err != nil {
		return err
	}
	if err := a.checkpointOn(ctx, source, t.state.Timeline); err != nil {
		return err
	}
	if err := a.confirm(ctx, t); err != nil {
		return err
	}
	if err := a.server.StopInOrder(ctx); err != nil {
		return err
	}
	// The plan may have chosen the rewind before the cluster state had the new timeline's history.
	if own, err := a.ownWALExtent(ctx); err == nil {
		if left, ok := cluster.LeftAt(a.deps.State().History, own.Timeline); ok && own.High < left {
			return final("the server's WAL ends before the timeline fork at %v, which pg_rewind cannot repair", left)
		}
	}
	a.reportLoss(ctx, t)
	dir := a.server.DataDir()
	if err := a.files.saveConfiguration(dir, a.server.Layout()); err != nil {
		return err
	}
	if err := a.rewindFiles(ctx, t, source); err != nil {
		return err
	}
	if err := a.checkWALAvailable(ctx, t, source); err != nil {
		if _, ok := errors.AsType[*finalError](err); ok {
			// The WAL that the rewound server needs is gone, so only a rebuild helps. Prevent the server from
			// being started meanwhile.
			return errors.Join(err, datadir.SetStartable(dir, false))
		}
		return err
	}
	err := a.startStandby(ctx, source)
	if _, ok := errors.AsType[*local.ConfigurationError](err); ok {
		// The rewind succeeded and only the configuration is at fault. Remove the marker, so that the start
		// is retried without a rebuild.
		return errors.Join(err, a.files.unmark(dir))
	}
	return err
}

// checkChecksums refuses a rewind if only one of the two servers has data checksums. pg_rewind copies the
// source's control file, so this server would either verify pages that have no checksums or stop maintaining
// its checksums.
func (a *Agent) checkChecksums(ctx context.Context, source *cluster.Backend) error {
	c, err := a.server.ReadControl(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*connectTimeout)
	defer cancel()
	conn, err := a.connectTo(ctx, source, false)
	if err != nil {
		return err
	}
	defer query.Close(conn)
	row, err := query.Row(ctx, conn, "SHOW data_checksums")
	if err != nil {
		return fmt.Errorf("read data_checksums on %s: %w", source.Name, err)
	}
	if c.Checksums != (row[0] == "on") {
		return final("data_checksums is %s on %s, which differs from this server", row[0], source.Name)
	}
	return nil
}

func (a *Agent) rewindFiles(ctx context.Context, t *task, source *cluster.Backend) error {
	if err := a.shared.GuardStart(ctx, func(bool) error { return a.runCrashRecovery(ctx) }); err != nil {
		return err
	}
	a.archive.KeepUnarchived(ctx)
	// A dry run reveals missing files and missing privileges before anything is changed.
	var archive []string
	err := a.runRewind(ctx, t, source, "--dry-run")
	if err != nil && reachedSource(err) {
		// WAL that this server has recycled since the fork may still be in the archive.
		archive = []string{"--restore-target-wal"}
		undo, archiveErr := a.exposeRestoreCommand(ctx)
		defer undo()
		if archiveErr == nil {
			archiveErr = a.runRewind(ctx, t, source, append([]string{"--dry-run"}, archive...)...)
		}
		if archiveErr != nil && !reachedSource(archiveErr) {
			return archiveErr
		}
		if archiveErr != nil && !strings.Contains(archiveErr.Error(), "restore_command is not set") {
			err = fmt.Errorf("%w; with the archive: %w", err, archiveErr)
		}
		if archiveErr != nil {
			return finalUnlessFull(err)
		}
		err = nil
	}
	if err != nil {
		return err
	}
	if err := a.confirm(ctx, t); err != nil {
		return err
	}
	dir := a.server.DataDir()
	if err := errors.Join(a.files.mark(dir, marker{}), datadir.SetStartable(dir, false)); err != nil {
		// The rewind has not begun, so remove any marker file that was written before the error.
		return errors.Join(err, a.files.unmark(dir))
	}
	if err := a.putAsideUserFiles(dir); err != nil {
		return errors.Join(err, a.files.unmark(dir), restoreUserFiles(dir))
	}
	err = a.runRewind(ctx, t, source, archive...)
	if _, ok := errors.AsType[*local.NotStartedError](err); ok {
		return errors.Join(finalUnlessFull(err), a.files.unmark(dir), restoreUserFiles(dir))
	}
	if err != nil {
		return &finalError{err}
	}
	return a.restoreRewound(ctx, t, dir)
}

// restoreRewound puts the configuration and the other non-PostgreSQL files back into the rewound data
// directory, and creates standby.signal. It retries after an error, such as a full disk, until ctx ends,
// because giving up would force a rebuild.
func (a *Agent) restoreRewound(ctx context.Context, t *task, dir string) error {
	for lastLogged, cleared := "", false; ; {
		err := a.files.markData(dir)
		// Remove the files that pg_rewind copied from the source only once. On a retry, this server's own
		// files may already be back and would be removed too.
		if err == nil && !cleared {
			err = a.files.removeSourceFiles(dir)
			cleared = err == nil
		}
		if err == nil {
			err = errors.Join(restoreUserFiles(dir), a.server.AutoConf.Replace(func() error { return a.files.copyBackConfiguration(dir) }))
		}
		if err == nil {
			// pg_rewind has removed standby.signal, because the source does not have it.
			err = a.markStandby()
		}
		if err == nil {
			err = datadir.SetStartable(dir, true)
		}
		if err == nil {
			return nil
		}
		if text := err.Error(); text != lastLogged {
			lastLogged = text
			a.log.Warn("could not restore the configuration of the rewound server; retrying", "err", err)
			t.progress.set(1, text)
		}
		if !sleep.For(ctx, inspectInterval) {
			return ctx.Err()
		}
	}
}

// runCrashRecovery completes the crash recovery of the server in single-user mode, because pg_rewind requires
// a clean shutdown. pg_rewind can do that itself only if postgresql.conf is in the data directory.
func (a *Agent) runCrashRecovery(ctx context.Context) error {
	c, err := a.server.ReadControl(ctx)
	if err != nil {
		return err
	}
	if c.Clean() {
		return nil
	}
	if err := a.server.RemoveStaleLocks(ctx, a.server.DataDir()); err != nil {
		return err
	}
	a.server.CreateRuntimeDirectories()
	args := slices.Concat([]string{"--single", "-F", "-D", a.Paths().Data, "-c", "lc_messages=C", "-c", "log_min_messages=warning"}, a.server.ConfigOption(), []string{"template1"})
	// Single-user mode does not support standby.signal, so remove the file. Recreate it as soon as replay has
	// begun, so that the server cannot be started as a primary if pgproxy is killed meanwhile.
	if err := datadir.SetSignal(a.server.DataDir(), false); err != nil {
		return err
	}
	// With empty input, postgres exits right after recovery.
	cmd := a.server.Command(ctx, "postgres", args...)
	err = a.server.RunChild(ctx, cmd, func(line string) {
		if strings.Contains(line, "automatic recovery in progress") {
			// Replay has begun, so recreate standby.signal. An error is ignored, because markStandby is
			// called again when postgres exits.
			_ = a.markStandby()
		}
	})
	if signalErr := a.markStandby(); signalErr != nil {
		return errors.Join(signalErr, err)
	}
	if err != nil {
		if _, bad := a.server.ConfiguredValue(ctx, a.server.ConfigOption(), "port"); bad != nil {
			return &local.ConfigurationError{Err: bad}
		}
		return finalUnlessFull(fmt.Errorf("run crash recovery: %w", err))
	}
	return nil
}

// exposeRestoreCommand writes a temporary postgresql.conf with the server's restore_command into the data
// directory, if the real file is elsewhere. Before PostgreSQL 15, pg_rewind reads the setting only from
// there. undo removes the temporary file.
func (a *Agent) exposeRestoreCommand(ctx context.Context) (undo func(), err error) {
	path := filepath.Join(a.server.DataDir(), "postgresql.conf")
	if a.server.ConfigFile() == "" || disk.Exists(path) {
		return func() {}, nil
	}
	command, err := a.server.ConfiguredValue(ctx, a.server.ConfigOption(), "restore_command")
	if err == nil {
		err = disk.Write(path, []byte(pgconf.FormatLine("restore_command", command)))
	}
	return func() {
		if err := disk.Remove(path); err != nil {
			a.log.Warn("could not remove the temporary postgresql.conf for pg_rewind", "err", err)
		}
	}, err
}

// runRewind runs pg_rewind. It turns off JIT on the source, because the planner greatly overestimates the
// query that lists the files, and compiling that query takes ten times as long as running it.
func (a *Agent) runRewind(ctx context.Context, t *task, source *cluster.Backend, more ...string) error {
	args := append([]string{
		"--target-pgdata=" + a.Paths().Data, "--source-server=options='-c jit=off' " + a.conninfo(source),
		"--no-ensure-shutdown", "--progress",
	}, more...)
	return a.server.RunChild(ctx, a.server.Command(ctx, "pg_rewind", args...), func(line string) {
		a.log.Debug("pg_rewind", "line", line)
		if p, ok := progressOf(line); ok {
			t.progress.set(p, strings.TrimSpace(line))
		}
	})
}

// progressLine matches a progress report of pg_rewind or pg_basebackup, such as "12345/67890 kB (18%)
// copied".
var progressLine = regexp.MustCompile(`^\s*(\d+)/(\d+) kB \((\d+)%\)`)

// progressOf returns the completed fraction, from 0 to 1, if line is a progress report.
func progressOf(line string) (float64, bool) {
	m := progressLine.FindStringSubmatch(line)
	if m == nil {
		return 0, false
	}
	n, err := strconv.Atoi(m[3])
	return min(float64(n)/100, 1), err == nil
}

// reachedSource reports whether pg_rewind reached the source server, that is, whether err is not a libpq
// connection error. It examines only the last message of pg_rewind, because earlier output may come from
// restore_command.
func reachedSource(err error) bool {
	text := err.Error()
	text = text[max(0, strings.LastIndex(text, "pg_rewind: ")):]
	return !slices.ContainsFunc([]string{
		"connection to server", "could not connect", "could not translate host name", "server closed the connection",
		"could not receive data from server", "could not send data to server", "SSL SYSCALL error", "SSL connection has been closed",
	}, func(lost string) bool { return strings.Contains(text, lost) })
}
