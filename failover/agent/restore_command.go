package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// A standby asks its archive whenever its stream breaks and when it is started. PostgreSQL ends one whose restore_command ends with a
// code above 125, as ssh does for a host that is lost, and waits for one that hangs. And by an archive that others use, too, a
// standby would follow a timeline that is not the cluster's. So it does without where that is in the way, and gets its archive back
// when it streams, is the primary, or needs log that the primary no longer has.

// reloadsRestoreCommand is the first version of PostgreSQL in which a reload changes restore_command.
const reloadsRestoreCommand = 140000

// archiveSetting is the value that postgresql.auto.conf had for a setting, before the agent emptied it.
type savedSetting struct {
	Set   bool   `json:"set"` // else the setting stands elsewhere
	Value string `json:"value,omitempty"`
}

func (f files) restoreCommandFile() string { return f.path("restore_command.json") }

// startWithArchive starts the server as a standby, and where that fails once more without its archive.
func (a *Agent) startWithArchive(ctx context.Context) error {
	err := a.start(ctx)
	if err == nil || ctx.Err() != nil {
		return err
	}
	changed, changeErr := a.disableRestoreOffline(ctx)
	dropped, dropErr := a.removeNewerHistories()
	if !changed && !dropped || changeErr != nil || dropErr != nil {
		return err
	}
	a.log.Warn("start as standby: once more, without its archive", "err", err)
	return a.start(ctx)
}

// dropHistories removes the histories of timelines that are newer than the cluster's: they came from an archive that others use, too,
// and PostgreSQL follows the newest timeline that it knows.
func (a *Agent) removeNewerHistories() (dropped bool, err error) {
	state := a.deps.State()
	if state.Primary == "" || state.Operation != nil {
		return false, nil
	}
	files, err := filepath.Glob(filepath.Join(a.dataDir(), "pg_wal", "????????.history"))
	for _, file := range files {
		timeline, parseErr := strconv.ParseUint(strings.TrimSuffix(filepath.Base(file), ".history"), 16, 32)
		if parseErr == nil && uint32(timeline) > state.Timeline {
			a.log.Warn("a timeline that is not the cluster's is left out", "history", file)
			dropped, err = true, errors.Join(err, remove(file))
		}
	}
	return dropped, err
}

// withoutArchive has the stopped server start without its archive. false: it has none, or does without already.
func (a *Agent) disableRestoreOffline(ctx context.Context) (bool, error) {
	command, err := a.configuredValue(ctx, a.configOption(), "restore_command")
	if err != nil || command == "" {
		return false, err
	}
	if err := a.saveRestoreCommand(); err != nil {
		return false, err
	}
	return true, writeSettings(a.dataDir(), []setting{{"restore_command", ""}})
}

// noteArchive writes down what the setting was, before it is changed.
func (a *Agent) saveRestoreCommand() error {
	if exists(a.files.restoreCommandFile()) { // it may have been changed since
		return nil
	}
	altered, err := readSettings(filepath.Join(a.dataDir(), "postgresql.auto.conf"))
	if err != nil {
		return err
	}
	value, set := altered["restore_command"]
	return writeJSON(a.files.restoreCommandFile(), savedSetting{set, value})
}

// leaveArchive has the running standby do without its archive, from its next question on. Before version 14 that needs a restart.
func (a *Agent) disableRestore(ctx context.Context) error {
	a.restoreCommandMu.Lock()
	defer a.restoreCommandMu.Unlock()
	row, err := query(ctx, &a.localConn, "SHOW restore_command")
	if err != nil || row[0] == "" {
		return err
	}
	if err := a.saveRestoreCommand(); err != nil {
		return err
	}
	return a.alterSystem(ctx, []setting{{"restore_command", ""}})
}

// leaveArchiveForSwitchover has a streaming standby do without its archive before the primary stops. It would otherwise ask
// the archive when its stream ends, and neither be promoted nor follow the new primary until the command returns. Before version 14
// the setting needs a restart.
func (a *Agent) disableRestoreForSwitchover(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	if err := a.disableRestore(ctx); err != nil {
		a.log.Warn("the standby may wait for its archive", "err", err)
	}
}

// returnArchive takes that back on the running server, if it was done and no operation is under way.
func (a *Agent) reenableRestore(ctx context.Context) error {
	a.restoreCommandMu.Lock()
	defer a.restoreCommandMu.Unlock()
	was, err := readJSON[savedSetting](a.files.restoreCommandFile())
	if was == nil || err != nil || a.deps.State().Operation != nil {
		return err
	}
	if was.Set {
		err = a.alterSystem(ctx, []setting{{"restore_command", was.Value}})
	} else {
		err = a.alterSystem(ctx, nil, "restore_command")
	}
	if err != nil {
		return fmt.Errorf("return restore_command: %w", err)
	}
	return remove(a.files.restoreCommandFile())
}

// endRestore ends a restore_command that the startup process has waited for during restoreWait. That ends the server, too, which
// comes back without it. seen is since when each has been there, and is kept from call to call.
func (a *Agent) killHungRestore(ctx context.Context, seen map[int]time.Time) error {
	row, err := query(ctx, &a.localConn, "SELECT (SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'), current_setting('recovery_end_command')")
	if err != nil || row[0] == "" { // it is promoted
		return err
	}
	last, _, _ := strings.Cut(row[1], "%") // of the promotion itself
	stats, err := filepath.Glob("/proc/[0-9]*/stat")
	for _, path := range stats {
		content, readErr := os.ReadFile(path)
		if readErr != nil {
			continue // gone since
		}
		_, rest, _ := strings.Cut(string(content), ") ") // behind the name: state, parent (proc_pid_stat(5))
		command, _ := os.ReadFile(filepath.Join(filepath.Dir(path), "cmdline"))
		if words := strings.Fields(rest); len(words) > 1 && words[1] == row[0] && (last == "" || !strings.Contains(string(command), last)) {
			pid, parseErr := strconv.Atoi(filepath.Base(filepath.Dir(path)))
			if _, ok := seen[pid]; !ok {
				seen[pid] = time.Now()
			}
			if time.Since(seen[pid]) < restoreCommandTimeout {
				continue
			}
			a.log.Warn("restore_command is ended: the standby is to become the primary, and needs nothing from the archive")
			err = errors.Join(err, parseErr, signal(pid, syscall.SIGKILL))
		}
	}
	return err
}
