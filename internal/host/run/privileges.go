package run

import (
	"fmt"
	"runtime"

	"golang.org/x/sys/unix"
)

// Privileges is the set of pgproxy's privileges that a child process inherits. docs/security.md lists them for each
// kind of command.
type Privileges uint8

// NoPrivileges is the empty set.
const NoPrivileges Privileges = 0

const (
	// Capabilities are the ambient capabilities (capabilities(7)), with which pgproxy manages virtual IPs.
	Capabilities Privileges = 1 << iota
	// Priority is the raised priority, with which pgproxy stays responsive next to a busy server.
	Priority
)

// With calls start on a dedicated thread, so that a process that start creates inherits only the privileges in keep.
// The thread ends when start returns, and the kernel then sends that process its Pdeathsig (prctl(2)).
func With(keep Privileges, start func() error) error {
	ended := make(chan error, 1)
	go func() {
		// Both privileges belong to the thread. It is never unlocked, so it exits with the goroutine and is
		// not reused.
		runtime.LockOSThread()
		err := restrictThread(keep)
		if err == nil {
			err = start()
		}
		ended <- err
	}()
	return <-ended
}

func restrictThread(keep Privileges) error {
	if keep&Capabilities == 0 {
		if err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0); err != nil {
			return fmt.Errorf("clear ambient capabilities: %w", err)
		}
	}
	// Getpriority returns 20 minus the nice value, so a result above 20 means a negative nice value.
	if raised, err := unix.Getpriority(unix.PRIO_PROCESS, 0); keep&Priority == 0 && err == nil && raised > 20 {
		if err := unix.Setpriority(unix.PRIO_PROCESS, 0, 0); err != nil {
			return fmt.Errorf("lower priority: %w", err)
		}
	}
	return nil
}
