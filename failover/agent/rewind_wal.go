package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// archiveWait is for how long a rewound server may wait for log that only its archive can have.
const archiveRestoreTimeout = 30 * time.Second

// checkLog reports an error if source has removed log that the rewound server has yet to replay. pg_rewind does not look, and
// the server would ask for it for ever, without ever letting anybody in. With a restore_command it may be in the archive, which
// waitsInVain sees.
func (a *Agent) checkWALAvailable(ctx context.Context, t *task, source *cluster.Backend) error {
	if command, err := a.configuredValue(ctx, a.configOption(), "restore_command"); err != nil || command != "" {
		return nil // the start of the server says what is wrong
	}
	from, err := replaysFrom(a.dataDir())
	if err != nil || from == 0 {
		return err
	}
	c, err := a.readControl(ctx)
	if err != nil {
		return err
	}
	missing, gone, err := a.findMissingWAL(ctx, source, from, t.state.Timeline, c.segmentSize)
	if err != nil {
		a.log.Warn("ask for the log that a rewound server needs", "err", err)
	}
	if gone {
		return final("%s no longer has the log that it needs, from %v on", source.Name, missing)
	}
	return nil
}

// waitsInVain reports whether a rewound server that is starting has got no log for archiveWait, and source has removed what it
// needs next. What comes from the archive is kept in pg_wal.
func (a *Agent) waitsForRemovedWAL(ctx context.Context, source *cluster.Backend, timeline uint32) (bool, error) {
	if err := a.followStarting(ctx, source); err != nil {
		return false, err
	}
	c, err := a.readControl(ctx)
	if err != nil {
		return false, err
	}
	from, err := replaysFrom(a.dataDir())
	if err != nil {
		return false, err
	}
	if from == 0 {
		from = c.redo
	}
	missing, gone, err := a.findMissingWAL(ctx, source, from, timeline, c.segmentSize)
	return a.missingWALFor(missing, gone) >= archiveRestoreTimeout && gone, err
}

// followStarting has a server that lets nobody in yet get its log from source: the one that it was rewound to may be lost.
func (a *Agent) followStarting(ctx context.Context, source *cluster.Backend) error {
	conninfo := a.conninfo(source)
	if now, err := a.configuredValue(ctx, a.configOption(), "primary_conninfo"); err != nil || now == conninfo {
		return err
	}
	pid, err := postmaster(a.dataDir())
	if err != nil || pid == 0 {
		return err
	}
	a.log.Info("starting server follows another one", "source", source.Name)
	if err := a.setReplication(a.dataDir(), conninfo, a.slotOn(source)); err != nil {
		return err
	}
	return signal(pid, syscall.SIGHUP)
}

// missedFor returns for how long the server that runs has been without the log that its source has removed.
func (a *Agent) missingWALFor(missing cluster.LSN, gone bool) time.Duration {
	if by := a.postmasterPID.Load(); !gone || missing != a.missingWAL || by != a.missingWALPostmaster {
		a.missingWAL, a.missingWALPostmaster, a.missingWALSince = missing, by, time.Now()
	}
	return time.Since(a.missingWALSince)
}

// missingLog returns the first position after from of which this server has no log, and whether source has removed that.
func (a *Agent) findMissingWAL(ctx context.Context, source *cluster.Backend, from cluster.LSN, timeline uint32, segment uint64) (missing cluster.LSN, gone bool, err error) {
	history, err := historyOf(a.dataDir(), timeline)
	if err != nil {
		return 0, false, err
	}
	if state := a.deps.State(); history == nil && state.Timeline == timeline { // newer than what it was rewound to
		history = state.History
	}
	missing, timeline = firstMissing(a.dataDir(), history, from, timeline, segment)
	gone, err = a.walRemovedOn(ctx, source, missing, timeline, segment)
	return missing, gone, err
}

// replaysFrom returns where a server that was rewound begins to replay; 0: it was not, or has begun. The control file has the
// source's last checkpoint until then.
func replaysFrom(dataDir string) (cluster.LSN, error) {
	label, err := os.ReadFile(filepath.Join(dataDir, "backup_label"))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("read what was rewound: %w", err)
	}
	var from string
	if _, err := fmt.Sscanf(string(label), "START WAL LOCATION: %s ", &from); err != nil {
		return 0, fmt.Errorf("read what was rewound: backup_label has no position: %w", err)
	}
	return cluster.ParseLSN(from)
}

// firstMissing returns the first position after from of which there is no file of the log, and its timeline. history is that of
// timeline. Where a timeline was left the file of the next one is needed: that of the former goes on with what was discarded.
func firstMissing(dataDir string, history []cluster.Fork, from cluster.LSN, timeline uint32, segment uint64) (cluster.LSN, uint32) {
	for {
		next := from - from%cluster.LSN(segment) + cluster.LSN(segment)
		if !exists(filepath.Join(dataDir, "pg_wal", walFileName(timelineOf(history, timeline, next-1), uint64(from)/segment, segment))) {
			return from, timelineOf(history, timeline, from)
		}
		from = next
	}
}

// timelineOf returns the timeline that has a position, for a server on a timeline with that history.
func timelineOf(history []cluster.Fork, timeline uint32, at cluster.LSN) uint32 {
	for _, f := range slices.Backward(history) {
		if at >= f.End {
			break
		}
		timeline = f.Timeline
	}
	return timeline
}
