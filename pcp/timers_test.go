package pcp

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// TestWaitsFitTheClient checks that a command that has waited for one slow election responds before its client gives up.
func TestWaitsFitTheClient(t *testing.T) {
	slowest := timing.New(timing.Settings{Heartbeat: 10 * time.Second})
	election := slowest.ElectionWait() + 2*slowest.CatchUpWait()
	if got := election + max(MaxMoveDrain, sharedStepTimeout, commandTimeout) + time.Second; got >= responseTimeout {
		t.Errorf("a command can wait for %v, want less than %v", got, responseTimeout)
	}
}
