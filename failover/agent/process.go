package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/pgproc"
)

// pollEvery is how often what only polling shows is looked at.
const pollInterval = 5 * time.Millisecond

// postmaster returns the process id of the running postmaster of dir, 0 when there
// is none. The file may be left from one that was killed, and its number be
// another process by now. One that cannot be read says nothing.
func postmaster(dir string) (int, error) {
	content, err := os.ReadFile(filepath.Join(dir, "postmaster.pid"))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("read which server runs: %w", err)
	}
	line, _, _ := strings.Cut(string(content), "\n")
	pid, err := strconv.Atoi(strings.TrimSpace(line))
	if err != nil || pid <= 0 { // negative: postgres --single
		return 0, nil
	}
	link := fmt.Sprintf("/proc/%d/cwd", pid)
	if cwd, err := os.Readlink(link); err != nil || cwd != dir || !pgproc.SameFile(link, dir) {
		return 0, nil
	}
	return pid, nil
}

// stopping reports whether the postmaster that was found in dir has been told to shut down: the eighth line of its
// file is its status (PostgreSQL source, LOCK_FILE_LINE_PM_STATUS), and it removes the file last.
func stopping(dir string) bool {
	content, err := os.ReadFile(filepath.Join(dir, "postmaster.pid"))
	lines := strings.Split(string(content), "\n")
	return errors.Is(err, fs.ErrNotExist) || len(lines) > 7 && strings.TrimSpace(lines[7]) == "stopping"
}

// killed reports whether the postmaster that a look has found is there no more and has left its file,
// which it removes when it shuts down.
func killed(dir string, pid int) bool {
	if pid == 0 || !stateOfProcess(dir, pid).unknown() || !exists(filepath.Join(dir, "postmaster.pid")) {
		return false
	}
	now, err := postmaster(dir)
	return now == 0 && err == nil
}

// beginTime is what a postmaster has to write its file, from when it is in the directory. Nothing
// else is one for that long but somebody's postgres --single.
const postmasterStartTime = time.Second

// serverIn returns the running postmaster of dir, 0 when there is none, and whether others of
// its processes are there without it. One that has just begun is waited for.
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
		return !slices.ContainsFunc(left, pgproc.MayBePostmaster), err
	})
	if errors.Is(err, ctx.Err()) {
		err = nil // out of time: what was seen last counts
	}
	return pid, orphans, err
}

// killAll kills the postmaster and all its children, and waits until they are gone.
// A process that is stopped (SIGSTOP) ends by this and by nothing else.
func killAll(ctx context.Context, dir string) error {
	pid, err := postmaster(dir)
	if err != nil {
		return err
	}
	if pid != 0 {
		if err := signal(pid, syscall.SIGKILL); err != nil { // first, so that it makes no more
			return err
		}
	}
	return pollUntil(ctx, func() (bool, error) {
		pids, err := pgproc.In(dir)
		if err != nil {
			return false, err
		}
		for _, pid := range pids {
			if pid > 1 { // it leads a group, with the commands that it has started; -1 is everybody
				_ = syscall.Kill(-pid, syscall.SIGKILL) // or it does not
			}
			if err := signal(pid, syscall.SIGKILL); err != nil {
				return false, err
			}
		}
		// A process that ends loses its program, by which In knows it, before its sockets, and its directory after them.
		dying, err := postmaster(dir)
		return len(pids) == 0 && dying == 0, err
	})
}

// killCopies kills the copying into dir of a pgproxy that was killed itself: a
// pg_basebackup dies with it, its child that receives the log not at once, and would
// go on writing into what the next one makes.
func killBaseBackups(dir string) error {
	all, err := pgproc.All()
	if err != nil {
		return err
	}
	for _, pid := range all {
		content, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if err != nil {
			continue // gone since
		}
		args := strings.Split(string(content), "\x00")
		if filepath.Base(args[0]) != "pg_basebackup" ||
			!slices.Contains(args, dir) || !slices.Contains(args, backupLabel) { // an operator's own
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

// awaitGone waits until no process of the server is left.
func awaitGone(ctx context.Context, dir string) error {
	return pollUntil(ctx, func() (bool, error) {
		left, err := pgproc.In(dir)
		return len(left) == 0, err
	})
}

// pollUntil calls done again and again until it says so, fails, or ctx ends.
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
