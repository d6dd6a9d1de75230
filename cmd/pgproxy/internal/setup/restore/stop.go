package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// This file shuts the old server down at the start of a restore.

const (
	// senderWait is how long the shutdown may stand still before its WAL senders are ended.
	senderWait = 2 * time.Second
	// stallWait is how long the shutdown, or the archiving of one file, may stand still.
	stallWait = time.Minute
)

// stopOldServer shuts the server down, records where its WAL ends, and says which WAL the archive lacks.
func (r *Command) stopOldServer(ctx context.Context) error {
	s := r.server
	if err := r.shutDown(ctx); err != nil {
		return err
	}
	if !r.record.WAL.Final { // An interrupted run may have moved some files.
		if err := r.recordOldWAL(ctx); err != nil {
			return err
		}
	}
	left := unarchived(s.Server)
	if len(left) > 0 {
		r.Printf("warning: the archive lacks %d WAL files, from %s to %s\n", len(left), left[0], left[len(left)-1])
	}
	switch wal := r.record.WAL; {
	case !wal.Final:
		r.Printf("warning: %s is not known to have shut down in order, so the archive may lack its last WAL\n", r.cluster.Primary)
	case len(left) > 0:
	case wal.Archived < wal.Written:
		r.Printf("warning: the server has not archived its last WAL\n")
	default:
		r.Printf("      the server has archived all its WAL\n")
		return nil
	}
	r.Printf("If your target needs that WAL, see \"Missing WAL\" in backups.md.\n")
	return nil
}

// unarchived returns the names of the WAL files that wait for the archiver.
func unarchived(s *host.Server) (names []string) {
	for _, path := range s.Owner.Glob(s.DataDirectory, "pg_wal/archive_status/*.ready") {
		names = append(names, strings.TrimSuffix(filepath.Base(path), ".ready"))
	}
	return names
}

// shutDown waits for a fast shutdown as long as that advances. It gives up the archiver only after the shutdown
// checkpoint, because a crash would empty the unlogged tables and leave the last segment unarchived.
func (r *Command) shutDown(ctx context.Context) error {
	s, limit := r.server, cmp.Or(r.stallWait, stallWait)
	request := func(ctx context.Context, mode string) error {
		_, err := s.Program(ctx, "pg_ctl", "stop", "-W", "-D", s.DataDirectory, "-m", mode)
		return err
	}
	refused := request(ctx, "fast") // It also fails if the server has stopped or lost its files.
	var meter pgproc.Meter
	waiting, archivedAt := unarchived(s.Server), time.Now()
	err := dialog.Await(ctx, dialog.Forever, func(ctx context.Context) error {
		if !s.Running(ctx) {
			return ctx.Err()
		}
		if now := unarchived(s.Server); !slices.Equal(now, waiting) {
			waiting, archivedAt = now, time.Now()
		}
		var err error
		switch idle := min(readProgress(s.Server, &meter).Idle(), time.Since(archivedAt)); {
		case idle < senderWait:
		case idle < limit:
			err = r.endSenders(ctx)
		case strings.HasPrefix(s.ControlField(ctx, host.ControlState), "shut down"):
			err = request(ctx, "immediate")
		default:
			return errors.Join(fmt.Errorf("the shutdown is %w: it has not advanced for %v; see the server log. "+
				"To give up the last WAL and the unlogged tables, run pg_ctl stop -m immediate", dialog.ErrGaveUp, limit), refused)
		}
		return cmp.Or(err, fmt.Errorf("PostgreSQL is shutting down, and has %d WAL files to archive", len(waiting)))
	})
	if err != nil {
		return err
	}
	return s.StopCompletely(ctx)
}

// readProgress observes the server's work.
func readProgress(s *host.Server, meter *pgproc.Meter) (r pgproc.Reading) {
	_ = s.Owner.As(func() error { r = meter.Read(hostfs.Resolved(s.DataDirectory)); return nil }) // A failure shows no progress.
	return r
}

// endSenders terminates the WAL senders. A shutdown waits until their receivers have confirmed all WAL.
func (r *Command) endSenders(ctx context.Context) error {
	s := r.server
	return s.Owner.As(func() error {
		return pgproc.Each(hostfs.Resolved(s.DataDirectory), "walsender", func(pid int, title string) error {
			if !slices.Contains(r.endedSenders, pid) {
				r.Printf("      ending a WAL sender that delays the shutdown: %q\n", title)
				r.endedSenders = append(r.endedSenders, pid)
			}
			_, err := s.Program(ctx, "pg_ctl", "kill", "TERM", strconv.Itoa(pid))
			return err
		})
	})
}
