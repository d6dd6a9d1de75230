package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

var errNotAside = errors.New("this host's data has not been moved aside; run pgproxy restore begin")

// checkRestored returns an error unless the data directory has a backup of this cluster.
func (r *Command) checkRestored(ctx context.Context) error {
	if !r.record.Aside {
		return errNotAside
	}
	if err := r.server.CheckVersion(); err != nil {
		return err
	}
	switch id := r.server.ControlField(ctx, host.ControlSystem); id {
	case fmt.Sprint(r.cluster.SystemID):
		return nil
	case "":
		return errors.New("the control file cannot be read, so the backup tool has not finished")
	default:
		return fmt.Errorf("the backup has the system identifier %s, but the cluster has %d", id, r.cluster.SystemID)
	}
}

// Try recovers the restored files, and leaves the server paused.
func (r *Command) Try(ctx context.Context) error {
	s := r.server
	switch {
	case !r.record.Aside:
		return errNotAside
	case r.Unlock:
		return r.unlock(ctx)
	case r.record.Promoted || hostfs.Exists(s.DataFile(triedFile)) && !s.Recovers():
		return errors.New("this attempt has been promoted; inspect it with pgproxy restore try --unlock, or start again with pgproxy restore begin")
	}
	if err := r.prepareAttempt(ctx); err != nil {
		return err
	}
	var v verdict
	err := r.startAttempt(ctx, r.checkPaused)
	if err == nil {
		v, err = r.judge(ctx)
	}
	if err != nil {
		return fmt.Errorf("%w\nTo try another target or backup, run pgproxy restore begin", err)
	}
	if err := r.continueWith("accept"); err != nil {
		return err
	}
	r.Printf("%s\n%s\n", cmp.Or(stoppedAt.FindString(r.attemptLog()), "no recovery target is set, so the server has replayed all WAL that it could fetch"), s.LastCommit(ctx))
	r.warn(v)
	keep := "to keep it"
	if v.Avoidable {
		keep += " despite the warning, with --accept-loss"
	}
	r.Printf("\nInspect the data with pgproxy server psql. Then run one of these commands:\n"+
		"  pgproxy restore accept   %s\n  pgproxy restore begin    to try another target\n  pgproxy restore cancel   to go back\n", keep)
	locked, err := s.SQL(ctx, "postgres", "SELECT 1 FROM pg_locks WHERE mode = 'AccessExclusiveLock' LIMIT 1")
	if locked != "" {
		r.Printf("\nA transaction that commits after the target, such as a DROP TABLE, still locks its tables.\nTo read them, run pgproxy restore try --unlock.\n")
	}
	return err
}

// prepareAttempt stops an earlier run, checks the restored files, and configures them for the recovery.
func (r *Command) prepareAttempt(ctx context.Context) error {
	s := r.server
	if err := errors.Join(r.continueWith("try"), s.StopCompletely(ctx)); err != nil {
		return err
	}
	if err := r.checkNoWriter(ctx); err != nil {
		return err
	}
	if err := r.checkRestored(ctx); err != nil {
		return err
	}
	if !hostfs.Exists(s.DataFile(triedFile)) {
		if err := r.checkFinished(ctx); err != nil {
			return fmt.Errorf("the backup tool has not finished: %w\nRun pgproxy restore begin, and restore the backup again", err)
		}
	}
	if err := r.each(r.record.Places, func(p place) error { return r.linkWAL(ctx, p) }); err != nil {
		return err
	}
	return s.Owner.As(func() error { return r.configureAttempt(ctx) })
}

// unlock promotes the attempt without accepting it. A recovery stops just before a commit, so it has replayed the locks
// of that transaction, and only the end of the recovery releases them.
func (r *Command) unlock(ctx context.Context) error {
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

// checkTried returns an error unless the attempt may be promoted, and puts its verdict into the record.
func (r *Command) checkTried(ctx context.Context) (err error) {
	if r.record.Promoted {
		return nil
	}
	// An attempt that something else has started lacks attemptOptions.
	if own, _ := r.server.SQL(ctx, "postgres", "SELECT source FROM pg_settings WHERE name = 'wal_retrieve_retry_interval'"); own != "command line" {
		return errors.New("no attempt is running, so run pgproxy restore try first")
	}
	// A reload makes the server ask for WAL once more.
	if err := r.server.AwaitRunning(ctx, dialog.Forever, r.checkPaused); err != nil {
		return fmt.Errorf("the attempt is %w; run pgproxy restore try", err)
	}
	r.record.Verdict, err = r.judge(ctx)
	return err
}

// triedFile marks a data directory that has the configuration of an attempt.
const triedFile = "pgproxy-attempt.tmp"

// linkWAL makes pg_wal a link to the host's WAL directory p again, if the backup tool has restored a plain directory.
func (r *Command) linkWAL(ctx context.Context, p place) error {
	wal := r.server.DataFile("pg_wal")
	if _, err := os.Readlink(wal); err == nil || !p.WAL {
		return nil
	}
	if hostfs.Exists(wal) {
		if err := errors.Join(moveEntries(ctx, r.server.Owner, wal, p.Dir, ""), os.Remove(wal)); err != nil {
			return err
		}
	}
	return os.Symlink(p.Dir, wal)
}

// configureAttempt replaces the backup's configuration with the host's, except for the settings of the recovery.
func (r *Command) configureAttempt(ctx context.Context) error {
	s := r.server
	recovery, err := s.Settings()
	if err != nil {
		return err
	}
	for name, value := range recovery {
		if value == "" || name != "restore_command" && name != "recovery_end_command" && !strings.HasPrefix(name, "recovery_target") {
			delete(recovery, name)
		}
	}
	recovery["recovery_target_action"] = "pause" // This also holds if another program starts the server.
	if r.Timeline != 0 || !host.NamesTimeline(recovery) {
		recovery[host.TargetTimeline] = s.TimelineValue(cmp.Or(r.Timeline, r.cluster.Timeline))
	} else if named, err := strconv.ParseUint(recovery[host.TargetTimeline], 0, 32); err == nil {
		recovery[host.TargetTimeline] = s.TimelineValue(uint32(named))
	}
	r.Printf("recovering along timeline %s; the cluster was on timeline %d\n", cmp.Or(s.TimelineNumber(recovery[host.TargetTimeline]), "current"), r.cluster.Timeline)
	if err := r.writeAutoConf(recovery); err != nil {
		return err
	}
	own := s.AgentFile("configuration")
	if err := eachEntry(own, "", func(name string) (err error) {
		if name != host.AutoConf {
			_, err = hostfs.Execute(s.Owner.Command(ctx, "cp", "-a", "--remove-destination", filepath.Join(own, name), s.DataDirectory+"/"))
		}
		return err
	}); err != nil {
		return err
	}
	// Only a standby remains in recovery at the end of the WAL, where it can tell how far it has come.
	if err := r.writeDataFile("standby.signal", ""); err != nil {
		return err
	}
	return errors.Join(hostfs.IgnoreMissing(os.Remove(s.DataFile("recovery.signal"))), r.writeDataFile(triedFile, ""))
}

// writeAutoConf writes the postgresql.auto.conf that the host had before the restore, with the given recovery settings
// instead of its own.
func (r *Command) writeAutoConf(recovery map[string]string) error {
	own, err := os.ReadFile(r.server.AgentFile("configuration/" + host.AutoConf))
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
	return r.writeDataFile(host.AutoConf, text.String())
}

// writeDataFile writes a file in the data directory, which the group may read if it may read that directory.
func (r *Command) writeDataFile(name, text string) error {
	dir, err := os.Stat(r.server.DataDirectory)
	if err != nil {
		return err
	}
	return r.server.Owner.WriteFile(r.server.DataFile(name), []byte(text), dir.Mode()&0o640)
}

// promote leaves the attempt shut down as a primary, with the host's own settings.
func (r *Command) promote(ctx context.Context) error {
	s := r.server
	if r.record.Promoted { // An earlier run may have been interrupted.
		if err := r.startAttempt(ctx, r.checkPausedOrPromoted); err != nil {
			return err
		}
	}
	r.record.Promoted = true
	err := r.continueWith("accept")
	// PostgreSQL takes the next number without a history file in the archive or in pg_wal. Empty files reserve the
	// numbers that the archive may lack.
	for timeline := uint32(2); err == nil && timeline <= r.cluster.Taken; timeline++ {
		if name := fmt.Sprintf("pg_wal/%08X.history", timeline); !hostfs.Exists(s.DataFile(name)) {
			err = r.writeDataFile(name, "")
		}
	}
	if err != nil {
		return err
	}
	if _, err := s.SQL(ctx, "postgres", "SELECT pg_promote(true, 86400) WHERE pg_is_in_recovery()"); err != nil {
		return fmt.Errorf("%w%s", err, host.ServerErrors(r.attemptLog()))
	}
	if err := s.StopCompletely(ctx); err != nil {
		return err
	}
	if state := s.ControlField(ctx, host.ControlState); state != "shut down" {
		return fmt.Errorf("the server's state is %q after the promotion%s", state, host.ServerErrors(r.attemptLog()))
	}
	return s.Owner.As(func() error {
		for _, file := range append(s.Owner.Glob(s.DataDirectory, "pg_wal/*.history"), s.DataFile(triedFile)) {
			if info, statErr := os.Stat(file); statErr == nil && info.Size() == 0 {
				err = errors.Join(err, os.Remove(file))
			}
		}
		return errors.Join(err, r.writeAutoConf(nil))
	})
}
