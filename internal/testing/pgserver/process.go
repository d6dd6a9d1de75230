package pgserver

import (
	"errors"
	"fmt"
	"syscall"
)

// Signal sends sig to each process, ignoring those that have already exited.
func Signal(pids []int, sig syscall.Signal) error {
	for _, pid := range pids {
		if err := syscall.Kill(pid, sig); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("send %v to process %d: %w", sig, pid, err)
		}
	}
	return nil
}
