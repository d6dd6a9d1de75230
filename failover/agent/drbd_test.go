package agent

import (
	"strings"
	"testing"
)

// A server whose disk another host has, too, never becomes a standby: that host would start it as one.
func TestNoStandbyOnASharedDisk(t *testing.T) {
	a := idleAgent(t)
	a.deps.Disk = func() bool { return true }
	if err := a.startStandby(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "another host has its disk") {
		t.Errorf("got %v", err)
	}
}
