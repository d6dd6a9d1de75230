package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/pgproc"
)

// pollInterval is the delay between two checks of pollUntil.
const pollInterval = 5 * time.Millisecond

// postmaster returns the process ID of the postmaster that runs in the data directory dir, or 0 if there is
// none. It verifies the ID in postmaster.pid, because a killed postmaster leaves the file behind and the ID
// may have been reused. If the file exists but cannot be read, it returns an error.
func postmaster(dir string) (int, error) {
	lock, err := readLockFile(pgproc.PIDFile(dir))
	if lock.PID == 0 || lock.SingleUser {
		return 0, err
	}
	link := fmt.Sprintf("/proc/%d/cwd", lock.PID)
	if cwd, err := os.Readlink(link); err != nil || cwd != dir || !pgproc.SameFile(link, dir) {
		return 0, nil
	}
	return lock.PID, nil
}

// stopping reports whether the postmaster that was found in dir is shutting down. A missing postmaster.pid also
// counts, because the postmaster removes it just before exiting.
func stopping(dir string) bool {
	lock, err := pgproc.ReadLockFile(pgproc.PIDFile(dir))
	return errors.Is(err, fs.ErrNotExist) || lock.Status == "stopping"
}

// killed reports whether the postmaster pid has died and left postmaster.pid behind. A regular shutdown
// removes that file.
func killed(dir string, pid int) bool {
	if pid == 0 || !stateOfProcess(dir, pid).unknown() || !exists(pgproc.PIDFile(dir)) {
		return false
	}
	now, err := postmaster(dir)
	return now == 0 && err == nil
}

// postmasterStartTime is how long a new postmaster may take from entering the data directory to writing
// postmaster.pid. The wait needs a limit, because postgres --single looks like a starting postmaster for as
// long as it runs.
const postmasterStartTime = time.Second

// findServer returns the process ID of the postmaster in dir, or 0 if there is none. orphans is true if
// server processes are running without a postmaster. If a postmaster is just starting, findServer waits for
// its postmaster.pid. After a regular shutdown, it waits for the last process to exit.
func findServer(ctx context.Context, dir string) (pid int, orphans bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, postmasterStartTime)
	defer cancel()
	err = pollUntil(ctx, func() (bool, error) {
		if pid, err = postmaster(dir); pid != 0 || err != nil {
			orphans = false
			return true, err
		}
		left, err := pgproc.In(dir)
		orphans = len(left) > 0
		ending := orphans && !exists(pgproc.PIDFile(dir)) // a killed postmaster leaves the file
		return !ending && !slices.ContainsFunc(left, pgproc.MayBePostmaster), err
	})
	if errors.Is(err, ctx.Err()) {
		// After a timeout, return the last observation.
		err = nil
	}
	return pid, orphans, err
}

// killAll sends SIGKILL to the postmaster and all its children, and waits until they have exited. No other
// signal ends a process that was stopped with SIGSTOP.
func killAll(ctx context.Context, dir string) error {
	pid, err := postmaster(dir)
	if err != nil {
		return err
	}
	if pid != 0 {
		// Kill the postmaster first, so that it forks no more children.
		if err := signal(pid, syscall.SIGKILL); err != nil {
			return err
		}
	}
	return pollUntil(ctx, func() (bool, error) {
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
			if err := signal(pid, syscall.SIGKILL); err != nil {
				return false, err
			}
		}
		// Also wait until the postmaster has lost its working directory, which shows that its sockets are
		// closed. pgproc.In is not enough: it recognizes a process by its executable, which an exiting
		// process releases before its sockets.
		dying, err := postmaster(dir)
		return len(pids) == 0 && dying == 0, err
	})
}

// killBaseBackups kills the pg_basebackup processes that a killed pgproxy left writing into dir.
// pg_basebackup dies with pgproxy, but its child that receives WAL does not exit immediately, and would write
// into the next backup.
func killBaseBackups(dir string) error {
	all, err := pgproc.All()
	if err != nil {
		return err
	}
	for _, pid := range all {
		content, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if err != nil {
			continue // the process has exited
		}
		args := strings.Split(string(content), "\x00")
		if filepath.Base(args[0]) != "pg_basebackup" ||
			// Leave other processes alone, including an operator's own pg_basebackup.
			!slices.Contains(args, dir) || !slices.Contains(args, backupLabel) {
			continue
		}
		if err := signal(pid, syscall.SIGKILL); err != nil {
			return err
		}
	}
	return nil
}

func signal(pid int, sig syscall.Signal) error {
	if err := syscall.Kill(pid, sig); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("send %v to process %d: %w", sig, pid, err)
	}
	return nil
}

// awaitGone waits until all processes of the server in dir have exited.
func awaitGone(ctx context.Context, dir string) error {
	return pollUntil(ctx, func() (bool, error) {
		left, err := pgproc.In(dir)
		return len(left) == 0, err
	})
}

// pollUntil calls done repeatedly until it returns true or an error, or until ctx ends.
func pollUntil(ctx context.Context, done func() (bool, error)) error {
	t := time.NewTicker(pollInterval)
	defer t.Stop()
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
		}
	}
}
