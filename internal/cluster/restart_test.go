package cluster

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

func TestStateOfARestart(t *testing.T) {
	checkScenes(t, func(s *scene) { s.apply(Command{Kind: KindRestart}) }, func(s *scene) string {
		return trueOnes(map[string]bool{
			"resumable": s.Restart.Resumable(s.now), "standby": s.RestartingStandby(), "h2": s.Restarting("h2"), "h3": s.Restarting("h3"), "nameless": s.Restarting(""),
		})
	}, []sceneRow[string]{
		{"a run has begun", nil, "resumable"},
		{"it restarts h2", func(s *scene) { s.apply(Command{Kind: KindRestartStandby, Backend: "h2"}) }, "h2 resumable standby"},
		{"it has ended", func(s *scene) { s.apply(Command{Kind: KindRestart, Off: true}) }, ""},
		{"it began a day ago", func(s *scene) { s.now = s.now.Add(24 * time.Hour) }, ""},
		{"it follows a minor update", func(s *scene) { s.Restart.Updated = "h2" }, ""},
	})
}

func TestInPlace(t *testing.T) {
	for o, want := range map[Operation]bool{
		{Kind: Switchover, Old: "h1", Target: "h1"}: true,
		{Kind: Switchover, Old: "h1", Target: "h2"}: false,
		{Kind: Failover, Old: "h1", Target: "h1"}:   false,
	} {
		if got := o.InPlace(); got != want {
			t.Errorf("%s from %s to %s: InPlace() = %t, want %t", o.Kind, o.Old, o.Target, got, want)
		}
	}
}

func TestRestartOfThePrimary(t *testing.T) {
	checkSceneRefusals(t, func(s *scene) {
		s.apply(Command{Kind: KindRestart})
		s.command = Command{Kind: KindBegin, Operation: Switchover, Backend: "h1", Target: "h1"}
	}, []sceneRow[string]{
		{"in an operator's run", nil, ""},
		{"on a DRBD disk", func(s *scene) { s.shareDisk("h1", "h2") }, "h1 is the primary"},
		{"on a DRBD disk after a minor update", func(s *scene) { s.shareDisk("h1", "h2"); s.command.Cause = &cause.Cause{Code: cause.Updated} }, ""},
		{"after a minor update while a standby restarts", func(s *scene) {
			s.apply(Command{Kind: KindRestartStandby, Backend: "h2"})
			s.command.Cause = &cause.Cause{Code: cause.Updated}
		}, "h2 is being restarted"},
	})
}

func TestEndOfARestart(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.apply(Command{Kind: KindRestart})
		s.command = Command{Kind: KindRestart, Off: true, Forced: true}
	}, (*scene).newEventKinds, []sceneRow[[]EventKind]{
		{"it is canceled", nil, []EventKind{EventRestartCanceled}},
		{"it is complete", func(s *scene) { s.command.Forced = false }, []EventKind{EventRestartEnded}},
		{"it is canceled at the level of 1.3.0", func(s *scene) { s.Format = Release130 }, []EventKind{EventRestartEnded}},
		{"there is none to cancel", func(s *scene) { s.Restart = nil }, nil},
	})
}

func TestRestartOfAStandby(t *testing.T) {
	const unfit = "must be a standby with an agent"
	checkSceneRefusals(t, func(s *scene) {
		s.apply(Command{Kind: KindRestart})
		s.command = Command{Kind: KindRestartStandby, Backend: "h2"}
	}, []sceneRow[string]{
		{"it is up", nil, ""},
		{"it is waiting", func(s *scene) { s.Backend("h2").Status = StatusWaiting }, ""},
		{"it is down", func(s *scene) { s.Backend("h2").Status = StatusDown }, ""},
		{"it is down and needs a rebuild", func(s *scene) { s.Backend("h2").Status, s.Backend("h2").Rebuild = StatusDown, true }, unfit},
		{"it is detached", func(s *scene) { s.Backend("h2").Status = StatusDetached }, unfit},
		{"it has no agent", func(s *scene) { s.Backend("h2").Agent = "" }, unfit},
		{"it is the primary", func(s *scene) { s.command.Backend = "h1" }, unfit},
		{"it is unknown", func(s *scene) { s.command.Backend = "h9" }, unfit},
		{"the primary is down", func(s *scene) { s.Backend("h1").Status = StatusDown }, unfit},
		{"its result arrives", func(s *scene) { s.apply(s.command); s.command.Off = true }, ""},
		{"a result arrives without a request", func(s *scene) { s.command.Off = true }, "not being restarted"},
		{"a new run begins before the result", func(s *scene) { s.apply(s.command); s.command = Command{Kind: KindRestart} }, "h2 is being restarted"},
	})
}
