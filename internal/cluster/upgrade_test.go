package cluster

import (
	"reflect"
	"testing"
	"time"
)

// upgradeTest applies commands to a cluster whose primary h1 has the system identifier 7 and timeline 3.
type upgradeTest struct {
	*testing.T
	State
}

func newUpgradeTest(t *testing.T, shared map[string]string) *upgradeTest {
	u := &upgradeTest{t, State{Epoch: 1, Format: Release120, Primary: "h1", SystemID: 7, Timeline: 3, History: []Fork{{1, 10}, {2, 20}}, Shared: &Shared{Revision: 4, Values: shared}}}
	for _, name := range []string{"h1", "h2", "h3"} {
		u.Backends = append(u.Backends, Backend{Name: name, Agent: name, Status: StatusUp, Role: RoleStandby})
	}
	u.Backends[0].Role = RolePrimary
	return u
}

func (u *upgradeTest) try(c Command) (err error) {
	c.Expect = u.Epoch
	u.State, err = Apply(u.State, c)
	return err
}

// apply also checks that each state survives a snapshot.
func (u *upgradeTest) apply(all ...Command) {
	u.Helper()
	for _, c := range all {
		if err := u.try(c); err != nil {
			u.Fatal(err)
		}
		data, _ := EncodeState(u.State) // DecodeState fails without data.
		if read, err := DecodeState(data); err != nil || !reflect.DeepEqual(read.Upgrade, u.Upgrade) || !reflect.DeepEqual(read.Shared, u.Shared) {
			u.Fatalf("after %s, a snapshot has %+v and %+v (%v), want %+v and %+v", c, read.Upgrade, read.Shared, err, u.Upgrade, u.Shared)
		}
	}
}

func beginUpgrade(shared *Shared) Command {
	return Command{Kind: KindBegin, Operation: MajorUpgrade, Backend: "h1", Target: "h2", Upgrade: &Upgrade{Version: 18, MaxPause: time.Minute, Shared: shared}}
}

// convert brings an upgrade to PhaseConvert.
func (u *upgradeTest) convert(settings map[string]string) {
	u.Helper()
	u.apply(beginUpgrade(u.Shared.WithSettings(settings)))
	for _, phase := range []Phase{PhaseDrain, PhaseBarrier, PhaseStop, PhaseConvert} {
		u.apply(Command{Kind: KindAdvance, Phase: phase})
	}
}

func (u *upgradeTest) wantShared(when string, revision uint64, values map[string]string) {
	u.Helper()
	if u.Shared.Revision != revision || !reflect.DeepEqual(u.Shared.Values, values) {
		u.Errorf("%s, the shared configuration is %+v, want revision %d with %v", when, u.Shared, revision, values)
	}
}

var upgraded = Command{Kind: KindUpgraded, SystemID: 8, Timeline: 1}

func TestUpgradeChangesSharedSettingsAtCommit(t *testing.T) {
	old := map[string]string{"pool.size": "5", "postgresql.archive_command": "old", "postgresql.removed": "0"}
	next, change := map[string]string{"archive_command": "new"}, Command{Kind: KindShare, Shared: &Shared{Revision: 5}}

	u := newUpgradeTest(t, old)
	u.convert(next)
	if err := u.try(change); err == nil {
		t.Error("config set succeeds during the upgrade, want an error")
	}
	u.wantShared("before the commit", 4, old)
	u.apply(upgraded)
	u.wantShared("after the commit", 5, map[string]string{"pool.size": "5", "postgresql.archive_command": "new"})

	u = newUpgradeTest(t, old)
	u.convert(next)
	u.apply(Command{Kind: KindAdvance, Phase: PhaseRestart, Reason: "it has failed"})
	u.wantShared("after a rollback", 4, old)
	u.apply(change)

	u = newUpgradeTest(t, old)
	begin := beginUpgrade(u.Shared.WithSettings(next))
	if u.apply(change); u.try(begin) == nil {
		t.Error("an upgrade begins with settings from an earlier revision, want an error")
	}
	if begin.Known(&State{Format: Release110}) {
		t.Error("level 9 accepts an upgrade with shared settings, want it refused")
	}
}

func TestRollbackEmptiesUnloggedTables(t *testing.T) {
	for _, c := range []struct {
		end      Command
		primary  string
		timeline uint32
		want     bool
	}{
		{upgraded, "h1", 1, false},
		{Command{Kind: KindAdvance, Phase: PhaseRestart, Reason: "failed"}, "h1", 3, false},
		{Command{Kind: KindAdvance, Phase: PhaseRestart, Reason: "failed", Upgrade: &Upgrade{Crashed: true}}, "h1", 3, true},
		{Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2", Reason: "failed"}, "h2", 4, true},
	} {
		u := newUpgradeTest(t, nil)
		u.convert(nil)
		u.apply(c.end)
		u.apply(Command{Kind: KindAdoptPrimary, Backend: c.primary, Timeline: c.timeline, SystemID: u.SystemID})
		if got := u.LastChange().EmptiedUnlogged(); got != c.want {
			t.Errorf("after %s, EmptiedUnlogged() = %t, want %t", c.end, got, c.want)
		}
	}
}

func TestDowngrade(t *testing.T) {
	back, lost := Command{Kind: KindDowngrade, Backend: "h2", Due: []string{"h2"}}, Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown}
	commit := func() *upgradeTest {
		u := newUpgradeTest(t, map[string]string{"pool.size": "5", "postgresql.archive_command": "old"})
		u.convert(map[string]string{"archive_command": "new"})
		u.apply(upgraded, Command{Kind: KindAdoptPrimary, Backend: "h1", SystemID: 8, Timeline: 1}, Command{Kind: KindRecover, Backend: "h2"})
		return u
	}
	u := commit()
	if u.try(back) == nil {
		t.Error("the downgrade succeeds while the primary is up, want an error")
	}
	if u.apply(Command{Kind: KindRecovered, Backend: "h2"}, lost); u.try(back) == nil {
		t.Error("the downgrade succeeds after a standby was rebuilt, want an error")
	}

	u = commit()
	u.apply(Command{Kind: KindShare, Shared: &Shared{Revision: 6, Values: map[string]string{"pool.size": "9", "postgresql.io_method": "sync"}}}, lost, back)
	u.wantShared("after the downgrade", 7, map[string]string{"pool.size": "9", "postgresql.archive_command": "old"})
	if h1, h2, h3 := u.Backends[0], u.Backends[1], u.Backends[2]; u.SystemID != 7 || u.Timeline != 3 || len(u.History) != 2 ||
		h1.Status != StatusQuarantined || !h1.Rebuild || h2.Rebuild || !h3.Rebuild {
		t.Errorf("got system %d, timeline %d, %v and %+v, want 7, 3, the old history, h1 in quarantine and only h2 usable", u.SystemID, u.Timeline, u.History, u.Backends)
	}
	u.apply(Command{Kind: KindAdvance, Phase: PhaseDetach}, Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"},
		Command{Kind: KindAdoptPrimary, Backend: "h2", SystemID: 7, Timeline: 4})
	if c := u.LastChange(); c.Lost != nil || c.UnknownCause == nil || !c.EmptiedUnlogged() {
		t.Errorf("the history has %+v, want a rollback with an unknown loss and its cause", c)
	}
}

func TestLinkedStandby(t *testing.T) {
	accept, lost := Command{Kind: KindAcceptLoss, Backend: "h2", Override: true}, Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown}
	commit := func(before ...Command) *upgradeTest {
		u, begin := newUpgradeTest(t, nil), beginUpgrade(nil)
		begin.Upgrade.Link = "h2"
		u.apply(begin)
		for _, phase := range []Phase{PhaseDrain, PhaseBarrier, PhaseStop, PhaseConvert} {
			u.apply(Command{Kind: KindAdvance, Phase: phase})
		}
		if u.apply(before...); u.Links("h2") {
			t.Error("h2 links before the commit, want it to wait")
		}
		u.apply(upgraded, Command{Kind: KindAdoptPrimary, Backend: "h1", SystemID: 8, Timeline: 1}, Command{Kind: KindRecover, Backend: "h2"})
		return u
	}
	if u := commit(Command{Kind: KindMarkRebuild, Backend: "h2"}); !u.Upgrade.LinkMarked {
		t.Errorf("got %+v, want the earlier mark for a rebuild recorded", u.Upgrade)
	}
	u := commit()
	if u.apply(Command{Kind: KindRecover, Backend: "h3"}, Command{Kind: KindRecovered, Backend: "h3"}); !u.Links("h2") || u.Links("h3") || u.Upgrade.LinkMarked {
		t.Errorf("got %+v, want h2 to be linked even after h3 was rebuilt", u.Upgrade)
	}
	if u.apply(Command{Kind: KindRecovered, Backend: "h2"}); u.Links("h2") {
		t.Errorf("got %+v after h2 streams, want no further link", u.Upgrade)
	}

	u = commit()
	if u.try(accept) == nil || !u.Backend("h2").Rebuild {
		t.Errorf("got %+v, want a refusal while the primary is up", u.Backend("h2"))
	}
	if u.apply(lost); u.try(Command{Kind: KindAcceptLoss, Backend: "h2"}) == nil {
		t.Error("the loss is accepted without Override, want an error")
	}
	u.apply(Command{Kind: KindDetach, Backend: "h2"}, Command{Kind: KindAttach, Backend: "h2"}) // This cancels the request.
	if u.apply(accept); u.Backend("h2").Rebuild || u.Successor != "h2" || u.OldVersion() != nil || u.SystemID != 8 {
		t.Errorf("got %+v, want h2 as the successor with the new version", u.State)
	}
}

func TestBeginOfAnUpgrade(t *testing.T) {
	const incomplete = "no version or no limit"
	checkSceneRefusals(t, func(s *scene) { s.command = beginUpgrade(nil) }, []sceneRow[string]{
		{"the first upgrade", nil, ""},
		{"the command describes none", func(s *scene) { s.command.Upgrade = nil }, incomplete},
		{"it has no version", func(s *scene) { s.command.Upgrade.Version = 0 }, incomplete},
		{"it has no limit", func(s *scene) { s.command.Upgrade.MaxPause = 0 }, incomplete},
		{"an earlier one is complete", func(s *scene) { s.Upgrade = &Upgrade{Committed: true} }, ""},
		{"an earlier one has set a server aside", func(s *scene) { s.Upgrade = &Upgrade{SetAside: "h3"} }, "h3 has not been rebuilt"},
	})
}

func TestCommitOfAnUpgrade(t *testing.T) {
	const notConverted = "do not describe converted data"
	checkSceneRefusals(t, func(s *scene) { s.convert(); s.command = upgraded }, []sceneRow[string]{
		{"the data is converted", nil, ""},
		{"the upgrade has ended", func(s *scene) { s.apply(Command{Kind: KindEnd}) }, "no upgrade is converting"},
		{"it is being rolled back", func(s *scene) { s.advance(PhaseRestart) }, "no upgrade is converting"},
		{"the data has no timeline", func(s *scene) { s.command.Timeline = 0 }, notConverted},
		{"it has no system identifier", func(s *scene) { s.command.SystemID = 0 }, notConverted},
		{"it has the old system identifier", func(s *scene) { s.command.SystemID = 7 }, notConverted},
	})
}

func TestSharedSettingsDuringAnUpgrade(t *testing.T) {
	checkSceneRefusals(t, func(s *scene) {
		s.convert()
		s.command = Command{Kind: KindShare, Shared: &Shared{Revision: 1}}
	}, []sceneRow[string]{
		{"before the commit", nil, "an upgrade is under way"},
		{"after the commit", func(s *scene) { s.apply(upgraded) }, ""},
		{"at the level of 1.1.0", func(s *scene) { s.Format = Release110 }, ""},
	})
}

// TestReasonOfARollback ends the operation that is under way.
func TestReasonOfARollback(t *testing.T) {
	checkScenes(t, (*scene).convert, func(s *scene) Upgrade {
		s.apply(Command{Kind: KindEnd, Reason: "ended", Upgrade: &Upgrade{}})
		return Upgrade{Failed: s.Upgrade.Failed, Crashed: s.Upgrade.Crashed}
	}, []sceneRow[Upgrade]{
		{"the upgrade is undecided", nil, Upgrade{Failed: "ended"}},
		{"it is committed", func(s *scene) { s.apply(upgraded) }, Upgrade{}},
		{"it has failed earlier", func(s *scene) { s.apply(Command{Kind: KindAdvance, Phase: PhaseRestart, Reason: "first"}) }, Upgrade{Failed: "first"}},
	})
}

func TestUpgrading(t *testing.T) {
	checkScenes(t, (*scene).convert, func(s *scene) bool { return s.Upgrading() != nil }, []sceneRow[bool]{
		{"its operation is under way", nil, true},
		{"it has ended", func(s *scene) { s.apply(Command{Kind: KindEnd}) }, false},
		{"a failover has followed it", func(s *scene) { s.apply(Command{Kind: KindEnd}); s.beginFailover() }, false},
	})
}

func TestSetAsideLastsUntilItsOwnRebuild(t *testing.T) {
	s := newScene(t)
	s.convert()
	s.promote()
	for _, c := range []struct{ rebuilt, want string }{{"h3", "h1"}, {"h1", ""}} {
		s.apply(Command{Kind: KindRecover, Backend: c.rebuilt}, Command{Kind: KindRecovered, Backend: c.rebuilt})
		if got := s.Upgrade.SetAside; got != c.want {
			t.Errorf("after the rebuild of %s, SetAside is %q, want %q", c.rebuilt, got, c.want)
		}
	}
}

func TestLinkOfAStandbyThatIsBeingRebuilt(t *testing.T) {
	s := newScene(t)
	s.apply(Command{Kind: KindRecover, Backend: "h3"})
	s.convert()
	s.Upgrade.Link = "h3"
	if s.apply(upgraded); !s.Upgrade.LinkMarked {
		t.Errorf("got %+v, want the rebuild of h3 recorded in LinkMarked", s.Upgrade)
	}
}

func TestOnlyUpgraded(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.convert()
		s.apply(upgraded)
		s.local("h2").SystemID = s.SystemID
	}, func(s *scene) bool { return s.OnlyUpgraded(s.Backend("h2"), s.local("h2")) }, []sceneRow[bool]{
		{"the standby runs with the new data", nil, true},
		{"it has the old data", func(s *scene) { s.local("h2").SystemID = 7 }, false},
		{"its rebuild in place is unfinished", func(s *scene) { s.local("h2").Marker = true }, false},
		{"it is detached", func(s *scene) { s.Backend("h2").Status = StatusDetached }, false},
		{"another standby has caught up", func(s *scene) { s.Upgrade.Old = nil }, false},
	})
}
