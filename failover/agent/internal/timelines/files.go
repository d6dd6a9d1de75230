package timelines

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwal"
)

// placeholder is a history file that occupies its number. It names no parent, so no server follows it
// (rescanLatestTimeLine in xlogrecovery.c). It has no archive status, so it is not archived.
const placeholder = "# pgproxy has reserved this number for a foreign timeline.\n"

func fileName(timeline uint32) string { return fmt.Sprintf("%08X.history", timeline) }

func (k *Keeper) path(name string) string { return filepath.Join(k.deps.Server.WALDir(), name) }

func isPlaceholder(path string) bool {
	content, _ := os.ReadFile(path)
	return string(content) == placeholder
}

// Reserve prepares the promotion of a standby that is on the timeline own. It writes the missing history files, so that
// the server takes a higher number than the cluster's timeline and the known foreign ones. It does not use the archive.
func (k *Keeper) Reserve(own uint32) error {
	state := k.deps.State()
	last, known := state.Timeline, k.known(state)
	for known[last+1] != nil {
		last++
	}
	// Write the lowest number last, so that the server sees all files at once.
	for timeline := last; timeline > min(own, state.Timeline-1) && timeline > 1; timeline-- {
		path, content := k.path(fileName(timeline)), []byte(placeholder)
		if disk.Exists(path) || timeline <= state.Timeline && len(state.History) == 0 {
			continue
		}
		if state.Ancestor(timeline, 0) {
			content = historyFile(state.History, timeline)
		}
		if err := disk.WriteData(path, content); err != nil {
			return err
		}
	}
	return nil
}

// historyFile returns the history file of a timeline, given its history or that of a descendant.
func historyFile(history []cluster.Fork, timeline uint32) (content []byte) {
	for _, f := range history {
		if f.Timeline < timeline {
			content = fmt.Appendf(content, "%d\t%s\tknown to the cluster\n", f.Timeline, f.End)
		}
	}
	return content
}

// Complete replaces the placeholders of a server that has been promoted to the timeline own with the archive's files.
func (k *Keeper) Complete(own uint32) (err error) {
	for timeline, content := range k.known(k.deps.State()) {
		if path := k.path(fileName(timeline)); timeline < own && isPlaceholder(path) {
			err = errors.Join(err, disk.WriteData(path, content))
		}
	}
	return err
}

// Discard removes the history files of foreign timelines from a standby, and the placeholders of a promotion that has
// not happened. It keeps the file of a timeline that forks at or after replayed, because a running server may have
// chosen that timeline already, and would need the file for a promotion.
func (k *Keeper) Discard(replayed cluster.LSN) (err error) {
	state := k.deps.State()
	for timeline, content := range k.known(state) {
		path := k.path(fileName(timeline))
		passed := !slices.ContainsFunc(pgwal.ParseHistory(string(content)), func(f cluster.Fork) bool {
			return f.Timeline <= state.Timeline && f.End >= replayed
		})
		foreign := timeline > state.Timeline || k.LacksSkip(state) && timeline >= firstSkipped(state)
		if foreign && passed && disk.Exists(path) || isPlaceholder(path) {
			err = errors.Join(err, disk.Remove(path))
		}
	}
	return err
}

// LacksSkip reports whether the cluster's last promotion has skipped a number, and the server does not have the new
// history file. Until that file is archived, the newest timeline in the archive is a foreign one.
func (k *Keeper) LacksSkip(state *cluster.State) bool {
	return firstSkipped(state) != 0 && !disk.Exists(k.path(fileName(state.Timeline)))
}

// firstSkipped returns the lowest number that the cluster's last promotion has skipped, or 0 if there is none.
func firstSkipped(state *cluster.State) uint32 {
	if n := len(state.History); n > 0 && state.History[n-1].Timeline+1 < state.Timeline {
		return state.History[n-1].Timeline + 1
	}
	return 0
}
