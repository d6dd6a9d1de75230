package netlab

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// killTimeout is how long killProcesses waits for processes to exit after SIGKILL.
const killTimeout = 20 * time.Second

// processesIn returns the IDs of the processes in the network namespace at path. It excludes this process,
// and zombies, which have no namespace.
func processesIn(path string) ([]int, error) {
	var ns unix.Stat_t
	if err := unix.Stat(path, &ns); err != nil {
		return nil, fmt.Errorf("look at network namespace: %w", err)
	}
	all, err := pgproc.All()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(all, func(pid int) bool {
		var st unix.Stat_t
		err := unix.Stat(fmt.Sprintf("/proc/%d/ns/net", pid), &st)
		// Stat fails if the process is inaccessible or has exited
		return pid == os.Getpid() || err != nil || st.Ino != ns.Ino || st.Dev != ns.Dev
	}), nil
}

// killProcesses kills all processes in the namespace at path. It repeats until none is left, because a
// process may fork between the listing and the signal.
func killProcesses(path string) error {
	deadline := time.Now().Add(killTimeout)
	for {
		pids, err := processesIn(path)
		if errors.Is(err, unix.ENOENT) {
			return nil // another process has removed the namespace
		}
		if err != nil || len(pids) == 0 {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("kill processes %v: still there after %s", pids, killTimeout)
		}
		for _, pid := range pids {
			fd, err := unix.PidfdOpen(pid, 0)
			if err != nil {
				continue // the process has exited
			}
			_ = unix.PidfdSendSignal(fd, syscall.SIGKILL, nil, 0)
			_, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 1000)
			unix.Close(fd)
		}
	}
}
