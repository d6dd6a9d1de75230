package netlab

import (
	"errors"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
)

// TestProcessesNotRead checks that a failure to list a host's processes is reported, and not mistaken for an
// empty host.
func TestProcessesNotRead(t *testing.T) {
	var pids []int
	err := exhaustiontest.WithoutDescriptors(t, func() (err error) {
		pids, err = processesIn("/proc/self/ns/net")
		return err
	})
	if !errors.Is(err, syscall.EMFILE) {
		t.Errorf("without a file descriptor: %v, %v", pids, err)
	}
}
