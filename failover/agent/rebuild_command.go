package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/autoconf"
	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/run"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// commandAttempts is how often agent.rebuild_command may fail before pg_basebackup takes its place.
	commandAttempts = 3
	// commandRetryDelay is the pause between two of those attempts.
	commandRetryDelay = 5 * time.Second
	// noRestoreCommandText explains why the server cannot be rebuilt with agent.rebuild_command.
	noRestoreCommandText = "the server has no restore_command, which agent.rebuild_command needs to replay the archive"
)

// archiveProblems are the problems with which a restored backup might never catch up.
var archiveProblems = []cluster.ProblemKind{cluster.ProblemArchiveHole, cluster.ProblemArchiveBacklog, cluster.ProblemArchiveFails, cluster.ProblemArchiveLate}

// unusableError means that only pg_basebackup can complete a rebuild. The agent asks the leader to record that.
type unusableError struct{ err error }

func (e *unusableError) Error() string { return e.err.Error() }

func (e *unusableError) Unwrap() error { return e.err }

func unusable(format string, args ...any) error { return &unusableError{fmt.Errorf(format, args...)} }

// restorer fills a data directory with agent.rebuild_command (S9). The command runs in the background, so that it
// continues while a failover interrupts the rebuild step. Only steps use run, and they run one at a time.
type restorer struct {
	a       *Agent
	run     *restoreRun // nil if the command has not been started for the recorded rebuild
	stalled atomic.Bool // see watch
}

// restoreRun holds all attempts of the command for one rebuild.
type restoreRun struct {
	cancel   context.CancelFunc
	progress taskProgress
	done     chan struct{}
	err      error // set before done is closed
}

// checkPossible returns an unusableError if the command must not be started for the rebuild p.
func (r *restorer) checkPossible(p rebuildPlan) error {
	a := r.a
	if len(p.tablespaces) > 0 {
		return unusable("agent.rebuild_command does not support tablespaces")
	}
	for _, problem := range a.deps.State().Problems {
		if slices.Contains(archiveProblems, problem.Kind) {
			return unusable("agent.rebuild_command is not used during the problem %s", problem.Kind)
		}
	}
	if a.local.Load().Streamed != 0 && plan.CommitsNeed(a.deps.State(), a.deps.Backend) {
		return unusable("commits would wait for the whole replay after agent.rebuild_command, because they need this standby")
	}
	if f, _ := a.upgrade.files(); f.Switched != 0 && !disk.Exists(filepath.Join(p.data, "PG_VERSION")) {
		return unusable("agent.rebuild_command is not used directly after a major upgrade")
	}
	if err := a.saveCurrentConfiguration(); err != nil {
		return err
	}
	// If the files cannot be read, the replay shows whether the setting works.
	own := a.files.configurationCopy()
	files := []string{cmp.Or(a.server.ConfigFile(), filepath.Join(own, "postgresql.conf")), autoconf.Path(own)}
	settings, err := pgconf.Read(slices.DeleteFunc(files, func(path string) bool { return !disk.Exists(path) })...)
	if err == nil && settings["restore_command"] == "" && !a.restoreCommand.Active() {
		return unusable(noRestoreCommandText)
	}
	return nil
}

// fill starts the command or joins its run, and makes a standby's data directory of the result.
func (r *restorer) fill(ctx context.Context, t *task, p rebuildPlan, s *swap) error {
	a, dir := r.a, p.data+s.suffix()
	if r.run == nil {
		r.start(dir, s.Recovery, s.InPlace)
	}
	t.progress.setTask(cluster.TaskRestore)
	for ended := false; !ended; {
		t.progress.set(r.run.progress.get())
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-r.run.done:
			ended = true
		case <-time.After(inspectInterval):
		}
	}
	if err := r.run.err; err != nil {
		return err
	}
	source, primary, err := a.awaitPrimary(ctx, t)
	if err != nil {
		return err
	}
	if s.Replay, err = a.checkRestored(ctx, dir, primary); err != nil {
		return cmp.Or(ctx.Err(), unusable("the result of agent.rebuild_command is unusable: %w", err))
	}
	return a.prepareRestored(p, s, source)
}

// start runs the command until it has succeeded or used up its attempts, or until the rebuild request with the
// given ID no longer calls for it.
func (r *restorer) start(dir string, recovery uint64, inPlace bool) {
	a := r.a
	ctx, cancel := context.WithCancel(a.runCtx)
	current := &restoreRun{cancel: cancel, done: make(chan struct{})}
	r.run = current
	a.background.Go(func() {
		defer cancel()
		for ctx.Err() == nil {
			changed := a.deps.Changed()
			if b := a.deps.State().Backend(a.deps.Backend); b == nil || b.Recovery == nil || b.Recovery.ID != recovery || b.Recovery.FromPrimary {
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	})
	a.background.Go(func() {
		defer close(current.done)
		defer cancel()
		for attempt := 1; ; attempt++ {
			current.progress.set(0, fmt.Sprintf("running agent.rebuild_command, attempt %d of %d", attempt, commandAttempts))
			err := r.attempt(ctx, dir, inPlace)
			if err == nil {
				return
			}
			if ctx.Err() == nil {
				a.log.Warn("agent.rebuild_command has failed", "attempt", attempt, "err", err)
				if attempt == commandAttempts {
					current.err = unusable("agent.rebuild_command has failed %d times: %w", attempt, err)
					return
				}
			}
			if !sleep.For(ctx, commandRetryDelay) {
				current.err = &unconfirmedError{errStateChanged}
				return
			}
		}
	})
}

// attempt runs the command once on dir, which keeps what earlier attempts have written.
func (r *restorer) attempt(ctx context.Context, dir string, inPlace bool) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	// A link that an earlier attempt has prepared may lead to the WAL of the old server.
	if wal := filepath.Join(dir, "pg_wal"); isLink(wal) {
		if err := disk.Remove(wal); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	err := run.Command{
		Args: r.a.cfg.RebuildCommand, Dir: r.a.files.dir, Env: append(r.a.server.ArchiveEnvironment(), "PGDATA="+dir), EndGroup: true,
		OnGroup: func(id int) { r.a.background.Go(func() { r.watch(ctx, id, dir) }) },
	}.Run(ctx)
	if inPlace { // The tool may have reset the permissions.
		err = errors.Join(err, datadir.SetStartable(dir, false))
	}
	return err
}

// stop ends the command, if it runs, and forgets its result.
func (r *restorer) stop() {
	if r.run != nil {
		r.run.cancel()
		<-r.run.done
		r.run = nil
	}
}

func isLink(path string) bool {
	_, err := os.Readlink(path)
	return err == nil
}
