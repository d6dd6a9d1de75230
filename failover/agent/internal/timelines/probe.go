package timelines

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/host/run"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

const (
	fetchTimeout = 30 * time.Second
	// abortInterval is how often a running probe checks whether it is still wanted.
	abortInterval = 100 * time.Millisecond
	// fetchedFile is the file in pg_wal that restore_command writes.
	fetchedFile = "pgproxy_fetched"
	// maxForeign ends the search if a command delivers a file for every name.
	maxForeign = 100
)

// probe returns the archive's history files above the cluster's timeline. known is the number of files that the last
// probe has found. The command is killed when wanted returns false, because it would keep a DRBD disk mounted.
func (k *Keeper) probe(ctx context.Context, state *cluster.State, known int, wanted func() bool) (histories, error) {
	command, err := k.deps.Command(ctx)
	if command == "" || err != nil {
		return nil, err
	}
	var watcher sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		defer cancel()
		for ctx.Err() == nil && wanted() {
			time.Sleep(abortInterval)
		}
	})
	defer os.Remove(k.path(fetchedFile)) // The next fetch reports a file that cannot be removed.
	if err := k.closeGap(ctx, command, state); err != nil {
		return nil, err
	}
	found, err := k.search(ctx, command, state.Timeline)
	if err != nil || len(found) >= known {
		return found, err
	}
	// The command fails in the same way for a file that was removed and for an archive that is unreachable.
	if ok, err := k.fetch(ctx, command, k.archivedFile(state)); !ok {
		return nil, errors.Join(errors.New("restore_command does not deliver the cluster's own WAL"), err)
	}
	return k.search(ctx, command, state.Timeline)
}

// closeGap has a new primary archive the history files of the numbers that it has skipped, if an operator has removed
// them just before. A restore would otherwise end silently on the previous timeline.
func (k *Keeper) closeGap(ctx context.Context, command string, state *cluster.State) error {
	first := firstSkipped(state)
	if first == 0 || state.Primary != k.deps.Backend || k.gapless == state.Timeline {
		return nil
	}
	if ok, err := k.fetch(ctx, command, fileName(state.Timeline)); !ok {
		return err
	}
	for timeline := first; timeline < state.Timeline; timeline++ {
		name := fileName(timeline)
		archived, err := k.fetch(ctx, command, name)
		if err == nil && !archived && disk.Exists(k.path(name)) && !isPlaceholder(k.path(name)) {
			k.deps.Log.Info("archiving the history file of a skipped timeline again, because restores need it", "file", name)
			status := k.path(filepath.Join("archive_status", name))
			err = errors.Join(disk.Remove(status+".done"), disk.Mark(status+".ready"), datadir.Wake(k.deps.Server.DataDir(), "archiver"))
		}
		if err != nil {
			return err
		}
	}
	k.gapless = state.Timeline
	return nil
}

// archivedFile returns the name of a file that the archive should have.
func (k *Keeper) archivedFile(state *cluster.State) string {
	end, segment := k.deps.ArchivedTo(), k.deps.Server.Layout().Segment
	if end == 0 || segment == 0 {
		return fileName(state.Timeline)
	}
	return pgwal.FileName(pgwal.TimelineOf(state.History, state.Timeline, end-1), uint64(end-1)/segment, segment)
}

// search fetches the history files after the given timeline, until one is missing.
func (k *Keeper) search(ctx context.Context, command string, after uint32) (histories, error) {
	found := make(histories)
	for timeline := after + 1; len(found) < maxForeign; timeline++ {
		if ok, err := k.fetch(ctx, command, fileName(timeline)); !ok {
			return found, err
		}
		content, err := inputlimit.ReadFile(k.path(fetchedFile), inputlimit.MaxFile)
		if err != nil || pgwal.ParseHistory(string(content)) == nil {
			return found, err
		}
		found[timeline] = content
	}
	return found, nil
}

// fetch runs restore_command as PostgreSQL would, and reports whether it has delivered the named file as fetchedFile.
func (k *Keeper) fetch(ctx context.Context, command, name string) (bool, error) {
	if err := disk.Remove(k.path(fetchedFile)); err != nil {
		return false, err
	}
	// With this value of %r, the command may remove no file from the archive.
	command = strings.NewReplacer("%%", "%", "%f", name, "%p", "pg_wal/"+fetchedFile, "%r", strings.Repeat("0", 24)).Replace(command)
	err := run.Command{
		Args: []string{"/bin/sh", "-c", command}, Dir: k.deps.Server.DataDir(), Env: k.deps.Server.ArchiveEnvironment(),
		Timeout: fetchTimeout, EndGroup: true,
	}.Run(ctx)
	// Like PostgreSQL, take an exit status up to 125 for a missing file.
	if exit, ok := errors.AsType[*exec.ExitError](err); err != nil && (!ok || !exit.Exited() || exit.ExitCode() > 125) {
		return false, fmt.Errorf("run restore_command: %w", err)
	}
	return err == nil && disk.Exists(k.path(fetchedFile)), nil
}
