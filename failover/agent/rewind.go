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
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// rewind takes back what the server wrote beyond the fork, and starts it as a
// standby of source (PostgreSQL manual, pg_rewind). The marker stands from before
// the first change that cannot be undone until the server streams.
func (a *Agent) rewind(ctx context.Context, t *task, source *cluster.Backend) error {
	a.preventPrimaryStart()
	// One that breaks off leaves nothing to go on with.
	for _, dir := range []string{a.dataDir(), filepath.Join(a.dataDir(), "pg_wal")} {
		if err := checkDiskSpace(dir, "a rewind", rewindSpareBytes); err != nil {
			return err
		}
	}
	if err := a.checkUserFiles(a.dataDir()); err != nil {
		if a.checkSiblingDir(a.dataDir()) == nil {
			return &finalError{err} // a copy leaves the old directory as it is until it streams
		}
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
	if err := a.stopHard(ctx); err != nil {
		return err
	}
	a.reportLoss(ctx, t)
	dir := a.dataDir()
	if err := a.files.saveConfiguration(dir, a.savedLayout.Load()); err != nil {
		return err
	}
	if err := a.rewindFiles(ctx, t, source); err != nil {
		return err
	}
	if err := a.checkWALAvailable(ctx, t, source); err != nil {
		if _, ok := errors.AsType[*finalError](err); ok {
			return errors.Join(err, setStartable(dir, false)) // only a copy makes it a server again
		}
		return err
	}
	err := a.startStandby(ctx, source)
	if _, ok := errors.AsType[*configurationError](err); ok {
		// What was rewound is whole, and its start is tried again.
		return errors.Join(err, a.files.unmark(dir))
	}
	return err
}

// checkChecksums refuses a rewind between servers of which only one has data checksums. pg_rewind would copy the source's control
// file, so this server would verify pages that have no checksums, or stop keeping its own.
func (a *Agent) checkChecksums(ctx context.Context, source *cluster.Backend) error {
	c, err := a.readControl(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*connectTimeout)
	defer cancel()
	conn, err := a.connectTo(ctx, source, false)
	if err != nil {
		return err
	}
	defer closeConn(conn)
	row, err := query(ctx, conn, "SHOW data_checksums")
	if err != nil {
		return fmt.Errorf("ask %s for data_checksums: %w", source.Name, err)
	}
	if c.checksums != (row[0] == "on") {
		return final("data_checksums is %s on %s, and not on this server", row[0], source.Name)
	}
	return nil
}

func (a *Agent) rewindFiles(ctx context.Context, t *task, source *cluster.Backend) error {
	if err := a.runCrashRecovery(ctx); err != nil {
		return err
	}
	a.keepUnarchived(ctx)
	// What is missing on source, or not allowed there, shows before anything changes.
	var archive []string
	err := a.runRewind(ctx, t, source, "--dry-run")
	if err != nil && reachedSource(err) {
		// Log that this server has recycled since the fork may be in the archive.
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
	dir := a.dataDir()
	if err := errors.Join(a.files.mark(dir, marker{}), setStartable(dir, false)); err != nil {
		return errors.Join(err, a.files.unmark(dir)) // half of it may be there
	}
	if err := a.putAsideUserFiles(dir); err != nil {
		return errors.Join(err, a.files.unmark(dir), restoreUserFiles(dir))
	}
	err = a.runRewind(ctx, t, source, archive...)
	if _, ok := errors.AsType[*notStartedError](err); ok {
		return errors.Join(finalUnlessFull(err), a.files.unmark(dir), restoreUserFiles(dir))
	}
	if err != nil {
		return &finalError{err}
	}
	return a.restoreRewound(ctx, t, dir)
}

// restoreRewound makes the rewound server a standby with its own configuration. While that fails, as on a full disk, it is tried
// again: the server would be copied anew otherwise.
func (a *Agent) restoreRewound(ctx context.Context, t *task, dir string) error {
	for lastLogged, cleared := "", false; ; {
		err := a.files.markData(dir)
		if err == nil && !cleared { // once, before this server's own is back
			err = a.files.removeSourceFiles(dir)
			cleared = err == nil
		}
		if err == nil {
			err = errors.Join(restoreUserFiles(dir), a.files.copyBackConfiguration(dir))
		}
		if err == nil {
			err = a.markStandby() // pg_rewind has removed the file: its source has none
		}
		if err == nil {
			err = setStartable(dir, true)
		}
		if err == nil {
			return nil
		}
		if text := err.Error(); text != lastLogged {
			lastLogged = text
			a.log.Warn("configuration of the rewound server is not restored yet", "err", err)
			t.progress.set(1, text)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(inspectInterval):
		}
	}
}

// endRecovery has a crashed server replay its log to its end, as pg_rewind needs it,
// and would do itself where the configuration file is in the data directory.
func (a *Agent) runCrashRecovery(ctx context.Context) error {
	c, err := a.readControl(ctx)
	if err != nil {
		return err
	}
	if c.clean() {
		return nil
	}
	if err := a.removeStaleLocks(ctx, a.dataDir()); err != nil {
		return err
	}
	args := slices.Concat([]string{"--single", "-F", "-D", a.cfg.DataDirectory, "-c", "lc_messages=C", "-c", "log_min_messages=warning"}, a.configOption(), []string{"template1"})
	// It knows no standby mode. It has looked for the file when it begins to replay: from then on it is there again for who starts
	// the server after pgproxy was killed.
	if err := setSignal(a.dataDir(), false); err != nil {
		return err
	}
	cmd := a.command(ctx, "postgres", args...) // without input it ends at once
	err = runChild(ctx, cmd, func(line string) {
		if strings.Contains(line, "automatic recovery in progress") {
			_ = a.markStandby() // tried again below
		}
	})
	if signalErr := a.markStandby(); signalErr != nil {
		return errors.Join(signalErr, err)
	}
	if err != nil {
		if _, bad := a.configuredValue(ctx, a.configOption(), "port"); bad != nil {
			return &configurationError{bad}
		}
		return finalUnlessFull(fmt.Errorf("replay its log: %w", err))
	}
	return nil
}

// lendRestoreCommand puts a postgresql.conf with the server's restore_command into the data directory until takeBack,
// where the server's own lies elsewhere: pg_rewind looks there, and before version 15 nowhere else.
func (a *Agent) exposeRestoreCommand(ctx context.Context) (undo func(), err error) {
	path := filepath.Join(a.dataDir(), "postgresql.conf")
	if a.configFile() == "" || exists(path) {
		return func() {}, nil
	}
	command, err := a.configuredValue(ctx, a.configOption(), "restore_command")
	if err == nil {
		err = writeFile(path, []byte("restore_command = "+quoteSetting(command)+"\n"))
	}
	return func() {
		if err := remove(path); err != nil {
			a.log.Warn("remove what pg_rewind has read", "err", err)
		}
	}, err
}

// runRewind runs pg_rewind. The planner takes its query for the source's files for a huge one, and
// to compile that takes ten times as long as to run it.
func (a *Agent) runRewind(ctx context.Context, t *task, source *cluster.Backend, more ...string) error {
	args := append([]string{
		"--target-pgdata=" + a.cfg.DataDirectory, "--source-server=options='-c jit=off' " + a.toolConninfo(source),
		"--no-ensure-shutdown", "--progress",
	}, more...)
	return runChild(ctx, a.command(ctx, "pg_rewind", args...), func(line string) {
		a.log.Debug("pg_rewind", "line", line)
		if p, ok := progressOf(line); ok {
			t.progress.set(p, strings.TrimSpace(line))
		}
	})
}

// percent is in the progress lines of pg_rewind and pg_basebackup:
// "12345/67890 kB (18%) copied".
var progressLine = regexp.MustCompile(`^\s*(\d+)/(\d+) kB \((\d+)%\)`)

// progressOf reads the share that is done.
func progressOf(line string) (float64, bool) {
	m := progressLine.FindStringSubmatch(line)
	if m == nil {
		return 0, false
	}
	n, err := strconv.Atoi(m[3])
	return min(float64(n)/100, 1), err == nil
}

// reachable reports whether pg_rewind failed for another reason than its connection: libpq says what became of that. What stands
// before the last message of pg_rewind may be from a restore_command.
func reachedSource(err error) bool {
	text := err.Error()
	text = text[max(0, strings.LastIndex(text, "pg_rewind: ")):]
	return !slices.ContainsFunc([]string{
		"connection to server", "could not connect", "could not translate host name", "server closed the connection",
		"could not receive data from server", "could not send data to server", "SSL SYSCALL error", "SSL connection has been closed",
	}, func(lost string) bool { return strings.Contains(text, lost) })
}
