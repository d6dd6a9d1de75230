// Package suitelock lets only one process on a machine run test clusters at a time. Members that get no CPU time
// lose their leases, so suites that ran together would make each other fail.
//
// The lock is a POSIX record lock (fcntl(2)) on one file, which all users and clones share. It belongs to the
// process: parallel tests share it, child processes do not inherit it, and the kernel releases it when the process
// dies. A descendant of the holder does not wait, because the holder is waiting for that descendant.
//
// The rigs take the lock when they start a cluster. A caller that starts a timer before that must take the lock
// first, so that the wait does not use up its time.
package suitelock

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Prefix begins each line that the package writes to standard error.
const Prefix = "suite lock: "

// machine is the lock of this machine. Its path ignores TMPDIR, which differs between users and runs.
var machine = lock{path: "/tmp/pgproxy-suite.lock"}

// Acquire waits until this process has the lock, or until ctx ends. The lock is free again when each call has been
// released. Calling release a second time has no effect.
func Acquire(ctx context.Context) (release func(), err error) { return machine.acquire(ctx) }

// T is the part of testing.TB that Hold uses. The demo links this package, and must not link package testing.
type T interface {
	Context() context.Context
	Cleanup(func())
	Fatal(...any)
}

// Hold waits for the lock, and keeps it until the test ends.
func Hold(t T) {
	release, err := Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
}

type lock struct {
	path string
	mu   struct {
		sync.Mutex
		users int
		file  *os.File // open while users > 0; closing any descriptor of the file would release the lock
	}
}

func (l *lock) acquire(ctx context.Context) (release func(), err error) {
	began, announced := time.Now(), ""
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		holder, err := l.try()
		if err != nil {
			return nil, fmt.Errorf("take the suite lock: %w", err)
		}
		if holder == "" {
			if announced != "" {
				fmt.Fprintf(os.Stderr, Prefix+"acquired after %v\n", time.Since(began).Round(time.Second))
			}
			return sync.OnceFunc(l.release), nil
		}
		if holder != announced {
			announced = holder
			fmt.Fprintf(os.Stderr, Prefix+"waiting for %s; the -timeout of go test includes this wait\n", holder)
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("wait for the suite lock of %s: %w", holder, context.Cause(ctx))
		case <-tick.C:
		}
	}
}

// try adds a user of the lock and returns "", or returns a description of the process that must be waited for.
func (l *lock) try() (holder string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.users == 0 {
		f, err := open(l.path)
		if err != nil {
			return "", err
		}
		if holder, err := take(f); holder != "" || err != nil {
			return holder, errors.Join(err, f.Close())
		}
		l.mu.file = f
	}
	l.mu.users++
	return "", nil
}

func (l *lock) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.users--; l.mu.users == 0 {
		_ = l.mu.file.Close() // nothing was written
	}
}

// open opens the lock file, and creates it for all users if necessary. It first tries without O_CREAT, because
// fs.protected_regular refuses that flag for another user's file in /tmp.
func open(path string) (*os.File, error) {
	for {
		f, err := os.OpenFile(path, os.O_RDWR|syscall.O_NOFOLLOW, 0)
		if !errors.Is(err, os.ErrNotExist) {
			return f, err
		}
		f, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o666)
		if err == nil {
			err = errors.Join(f.Chmod(0o666), f.Close()) // OpenFile applied the umask
		}
		if err != nil && !errors.Is(err, os.ErrExist) {
			return nil, err
		}
	}
}

// take locks f. If another process has the lock, take describes that process, unless it is an ancestor of this one.
func take(f *os.File) (holder string, err error) {
	for {
		whole := syscall.Flock_t{Type: syscall.F_WRLCK}
		err := syscall.FcntlFlock(f.Fd(), syscall.F_SETLK, &whole)
		if !errors.Is(err, syscall.EAGAIN) && !errors.Is(err, syscall.EACCES) {
			return "", err
		}
		if err := syscall.FcntlFlock(f.Fd(), syscall.F_GETLK, &whole); err != nil {
			return "", err
		}
		switch pid := int(whole.Pid); {
		case whole.Type == syscall.F_UNLCK: // the holder has just released the lock
		case isAncestor(pid):
			return "", nil
		default:
			return describe(pid), nil
		}
	}
}

func isAncestor(pid int) bool {
	for parent := os.Getppid(); parent > 0; {
		if parent == pid {
			return true
		}
		// After an error, parent becomes 0, which ends the search.
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", parent))
		_, rest, _ := strings.Cut(string(status), "\nPPid:\t")
		number, _, _ := strings.Cut(rest, "\n")
		parent, _ = strconv.Atoi(number)
	}
	return false
}

// describe returns the ID of a process, and its name and working directory if this process may read them.
func describe(pid int) string {
	text := fmt.Sprint("process ", pid)
	if name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)); err == nil {
		text += " (" + strings.TrimSpace(string(name)) + ")"
	}
	if dir, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid)); err == nil {
		text += " in " + dir
	}
	return text
}
