package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

// Postmaster returns the process ID of the postmaster that runs in the data directory dir, or 0 if there is
// none. It verifies the ID in postmaster.pid, because a killed postmaster leaves the file behind and the ID
// may have been reused. If the file exists but cannot be read, it returns an error.
func Postmaster(dir string) (int, error) {
	lock, err := ReadLockFile(pgproc.PIDFile(dir))
	if lock.PID == 0 || lock.SingleUser {
		return 0, err
	}
	link := fmt.Sprintf("/proc/%d/cwd", lock.PID)
	if cwd, err := os.Readlink(link); err != nil || cwd != dir || !pgproc.SameFile(link, dir) {
		return 0, nil
	}
	return lock.PID, nil
}

// Stopping reports whether the postmaster that was found in dir is shutting down. A missing postmaster.pid also
// counts, because the postmaster removes it just before exiting.
func Stopping(dir string) bool {
	lock, err := pgproc.ReadLockFile(pgproc.PIDFile(dir))
	return errors.Is(err, fs.ErrNotExist) || lock.Status == "stopping"
}

// Killed reports whether the postmaster pid has died and left postmaster.pid behind. A regular shutdown
// removes that file.
func Killed(dir string, pid int) bool {
	if pid == 0 || !StateOfProcess(dir, pid).Unknown() || !disk.Exists(pgproc.PIDFile(dir)) {
		return false
	}
	now, err := Postmaster(dir)
	return now == 0 && err == nil
}

// postmasterStartTime is how long a new postmaster may take from entering the data directory to writing
// postmaster.pid. The wait needs a limit, because postgres --single looks like a starting postmaster for as
// long as it runs.
const postmasterStartTime = time.Second

// FindServer returns the process ID of the postmaster in dir, or 0 if there is none. orphans is true if
// server processes are running without a postmaster. If a postmaster is just starting, FindServer waits for
// its postmaster.pid. After a regular shutdown, it waits for the last process to exit.
func FindServer(ctx context.Context, dir string) (pid int, orphans bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, postmasterStartTime)
	defer cancel()
	err = sleep.Until(ctx, func() (bool, error) {
		if pid, err = Postmaster(dir); pid != 0 || err != nil {
			orphans = false
			return true, err
		}
		left, err := pgproc.In(dir)
		orphans = len(left) > 0
		ending := orphans && !disk.Exists(pgproc.PIDFile(dir)) // a killed postmaster leaves the file
		return !ending && !slices.ContainsFunc(left, pgproc.MayBePostmaster), err
	})
	if errors.Is(err, ctx.Err()) {
		// After a timeout, return the last observation.
		err = nil
	}
	return pid, orphans, err
}

// KillAll sends SIGKILL to the postmaster and all its children, and waits until they have exited. No other
// signal ends a process that was stopped with SIGSTOP.
func KillAll(ctx context.Context, dir string) error {
	pid, err := Postmaster(dir)
	if err != nil {
		return err
	}
	if pid != 0 {
		// Kill the postmaster first, so that it forks no more children.
		if err := Signal(pid, syscall.SIGKILL); err != nil {
			return err
		}
	}
	return sleep.Until(ctx, func() (bool, error) {
		pids, err := pgproc.In(dir)
		if err != nil {
			return false, err
		}
		for _, pid := range pids {
			// Kill the process group too, which contains the commands that the process has started. Exclude
			// PID 1, because kill(-1) signals every process.
			if pid > 1 {
				_ = syscall.Kill(-pid, syscall.SIGKILL) // fails if the process is not a group leader
			}
			if err := Signal(pid, syscall.SIGKILL); err != nil {
				return false, err
			}
		}
		// Also wait until the postmaster has lost its working directory, which shows that its sockets are
		// closed. pgproc.In is not enough: it recognizes a process by its executable, which an exiting
		// process releases before its sockets.
		dying, err := Postmaster(dir)
		return len(pids) == 0 && dying == 0, err
	})
}

// Signal sends sig to a process. It is no error if the process has exited.
func Signal(pid int, sig syscall.Signal) error {
	if err := syscall.Kill(pid, sig); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("send %v to process %d: %w", sig, pid, err)
	}
	return nil
}

// AwaitGone waits until all processes of the server in dir have exited.
func AwaitGone(ctx context.Context, dir string) error {
	return sleep.Until(ctx, func() (bool, error) {
		left, err := pgproc.In(dir)
		return len(left) == 0, err
	})
}

// Wake sends SIGUSR1 to the processes of the server in dir whose title contains word. That only ends their sleep.
func Wake(dir, word string) error {
	return pgproc.Each(dir, word, func(pid int, _ string) error { return Signal(pid, syscall.SIGUSR1) })
}

// ProcessesIn lists the server's processes with their command lines, for an error message.
func ProcessesIn(dir string) string {
	pids, err := pgproc.In(dir)
	if err != nil {
		return err.Error()
	}
	all := make([]string, 0, len(pids))
	for _, pid := range pids {
		if title := pgproc.Title(pid); title != "" { // Otherwise the process has exited.
			all = append(all, fmt.Sprintf("%d (%s)", pid, title))
		}
	}
	return strings.Join(all, ", ")
}

// ReadLockFile is like pgproc.ReadLockFile, but a missing file counts as empty.
func ReadLockFile(path string) (pgproc.LockFile, error) {
	lock, err := pgproc.ReadLockFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return lock, err
}
