package agent

import (
	"cmp"
	"context"
	"errors"
	"math"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// A standby runs restore_command when it starts and whenever its stream breaks. That can get in the way:
//   - PostgreSQL shuts down if the command exits with a status above 125, as ssh does for an unreachable
//     host.
//   - PostgreSQL waits for a command that hangs.
//   - If other clusters share the archive, the standby may follow a timeline that does not belong to this
//     cluster.
//
// In these situations the agent empties restore_command. It restores the setting when the server streams, is
// the primary, or needs WAL that the primary no longer has. While a foreign timeline is known, a standby gets the
// setting with a filter (package timelines).

// reloadsRestoreCommand is the first PostgreSQL version in which restore_command can be changed without a
// restart.
const reloadsRestoreCommand = 140000

// noRestoreCommand is the setting that disables restore_command.
var noRestoreCommand = autoconf.Set("restore_command", "")

// startWithArchive starts the server as a standby. If that fails, it empties restore_command and removes the
// history files of newer timelines. If that changed anything, it tries once more.
func (a *Agent) startWithArchive(ctx context.Context) error {
	// A restored backup needs the archive, even if the setting was emptied for the server that it replaces.
	if disk.Exists(a.files.path(replayRecord)) {
		if err := a.restoreCommand.UndoStopped(a.server.DataDir()); err != nil {
			return err
		}
	}
	if err := a.hideForeignTimelines(ctx); err != nil {
		a.log.Warn("could not hide foreign timelines from the standby", "err", err)
	}
	err := a.start(ctx)
	if err == nil || ctx.Err() != nil {
		return err
	}
	changed, changeErr := a.disableRestoreOffline(ctx)
	dropped, dropErr := a.removeNewerHistories()
	if !changed && !dropped || changeErr != nil || dropErr != nil {
		return err
	}
	a.log.Warn("the standby failed to start; retrying without restore_command", "err", err)
	return a.start(ctx)
}

// hideForeignTimelines keeps the stopped server from choosing a foreign timeline when it starts as a standby.
func (a *Agent) hideForeignTimelines(ctx context.Context) error {
	if !a.deps.Managed {
		return nil
	}
	command, err := a.ownRestoreCommand(ctx)
	if state := a.deps.State(); command != "" && !a.restoreEmptied() {
		if state.Primary != a.deps.Backend {
			a.timelines.Refresh(ctx)
		}
		switch filter := a.timelines.Filter(); {
		case a.timelines.LacksSkip(state) && !a.restoreCommand.Active() && !disk.Exists(a.files.path(replayRecord)):
			err = a.restoreCommand.SetStopped(a.server.DataDir(), noRestoreCommand)
		case filter != "":
			err = a.restoreCommand.SetStopped(a.server.DataDir(), autoconf.Set("restore_command", filter+command))
		}
	}
	return errors.Join(err, a.timelines.Discard(math.MaxUint64))
}

// reserveTimelines calls Reserve, after any housekeeping run that would discard its files.
func (a *Agent) reserveTimelines(own uint32) error {
	a.restoreCommandMu.Lock()
	defer a.restoreCommandMu.Unlock()
	return a.timelines.Reserve(own)
}

// ownRestoreCommand returns the restore_command that the operator has set in the server's files.
func (a *Agent) ownRestoreCommand(ctx context.Context) (string, error) {
	if entry, err := a.restoreCommand.Previous(ctx, "restore_command"); entry.Set || err != nil {
		return entry.Value, err
	}
	settings, err := pgconf.Read(cmp.Or(a.server.ConfigFile(), filepath.Join(a.server.DataDir(), "postgresql.conf")))
	return settings["restore_command"], err
}

// restoreEmptied reports whether the agent has emptied restore_command.
func (a *Agent) restoreEmptied() bool { return a.restoreOverriddenWith("") }

func (a *Agent) restoreOverriddenWith(command string) bool {
	file, _ := a.server.AutoConf.Read() // The next change of the file reports an error.
	return a.restoreCommand.Active() && file["restore_command"] == autoconf.Value(command)
}

// removeNewerHistories removes the history files of timelines that are newer than the cluster's timeline.
// Such files come from an archive that is shared with another cluster, and PostgreSQL follows the newest
// timeline that it finds. It does nothing while there is no primary, or during a failover or switchover.
func (a *Agent) removeNewerHistories() (dropped bool, err error) {
	state := a.deps.State()
	if state.Primary == "" || state.Operation != nil {
		return false, nil
	}
	files, err := filepath.Glob(filepath.Join(a.server.DataDir(), "pg_wal", "????????.history"))
	for _, file := range files {
		timeline, parseErr := strconv.ParseUint(strings.TrimSuffix(filepath.Base(file), ".history"), 16, 32)
		if parseErr == nil && uint32(timeline) > state.Timeline {
			a.log.Warn("removing the history file of a timeline that does not belong to the cluster", "history", file)
			dropped, err = true, errors.Join(err, disk.Remove(file))
		}
	}
	return dropped, err
}

// disableRestoreOffline empties restore_command of the stopped server. It returns false if the setting is
// already empty.
func (a *Agent) disableRestoreOffline(ctx context.Context) (bool, error) {
	command, err := a.server.ConfiguredValue(ctx, a.server.ConfigOption(), "restore_command")
	if err != nil || command == "" {
		return false, err
	}
	return true, a.restoreCommand.SetStopped(a.server.DataDir(), noRestoreCommand)
}

// disableRestore empties restore_command of the running standby. A command that is already running is not
// affected. Before PostgreSQL 14, the change takes effect only after a restart.
func (a *Agent) disableRestore(ctx context.Context) error {
	a.restoreCommandMu.Lock()
	defer a.restoreCommandMu.Unlock()
	row, err := query.Row(ctx, a.server.Conn, "SHOW restore_command")
	if err != nil || row[0] == "" {
		return err
	}
	return a.restoreCommand.Set(ctx, noRestoreCommand)
}

// disableRestoreForSwitchover empties restore_command of a streaming standby before the primary stops. The
// standby would otherwise run the command when its stream ends, and could neither be promoted nor follow the
// new primary until the command returns. Before PostgreSQL 14, the change takes effect only after a restart.
func (a *Agent) disableRestoreForSwitchover(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, autoconf.ReloadTimeout)
	defer cancel()
	if err := a.disableRestore(ctx); err != nil {
		a.log.Warn("could not disable restore_command; it may delay the standby", "err", err)
	}
}

// reenableRestore gives the running server s its own restore_command, and hides foreign timelines from a standby. It
// does nothing during a failover or switchover.
func (a *Agent) reenableRestore(ctx context.Context, s *inspection) error {
	a.restoreCommandMu.Lock()
	defer a.restoreCommandMu.Unlock()
	if a.deps.State().Operation != nil {
		return nil
	}
	if s.State == cluster.ServerPrimary || s.Timeline > a.deps.State().Timeline {
		return a.restoreCommand.Undo(ctx)
	}
	return errors.Join(a.filterRestore(ctx), a.timelines.Discard(s.Replayed))
}

// filterRestore sets the running standby's own restore_command, with the filter if one is needed.
func (a *Agent) filterRestore(ctx context.Context) error {
	filter := a.timelines.Filter()
	if filter == "" {
		return a.restoreCommand.Undo(ctx)
	}
	switch command, err := a.ownRestoreCommand(ctx); {
	case err != nil || a.restoreOverriddenWith(filter+command):
		return err
	case command == "":
		return a.restoreCommand.Undo(ctx)
	default:
		a.log.Info("changing restore_command, so that the standby finds no foreign timeline", "prefix", filter)
		return a.restoreCommand.Set(ctx, autoconf.Set("restore_command", filter+command))
	}
}

// killHungRestore kills a restore_command that has been running for restoreCommandTimeout. That also shuts
// down the server, which is then restarted without restore_command. seen records when each child of the
// startup process was first seen; the caller keeps it between calls.
func (a *Agent) killHungRestore(ctx context.Context, seen map[int]time.Time) error {
	row, err := query.Row(ctx, a.server.Conn, "SELECT (SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'), current_setting('recovery_end_command')")
	// There is no startup process, so the promotion has finished.
	if err != nil || row[0] == "" {
		return err
	}
	// The startup process also runs recovery_end_command, which is part of the promotion and must not be
	// killed. Recognize it by its text up to the first placeholder.
	last, _, _ := strings.Cut(row[1], "%")
	startup, err := strconv.Atoi(row[0])
	if err != nil {
		return err
	}
	children, err := pgproc.Children(startup)
	for _, pid := range children {
		if last == "" || !strings.Contains(strings.Join(pgproc.Args(pid), " "), last) {
			if _, ok := seen[pid]; !ok {
				seen[pid] = time.Now()
			}
			if time.Since(seen[pid]) < restoreCommandTimeout {
				continue
			}
			a.log.Warn("killing restore_command, because it delays the promotion and the standby needs nothing from the archive")
			err = errors.Join(err, datadir.Signal(pid, syscall.SIGKILL))
		}
	}
	return err
}
