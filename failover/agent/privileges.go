package agent

import (
	"fmt"
	"runtime"

	"golang.org/x/sys/unix"
)

// withoutPrivileges calls run on a dedicated thread, so that the process that run starts inherits neither
// pgproxy's ambient capabilities (capabilities(7)) nor its raised priority. pgproxy has the capabilities to
// manage virtual IPs, and the server must not change network settings. It has the priority to stay responsive
// next to a busy server.
func withoutPrivileges(run func() error) error {
	ended := make(chan error, 1)
	go func() {
		// Ambient capabilities belong to the thread, and run forks from this thread. The thread is never
		// unlocked, so it exits with the goroutine and is not reused.
		runtime.LockOSThread()
		if err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0); err != nil {
			ended <- fmt.Errorf("clear ambient capabilities: %w", err)
			return
		}
		// Reset a raised priority. Getpriority returns 20 minus the nice value, so a result above 20 means a
		// negative nice value.
		if raised, err := unix.Getpriority(unix.PRIO_PROCESS, 0); err == nil && raised > 20 {
			if err := unix.Setpriority(unix.PRIO_PROCESS, 0, 0); err != nil {
				ended <- fmt.Errorf("lower priority: %w", err)
				return
			}
		}
		ended <- run()
	}()
	return <-ended
}
