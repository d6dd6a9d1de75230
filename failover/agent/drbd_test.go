package agent

import (
	"strings"
	"testing"
)

// TestNoStandbyOnASharedDisk checks that a server on a DRBD disk is never started as a standby. The other
// host would then also start it as a standby.
func TestNoStandbyOnASharedDisk(t *testing.T) {
	a := idleAgent(t)
	a.deps.Disk = func() bool { return true }
	if err := a.startStandby(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "cannot be started as a standby") {
		t.Errorf("got %v", err)
	}
}
