package plan

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestCrashingServerAwaitsMove(t *testing.T) {
	crashedTwice := func(v *View) {
		recordedAsPrimary(v)
		ownsSharedDisk(v)
		stoppedAsPrimary(v)
		v.Server.Clean, v.CrashedAgain = false, true
	}
	checkVariants(t, func(v View) bool { return Report(v).CrashedAgain }, crashedTwice, []variant{
		{"the other host can take over", nil, true},
		{"it was the first crash", func(v *View) { v.CrashedAgain = false }, false},
		{"the other host is detached", func(v *View) { v.State.Backend("h1").Status = cluster.StatusDetached }, false},
		{"the other host has taken over", func(v *View) { v.State.Primary, v.State.Disk.Holder, v.Disk.Usable = "h1", "h1", false }, false},
		{"no move has begun within restart_wait", func(v *View) { timePasses(v, v.RestartWait) }, false},
	})
}
