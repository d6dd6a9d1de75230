package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgconf"
)

// attemptOptions keep clients and the archive away from an attempt, and make its log readable for checkPaused. With an
// empty archive_command, the server keeps its WAL for the next start.
const attemptOptions = " -c listen_addresses= -c archive_command= -c archive_cleanup_command= -c primary_conninfo= -c hot_standby=on" +
	" -c recovery_min_apply_delay=0 -c max_logical_replication_workers=0 -c default_transaction_read_only=on -c lock_timeout=5s" +
	" -c logging_collector=off -c log_destination=stderr -c log_min_messages=warning -c log_error_verbosity=default -c lc_messages=C"

var (
	recoveryTarget = regexp.MustCompile(`^recovery_target(_(time|name|xid|lsn))?$`)
	// lowerLimit matches PostgreSQL's message about a limit that was higher when the WAL was written.
	lowerLimit = regexp.MustCompile(`(\w+) = \d+ is a lower setting than on the \w+ server.* its value was (\d+)`)
	stoppedAt  = regexp.MustCompile(`recovery stopping .*`)
)

// checkRestored returns an error unless the data directory has a backup of this cluster.
func (r *Restore) checkRestored(ctx context.Context) error {
	if !r.record.Aside {
		return errors.New("this host's data has not been moved aside; run pgproxy restore begin")
	}
	if err := r.server.checkVersion(); err != nil {
		return err
	}
	switch id := r.server.control(ctx, controlSystem); id {
	case fmt.Sprint(r.cluster.SystemID):
		return nil
	case "":
		return errors.New("the control file cannot be read, so the backup tool has not finished")
	default:
		return fmt.Errorf("the backup has the system identifier %s, but the cluster has %d", id, r.cluster.SystemID)
	}
}

// Try recovers the restored files, and leaves the server paused.
func (r *Restore) Try(ctx context.Context) error {
	s := r.server
	if err := r.checkRestored(ctx); err != nil {
		return err
	}
	if r.Unlock {
		return r.unlock(ctx)
	}
	if r.record.Promoted || exists(s.dataFile(triedFile)) && !s.recovers() {
		return errors.New("this attempt has been promoted; inspect it with pgproxy restore try --unlock, or start again with pgproxy restore begin")
	}
	if err := s.stopCompletely(ctx); err != nil {
		return err
	}
	if err := r.each(r.record.Places, func(p place) error { return r.linkWAL(ctx, p) }); err != nil {
		return err
	}
	if err := s.Owner.As(func() error { return r.configureAttempt(ctx) }); err != nil {
		return err
	}
	if err := r.startAttempt(ctx, r.checkPaused); err != nil {
		return fmt.Errorf("%w\nTo try another target or backup, run pgproxy restore begin", err)
	}
	r.warnIfShort(ctx)
	r.Printf("%s\n%s\n\nInspect the data with pgproxy server psql. Then run one of these commands:\n"+
		"  pgproxy restore accept   to keep it\n  pgproxy restore begin    to try another target\n  pgproxy restore cancel   to go back\n",
		cmp.Or(stoppedAt.FindString(r.attemptLog()), "no recovery target is set, so the server has replayed all WAL that it could fetch"), s.lastCommit(ctx))
	locked, err := s.SQL(ctx, "postgres", "SELECT 1 FROM pg_locks WHERE mode = 'AccessExclusiveLock' LIMIT 1")
	if locked != "" {
		r.Printf("\nA transaction that commits after the target, such as a DROP TABLE, still locks its tables.\nTo read them, run pgproxy restore try --unlock.\n")
	}
	return err
}

// unlock promotes the attempt without accepting it. A recovery stops just before a commit, so it has replayed the locks
// of that transaction, and only the end of the recovery releases them.
func (r *Restore) unlock(ctx context.Context) error {
	if err := r.checkTried(ctx); err != nil {
		return err
	}
	if err := r.promote(ctx); err != nil {
		return err
	}
	if err := r.startAttempt(ctx, r.checkPausedOrPromoted); err != nil {
		return err
	}
	r.Printf("The recovery has ended, and all tables can be read. You can still run pgproxy restore accept, begin or cancel.\n")
	return nil
}

// checkTried returns an error unless the attempt may be promoted.
func (r *Restore) checkTried(ctx context.Context) error {
	if err := r.checkPaused(ctx); err != nil && !r.record.Promoted {
		return fmt.Errorf("no attempt is paused at its target, so run pgproxy restore try first: %w", err)
	}
	return nil
}

// warnIfShort warns if an attempt without a target ends well before the old data. To PostgreSQL, a gap in the archive
// looks like its end. The shutdown checkpoint begins a segment that is not archived, so one segment is tolerated.
func (r *Restore) warnIfShort(ctx context.Context) {
	out, _ := r.server.Program(ctx, "pg_controldata", "-D", r.record.Places[0].aside()) // The old data may be lost.
	end, err := cluster.ParseLSN(field(out, "Latest checkpoint location"))
	if err != nil || stoppedAt.MatchString(r.attemptLog()) {
		return
	}
	if short, err := r.server.SQL(ctx, "postgres", fmt.Sprintf(`SELECT pg_size_pretty(d) FROM pg_wal_lsn_diff('%s', pg_last_wal_replay_lsn()) d
		WHERE d > pg_size_bytes(current_setting('wal_segment_size'))`, end)); err != nil {
		r.Printf("warning: could not compare the recovered WAL with that of the old data: %v\n", err)
	} else if short != "" {
		r.Printf("WARNING: the recovery ends %s of WAL before the old data; the archive has a gap, is unreachable, or is not in use\n", short)
	}
}

// triedFile marks a data directory that has the configuration of an attempt.
const triedFile = "pgproxy-attempt.tmp"

// linkWAL makes pg_wal a link to the host's WAL directory p again, if the backup tool has restored a plain directory.
func (r *Restore) linkWAL(ctx context.Context, p place) error {
	wal := r.server.dataFile("pg_wal")
	if _, err := os.Readlink(wal); err == nil || !p.WAL {
		return nil
	}
	if exists(wal) {
		if err := errors.Join(moveEntries(ctx, r.server.Owner, wal, p.Dir, ""), os.Remove(wal)); err != nil {
			return err
		}
	}
	return os.Symlink(p.Dir, wal)
}

// configureAttempt replaces the backup's configuration with the host's, except for the settings of the recovery.
func (r *Restore) configureAttempt(ctx context.Context) error {
	s := r.server
	recovery, err := s.settings()
	if err != nil {
		return err
	}
	// Without a target, only a standby remains in recovery at the end of the WAL.
	signal, other := "standby.signal", "recovery.signal"
	for name, value := range recovery {
		if value == "" || name != "restore_command" && name != "recovery_end_command" && !strings.HasPrefix(name, "recovery_target") {
			delete(recovery, name)
		} else if recoveryTarget.MatchString(name) {
			signal, other = "recovery.signal", "standby.signal"
		}
	}
	recovery["recovery_target_action"] = "pause" // This also holds if another program starts the server.
	if r.Timeline != 0 || !namesTimeline(recovery) {
		recovery[targetTimeline] = s.timelineValue(cmp.Or(r.Timeline, r.cluster.Timeline))
	}
	r.Printf("recovering along timeline %s; the cluster was on timeline %d\n", cmp.Or(s.timelineNumber(recovery[targetTimeline]), "current"), r.cluster.Timeline)
	if err := r.writeAutoConf(recovery); err != nil {
		return err
	}
	own := s.agentFile("configuration")
	if err := eachEntry(own, "", func(name string) (err error) {
		if name != autoConf {
			_, err = execute(s.Owner.Command(ctx, "cp", "-a", "--remove-destination", filepath.Join(own, name), s.DataDirectory+"/"))
		}
		return err
	}); err != nil {
		return err
	}
	if err := r.writeDataFile(signal, ""); err != nil {
		return err
	}
	return errors.Join(ignoreMissing(os.Remove(s.dataFile(other))), r.writeDataFile(triedFile, ""))
}

// writeAutoConf writes the postgresql.auto.conf that the host had before the restore, with the given recovery settings
// instead of its own.
func (r *Restore) writeAutoConf(recovery map[string]string) error {
	own, err := os.ReadFile(r.server.agentFile("configuration/" + autoConf))
	if err != nil {
		return err
	}
	var text strings.Builder
	for line := range strings.Lines(string(own)) {
		if name, _ := pgconf.ParseLine(line); !strings.HasPrefix(name, "recovery_target") && !strings.HasPrefix(name, "primary_") {
			text.WriteString(strings.TrimSuffix(line, "\n") + "\n")
		}
	}
	for _, name := range slices.Sorted(maps.Keys(recovery)) {
		text.WriteString(pgconf.FormatLine(name, recovery[name]))
	}
	return r.writeDataFile(autoConf, text.String())
}

// writeDataFile writes a file in the data directory, which the group may read if it may read that directory.
func (r *Restore) writeDataFile(name, text string) error {
	dir, err := os.Stat(r.server.DataDirectory)
	if err != nil {
		return err
	}
	return r.server.Owner.writeFile(r.server.dataFile(name), []byte(text), dir.Mode()&0o640)
}

func (r *Restore) attemptLog() string { return r.server.readLog(r.server.agentFile(attemptLogFile), 0) }

// startAttempt starts the server, and waits until reached returns nil. It raises each limit that the WAL needs.
func (r *Restore) startAttempt(ctx context.Context, reached func(context.Context) error) error {
	s, log := r.server, r.server.agentFile(attemptLogFile)
	if err := s.readUsualStart(); err != nil {
		return err
	}
	options := s.startOptions(ctx) + attemptOptions
	if s.Version >= 15 {
		options += " -c archive_library="
	}
	for {
		if err := errors.Join(s.stopCompletely(ctx), s.Owner.writeFile(log, nil, 0o600)); err != nil {
			return err
		}
		if err := s.launch(ctx, options, log); err != nil {
			return err
		}
		err := s.awaitRunning(ctx, forever, func(ctx context.Context) error {
			if lowerLimit.MatchString(r.attemptLog()) {
				return nil
			}
			return reached(ctx)
		})
		limit := lowerLimit.FindStringSubmatch(r.attemptLog())
		switch {
		case limit != nil:
			r.Printf("restarting with %s = %s, which the WAL needs\n", limit[1], limit[2])
			options += " -c " + limit[1] + "=" + limit[2]
		case err != nil:
			return fmt.Errorf("PostgreSQL is %w; see %s%s", err, log, serverErrors(r.attemptLog()))
		default:
			return nil
		}
	}
}

// checkPaused returns an error unless the attempt has reached its target, or has no target and finds no further WAL.
func (r *Restore) checkPaused(ctx context.Context) error {
	event, err := r.server.SQL(ctx, "postgres", `SELECT CASE WHEN NOT pg_is_in_recovery() THEN 'promoted'
		ELSE (SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup') END`)
	switch {
	case err != nil:
		return fmt.Errorf("the server accepts no connections; its log is %s", r.server.agentFile(attemptLogFile))
	case event == "promoted":
		return fmt.Errorf("%w: it has ended the recovery without a pause", errGaveUp)
	case event == "RecoveryRetrieveRetryInterval", event == "RecoveryPause" && stoppedAt.MatchString(r.attemptLog()):
		return nil
	}
	return errors.New(r.server.lastCommit(ctx))
}

func (r *Restore) checkPausedOrPromoted(ctx context.Context) error {
	if err := r.checkPaused(ctx); !errors.Is(err, errGaveUp) {
		return err
	}
	return nil
}

// promote leaves the attempt shut down as a primary, with the host's own settings.
func (r *Restore) promote(ctx context.Context) error {
	s := r.server
	if r.record.Promoted { // An earlier run may have been interrupted.
		if err := r.startAttempt(ctx, r.checkPausedOrPromoted); err != nil {
			return err
		}
	}
	r.record.Promoted = true
	err := r.save()
	// PostgreSQL takes the next number without a history file in the archive or in pg_wal. Empty files reserve the
	// numbers that the archive may lack.
	for timeline := uint32(2); err == nil && timeline <= r.cluster.Taken; timeline++ {
		if name := fmt.Sprintf("pg_wal/%08X.history", timeline); !exists(s.dataFile(name)) {
			err = r.writeDataFile(name, "")
		}
	}
	if err != nil {
		return err
	}
	if _, err := s.SQL(ctx, "postgres", "SELECT pg_promote(true, 86400) WHERE pg_is_in_recovery()"); err != nil {
		return fmt.Errorf("%w%s", err, serverErrors(r.attemptLog()))
	}
	if err := s.stopCompletely(ctx); err != nil {
		return err
	}
	if state := s.control(ctx, controlState); state != "shut down" {
		return fmt.Errorf("the server's state is %q after the promotion%s", state, serverErrors(r.attemptLog()))
	}
	return s.Owner.As(func() error {
		for _, file := range append(s.Owner.glob(s.DataDirectory, "pg_wal/*.history"), s.dataFile(triedFile)) {
			if info, statErr := os.Stat(file); statErr == nil && info.Size() == 0 {
				err = errors.Join(err, os.Remove(file))
			}
		}
		return errors.Join(err, r.writeAutoConf(nil))
	})
}
