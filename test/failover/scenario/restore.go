package scenario

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// restoreTime limits the duration of one restore.
const restoreTime = 10 * time.Minute

// checkBackup checks the WAL archive (rule 10) and restores of the base backup (rule 11). It runs at the end
// of a Day run, after all writers have stopped.
func (c *Chaos) checkBackup(ctx context.Context, r *Run) error {
	primary, err := r.currentPrimary(ctx)
	if err != nil {
		return err
	}
	rows := allRows(c.writers)
	if len(rows) == 0 {
		return errors.New("rule 11: no row was written that a restore could be compared with")
	}
	final, err := readRows(ctx, primary)
	if err != nil {
		return err
	}
	end := time.Now()
	path, err := c.closeWAL(ctx, primary)
	if err != nil {
		return err
	}
	archive := os.DirFS(r.ArchiveDir())
	// This wait only gives the archiver time. Its error is ignored, because the archive is checked again
	// below.
	_ = await.Poll(ctx, "the archive is complete", func(context.Context) error { return path.holes(archive) }, await.Limit(waitTimeout))
	segments := path.segments()
	c.Log("the restore needs %d segments of timelines %d to %d", len(segments), path.first.timeline, path.last.timeline)
	var errs []error
	if path.holes(archive) == nil {
		errs = append(errs, archiveProblemsEnd(ctx, primary))
	}
	point := rows[c.random.IntN(len(rows))].Done
	if c.DropSegment {
		name := segments[c.random.IntN(len(segments))].String()
		c.Log("  %s is removed from the archive", name)
		if err := os.Remove(filepath.Join(r.ArchiveDir(), name)); err != nil {
			return fmt.Errorf("remove a segment: %w", err)
		}
	}
	if err := errors.Join(path.holes(archive), path.discarded(archive, rows)); err != nil {
		errs = append(errs, fmt.Errorf("rule 10: %w", err))
	}
	for _, at := range []time.Time{point, end} {
		if err := c.restoreTo(ctx, at, final); err != nil {
			errs = append(errs, fmt.Errorf("rule 11: restore to %s: %w", at.Format(stamp), err))
		}
	}
	return errors.Join(errs...)
}

// archiveProblemsEnd waits until status reports no archive problem. It is called when the archive is
// complete.
func archiveProblemsEnd(ctx context.Context, h *rig.Host) error {
	err := await.Poll(ctx, "status has no problem with the complete archive", func(ctx context.Context) error {
		s, err := h.Status(ctx)
		if i := slices.IndexFunc(s.Trouble, ofArchive); i >= 0 {
			return errors.New(s.Trouble[i].Reason)
		}
		return err
	}, await.Limit(waitTimeout))
	if err != nil {
		return fmt.Errorf("rule 10: %w", err)
	}
	return nil
}

var backupStart = regexp.MustCompile(`START WAL LOCATION: .* \(file (\w+)\)`)

// closeWAL commits a final transaction, which gives a restore to the latest time a place to stop, and
// completes the WAL segment. It returns the path from the base backup to that segment, according to the
// primary's timeline history.
func (c *Chaos) closeWAL(ctx context.Context, primary *rig.Host) (p walPath, err error) {
	label, err := os.ReadFile(filepath.Join(c.outsiders.backup.DataDir, "backup_label"))
	start := backupStart.FindSubmatch(label)
	if start == nil {
		return p, errors.Join(errors.New("find the first segment in backup_label"), err)
	}
	if p.first, err = parseSegment(string(start[1])); err != nil {
		return p, err
	}
	if err := primary.Exec(ctx, "INSERT INTO work VALUES (0)"); err != nil {
		return p, err
	}
	last, err := primary.Query(ctx, "SELECT pg_walfile_name(pg_switch_wal() - 1)")
	if err != nil {
		return p, err
	}
	if p.last, err = parseSegment(last); err != nil {
		return p, err
	}
	history, err := primary.Query(ctx, fmt.Sprintf("SELECT pg_read_file('pg_wal/%08X.history')", p.last.timeline))
	if err != nil {
		return p, err
	}
	p.forks, err = parseForks(history)
	return p, err
}

// rowKey is the primary key of a row.
type rowKey struct {
	writer string
	id     int64
}

func keyOf(row ledger.Row) rowKey { return rowKey{row.Writer, row.ID} }

// readRows returns the keys of all rows that the writers' table contains on h.
func readRows(ctx context.Context, h *rig.Host) (map[rowKey]bool, error) {
	text, err := h.QueryApp(ctx, "SELECT string_agg(writer || ' ' || id, chr(10)) FROM rows")
	if err != nil {
		return nil, err
	}
	all := map[rowKey]bool{}
	for line := range strings.Lines(text) {
		var key rowKey
		if _, err := fmt.Sscan(line, &key.writer, &key.id); err != nil {
			return nil, fmt.Errorf("read rows: %w", err)
		}
		all[key] = true
	}
	return all, nil
}

// restoreTo restores the base backup to a point in time and checks the restored rows with compareRestore.
func (c *Chaos) restoreTo(ctx context.Context, point time.Time, final map[rowKey]bool) error {
	ctx, cancel := context.WithTimeout(ctx, restoreTime)
	defer cancel()
	point = point.Truncate(time.Microsecond) // PostgreSQL timestamps have microsecond precision
	if err := c.outsiders.scratch.Restore(ctx, c.outsiders.backup, point.UTC().Format("2006-01-02 15:04:05.000000+00")); err != nil {
		return err
	}
	restored, err := readRows(ctx, c.outsiders.scratch)
	if err != nil {
		return err
	}
	c.Log("  the restore to %s has %d of the cluster's %d rows", point.Format(stamp), len(restored), len(final))
	return c.compareRestore(allRows(c.writers), point, restored, final)
}

// compareRestore compares the restored rows with the acknowledgments that the writers had received by the
// recovery target, and with the cluster's final rows. A row whose insert was in progress at the recovery
// target may be present or absent.
func (c *Chaos) compareRestore(rows []ledger.Row, point time.Time, restored, final map[rowKey]bool) error {
	var missing, early, discarded []string
	for _, row := range rows {
		key := keyOf(row)
		var wrong *[]string
		switch {
		case restored[key] && row.Sent.After(point):
			wrong = &early
		case restored[key] && !final[key]:
			wrong = &discarded
		case !restored[key] && row.Outcome == ledger.Acked && row.Done.Before(point) && !c.lost[key]:
			wrong = &missing
		default:
			continue
		}
		*wrong = append(*wrong, fmt.Sprintf("row %d of %s, sent at %s to %s", row.ID, row.Writer, row.Sent.Format(stamp), row.Server))
	}
	describe := func(rows []string, what string) error {
		if len(rows) == 0 {
			return nil
		}
		return fmt.Errorf("%d rows %s, such as %s", len(rows), what, rows[0])
	}
	return errors.Join(describe(missing, "are missing that had been acknowledged"), describe(early, "are there that were sent later"),
		describe(discarded, "are there that the cluster has discarded"))
}
