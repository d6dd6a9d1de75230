package agent

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// suspendTimeout limits how long the server may take to suspend archiving.
const suspendTimeout = 500 * time.Millisecond

// suspension holds the previous postgresql.auto.conf values of the archive settings that the agent has
// emptied.
type suspension map[string]savedSetting

// stopReplaced stops a primary that has been or may have been replaced. PostgreSQL archives its last segment
// during shutdown, and that segment may contain WAL past the timeline fork. So stopReplaced first suspends
// archiving, if the server still responds and is not on a DRBD disk. keepUnarchived later saves the files
// that remain unarchived.
func (a *Agent) stopReplaced(ctx context.Context) error {
	if a.archive.position.Load() == nil || a.deps.Disk != nil || a.local.Load().Server != cluster.ServerPrimary {
		return a.stopHard(ctx)
	}
	a.suspendMu.Lock()
	defer a.suspendMu.Unlock()
	if err := a.suspendArchiving(ctx); err != nil {
		a.log.Warn("could not suspend archiving; the server may archive WAL past the timeline fork while it shuts down", "err", err)
	}
	if err := a.stopHard(ctx); err != nil {
		return err
	}
	return a.endSuspension(func(set []setting, reset ...string) error { return writeSettings(a.dataDir(), set, reset...) })
}

func (a *Agent) suspendArchiving(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, suspendTimeout)
	defer cancel()
	empty := []setting{{"archive_command", ""}}
	if a.savedLayout.Load().Version >= 150000 {
		empty = append(empty, setting{"archive_library", ""})
	}
	if !exists(a.files.suspension()) {
		altered, err := readSettings(filepath.Join(a.dataDir(), "postgresql.auto.conf"))
		if err != nil {
			return err
		}
		was := make(suspension)
		for _, s := range empty {
			value, set := altered[s.name]
			was[s.name] = savedSetting{set, value}
		}
		if err := writeJSON(a.files.suspension(), was); err != nil {
			return err
		}
	}
	if err := a.alterSystem(ctx, empty); err != nil {
		return err
	}
	return pollUntil(ctx, func() (bool, error) {
		row, err := query(ctx, &a.localConn, "SHOW archive_command")
		return err == nil && row[0] == "", err
	})
}

// resumeArchiving restores the archive settings of a running server if stopReplaced suspended archiving and
// did not undo that.
func (a *Agent) resumeArchiving(ctx context.Context) error {
	if !a.suspendMu.TryLock() {
		return nil
	}
	defer a.suspendMu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	return a.endSuspension(func(set []setting, reset ...string) error { return a.alterSystem(ctx, set, reset...) })
}

// endSuspension calls change to restore the archive settings, if they were emptied.
func (a *Agent) endSuspension(change func(set []setting, reset ...string) error) error {
	was, err := readJSON[suspension](a.files.suspension())
	if was == nil {
		return err
	}
	var set []setting
	var reset []string
	for name, s := range *was {
		if s.Set {
			set = append(set, setting{name, s.Value})
		} else {
			reset = append(reset, name)
		}
	}
	if err := change(set, reset...); err != nil {
		return fmt.Errorf("restore archive_command: %w", err)
	}
	return remove(a.files.suspension())
}
