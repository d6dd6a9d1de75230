package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

// archiveRestoreTimeout is how long a rewound server may wait for WAL that only the archive can still
// provide.
const archiveRestoreTimeout = 30 * time.Second

// checkWALAvailable returns a finalError, which leads to a rebuild, if source has removed WAL that the
// rewound server has to replay. pg_rewind does not check that, and the server would request the WAL forever
// without accepting connections. The check is skipped if the server has a restore_command, because the WAL
// may be in the archive; waitsForRemovedWAL covers that case.
func (a *Agent) checkWALAvailable(ctx context.Context, t *task, source *cluster.Backend) error {
	if command, err := a.server.ConfiguredValue(ctx, a.server.ConfigOption(), "restore_command"); err != nil || command != "" {
		// If the configuration cannot be read, the server reports the error when it starts.
		return nil
	}
	from, err := replaysFrom(a.server.DataDir())
	if err != nil || from == 0 {
		return err
	}
	c, err := a.server.ReadControl(ctx)
	if err != nil {
		return err
	}
	missing, gone, err := a.findMissingWAL(ctx, source, from, t.state.Timeline, c.SegmentSize)
	if err != nil {
		a.log.Warn("could not check whether the source has the WAL that the rewound server needs", "err", err)
	}
	if gone {
		return final("%s no longer has the WAL that this server needs, starting at %v", source.Name, missing)
	}
	return nil
}

// waitsForRemovedWAL reports whether a rewound, starting server has been stuck for archiveRestoreTimeout on
// WAL that source has removed. WAL that is restored from the archive appears in pg_wal, and so counts as
// progress.
func (a *Agent) waitsForRemovedWAL(ctx context.Context, source *cluster.Backend, timeline uint32) (bool, error) {
	if err := a.followStarting(ctx, source); err != nil {
		return false, err
	}
	c, err := a.server.ReadControl(ctx)
	if err != nil {
		return false, err
	}
	from, err := replaysFrom(a.server.DataDir())
	if err != nil {
		return false, err
	}
	if from == 0 {
		from = c.Redo
	}
	missing, gone, err := a.findMissingWAL(ctx, source, from, timeline, c.SegmentSize)
	return a.missingWAL.observe(a.postmasterPID.Load(), missing, gone) >= archiveRestoreTimeout && gone, err
}

// followStarting points a standby that does not accept connections yet at source. The server that it was
// rewound from may have failed since.
func (a *Agent) followStarting(ctx context.Context, source *cluster.Backend) error {
	conninfo := a.conninfo(source)
	if now, err := a.server.ConfiguredValue(ctx, a.server.ConfigOption(), "primary_conninfo"); err != nil || now == conninfo {
		return err
	}
	pid, err := datadir.Postmaster(a.server.DataDir())
	if err != nil || pid == 0 {
		return err
	}
	a.log.Info("pointing the starting standby at the current primary", "source", source.Name)
	if err := a.setReplication(a.server.DataDir(), conninfo, a.slotOn(source)); err != nil {
		return err
	}
	return datadir.Signal(pid, syscall.SIGHUP)
}

// missingWALWait records since when a rewound server has been waiting for WAL that its source has removed.
type missingWALWait struct {
	position   cluster.LSN // WAL position that the server needs next
	postmaster int64       // process ID of the waiting postmaster
	since      time.Time
}

// observe returns how long the given postmaster has been waiting at the same position for removed WAL.
func (w *missingWALWait) observe(postmaster int64, missing cluster.LSN, gone bool) time.Duration {
	if !gone || missing != w.position || postmaster != w.postmaster {
		*w = missingWALWait{missing, postmaster, time.Now()}
	}
	return time.Since(w.since)
}

// findMissingWAL returns the first gap in this server's WAL, searching from the given position, and whether
// source has removed that WAL.
func (a *Agent) findMissingWAL(ctx context.Context, source *cluster.Backend, from cluster.LSN, timeline uint32, segment uint64) (missing cluster.LSN, gone bool, err error) {
	history, err := pgwal.HistoryOf(a.server.DataDir(), timeline)
	if err != nil {
		return 0, false, err
	}
	// Fall back to the history in the cluster state. The server has no history file for a timeline that began
	// after its rewind.
	if state := a.deps.State(); history == nil && state.Timeline == timeline {
		history = state.History
	}
	missing, timeline = firstMissing(a.server.DataDir(), history, from, timeline, segment)
	gone, err = a.walRemovedOn(ctx, source, missing, timeline, segment)
	return missing, gone, err
}

// replaysFrom returns the position in backup_label at which a rewound server begins to replay. It returns 0
// if the server was not rewound or has already begun. Until replay begins, the control file has the source's
// last checkpoint instead.
func replaysFrom(dataDir string) (cluster.LSN, error) {
	label, err := os.ReadFile(filepath.Join(dataDir, "backup_label"))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("read backup_label: %w", err)
	}
	var from string
	if _, err := fmt.Sscanf(string(label), "START WAL LOCATION: %s ", &from); err != nil {
		return 0, fmt.Errorf("read backup_label: no start WAL location: %w", err)
	}
	return cluster.ParseLSN(from)
}

// firstMissing returns the first position, starting at the given one, whose segment is missing from pg_wal,
// and the timeline of that position. history is the history of timeline. For a segment that contains a fork,
// the file of the newer timeline is required, because the older file continues with discarded WAL.
func firstMissing(dataDir string, history []cluster.Fork, from cluster.LSN, timeline uint32, segment uint64) (cluster.LSN, uint32) {
	for {
		next := from - from%cluster.LSN(segment) + cluster.LSN(segment)
		if !disk.Exists(filepath.Join(dataDir, "pg_wal", pgwal.FileName(pgwal.TimelineOf(history, timeline, next-1), uint64(from)/segment, segment))) {
			return from, pgwal.TimelineOf(history, timeline, from)
		}
		from = next
	}
}
