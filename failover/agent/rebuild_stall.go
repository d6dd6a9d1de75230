package agent

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"path/filepath"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// commandStallTimeout is how long agent.rebuild_command may make no progress before that is a problem.
	commandStallTimeout = 2 * time.Minute
	// stallSamples is the number of measurements in that time.
	stallSamples = 24
	// minTransfer is how many bytes count as progress between two measurements. Keepalives and retries take fewer.
	minTransfer = 256 << 10
)

// watch sets r.stalled while the command with the given process group makes no progress, until ctx ends. Neither of its
// two measures suffices alone: a delta restore can read for hours without writing, and a tool on another host writes
// to dir through processes outside the group.
func (r *restorer) watch(ctx context.Context, group int, dir string) {
	defer r.stalled.Store(false)
	var transferred uint64
	var changed time.Time
	for idle := 0; sleep.For(ctx, r.stallTimeout()/stallSamples); r.stalled.Store(idle >= stallSamples) {
		before := transferred
		if transferred = transferredBy(group); transferred >= before+minTransfer {
			idle = 0
		} else if at := lastChangeIn(dir); !at.Equal(changed) {
			idle, changed = 0, at
		} else {
			idle++
		}
	}
}

func (r *restorer) stallTimeout() time.Duration { return cmp.Or(r.a.stallTimeout, commandStallTimeout) }

// report adds the problem of a stalled command to l.
func (r *restorer) report(l *cluster.Local) {
	if r.stalled.Load() {
		detail := fmt.Sprintf("agent.rebuild_command has transferred no data for %v; check the backup repository, or run pgproxy recover %s --from-primary", r.stallTimeout(), l.Backend)
		if b := r.a.deps.State().Backend(l.Backend); b != nil && b.Recovery != nil && b.Recovery.InPlace {
			detail += " --in-place"
		}
		l.Problems = append([]cluster.LocalProblem{{Kind: cluster.ProblemRecoveryWaits.String(), Detail: detail}}, l.Problems...)
	}
}

// transferredBy returns the bytes that the processes of a group and their finished children have read and written
// (proc_pid_io(5)). A process whose counters cannot be read adds nothing.
func transferredBy(group int) (bytes uint64) {
	pids, _ := pgproc.All()
	for _, pid := range pids {
		if own, _ := syscall.Getpgid(pid); own == group {
			counters := pgproc.IO(pid)
			bytes += counters.RChar + counters.WChar
		}
	}
	return bytes
}

// lastChangeIn returns the latest change time of the files in dir. Backup tools set the modification time back.
func lastChangeIn(dir string) (last time.Time) {
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		var info syscall.Stat_t
		if syscall.Lstat(path, &info) == nil && time.Unix(info.Ctim.Unix()).After(last) {
			last = time.Unix(info.Ctim.Unix())
		}
		return nil
	})
	return last
}
