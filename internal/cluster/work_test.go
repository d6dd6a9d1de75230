package cluster

import (
	"testing"
	"time"
)

func TestWorkStalled(t *testing.T) {
	for w, want := range map[Work]bool{
		{Kind: WorkShutdown, Idle: time.Second}: false,
		{Kind: WorkShutdown, Idle: time.Minute}: true,
		{Kind: WorkRewind, Idle: time.Minute}:   false,
		{Kind: WorkCopy, Idle: time.Minute}:     false,
		{Kind: WorkCopy, Idle: time.Hour}:       true,
		{Idle: time.Hour}:                       false,
	} {
		if got := w.Stalled(); got != want {
			t.Errorf("%+v: Stalled() = %t, want %t", w, got, want)
		}
	}
}

func TestReplayJustSlowed(t *testing.T) {
	checkScenes(t, func(s *scene) { s.local("h2").ReplayTime = LongReplay }, func(s *scene) bool { return s.local("h2").ReplayJustSlowed() }, []sceneRow[bool]{
		{"the estimate has just become long", nil, true},
		{"it has been long for a minute", func(s *scene) { s.local("h2").SlowReplayFor = time.Minute }, false},
		{"it is short", func(s *scene) { s.local("h2").ReplayTime = time.Second }, false},
	})
}

func TestDescribeWork(t *testing.T) {
	for _, c := range []struct {
		kind   WorkKind
		replay time.Duration
		want   string
	}{
		{"", 0, ""},
		{WorkRewind, 0, ""},
		{WorkCopy, 0, ""},
		{WorkReplay, time.Minute, "replay, about 1m0s left"},
		{WorkPromotion, time.Minute, "promotion, about 1m0s left"},
		{WorkPromotion, 0, "promotion, 2.0 MB so far"},
		{WorkShutdown, time.Minute, "shutdown, 2.0 MB so far"},
	} {
		l := &Local{Work: Work{Kind: c.kind, Bytes: 2 << 20}, ReplayTime: c.replay}
		if got := l.DescribeWork(); got != c.want {
			t.Errorf("%q with %v to replay: DescribeWork() = %q, want %q", c.kind, c.replay, got, c.want)
		}
	}
}

// TestAdvancing begins while h2 replays WAL from its own files.
func TestAdvancing(t *testing.T) {
	move := func(s *scene, to string) { s.local("h2").Work, s.local(to).Work = Work{}, s.local("h2").Work }
	checkScenes(t, func(s *scene) { s.local("h2").Work.Kind = WorkReplay }, func(s *scene) bool { return s.reports().Advancing(&s.State, s.now) }, []sceneRow[bool]{
		{"the replay advances", nil, true},
		{"it has stalled", func(s *scene) { s.local("h2").Work.Idle = time.Minute }, false},
		{"the standby streams", func(s *scene) { s.local("h2").Streamed = 1 }, false},
		{"a standby that streamed shuts down", func(s *scene) { s.local("h2").Streamed, s.local("h2").Work.Kind = 1, WorkShutdown }, true},
		{"the work is a copy", func(s *scene) { s.local("h2").Work.Kind = WorkCopy }, false},
		{"the standby is detached", func(s *scene) { s.Backend("h2").Status = StatusDetached }, false},
		{"its report is stale", func(s *scene) { s.makeStale("h2") }, false},
		{"its member has no agent", func(s *scene) { s.members["h2"].Local = nil }, false},
		{"it is the target of a switchover", (*scene).beginSwitchover, true},
		{"the old primary of a switchover has the work", func(s *scene) { s.beginSwitchover(); move(s, "h1") }, true},
		{"a bystander of a switchover has it", func(s *scene) { s.beginSwitchover(); move(s, "h3") }, false},
	})
}
