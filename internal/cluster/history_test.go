package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// TestChangeCountsFromPrimaryDown checks that the time without writes includes the time for which the primary
// was down before it returned as a standby. Older format levels must keep their result.
func TestChangeCountsFromPrimaryDown(t *testing.T) {
	for format, want := range map[int]time.Duration{Release100: time.Second, Release101: 11 * time.Second} {
		s, at := State{Format: format}, func(seconds int64) time.Time { return time.Unix(seconds, 0) }
		for _, c := range []Command{
			{Kind: KindConfigure, At: at(1), Backends: []Spec{{Name: "h1", Address: "h1:5432"}}},
			{Kind: KindAdoptPrimary, At: at(2), Backend: "h1", Timeline: 1, SystemID: 7},
			{Kind: KindSetStatus, At: at(10), Backend: "h1", Status: StatusDown},
			{Kind: KindClearPrimary, At: at(20)},
			{Kind: KindAdoptPrimary, At: at(21), Backend: "h1", Timeline: 2, SystemID: 7},
		} {
			var err error
			if s, err = Apply(s, c); err != nil {
				t.Fatal(err)
			}
		}
		if got := s.LastChange().NoWrites; got != want {
			t.Errorf("format %d: no writes for %v, want %v", format, got, want)
		}
	}
}

// TestLossIsUnknown checks the entries in which the same server continues but may have lost data.
func TestLossIsUnknown(t *testing.T) {
	for name, commands := range map[string][]Command{
		"unchecked restart": {{Kind: KindOutage}, {Kind: KindOutage, Off: true, Reason: "no standby was reachable"}},
		"adopted restore":   {{Kind: KindRestored, Backend: "a"}, {Kind: KindAdoptPrimary, Backend: "a", Timeline: 1, SystemID: 7, Renew: true}},
	} {
		s := State{Format: Format, Primary: "a", Timeline: 1, SystemID: 7, Backends: []Backend{{Name: "a", Status: StatusUp, Role: RolePrimary}}}
		for _, c := range commands {
			var err error
			if s, err = Apply(s, c); err != nil {
				t.Fatal(err)
			}
		}
		if len(s.Changes) != 1 || s.Changes[0].Lost != nil || s.Changes[0].UnknownCause.Or(s.Changes[0].Unknown) == "" {
			t.Errorf("%s: the history is %+v, want one entry with an unknown loss", name, s.Changes)
		}
	}
}

// TestTimeWithoutWrites replaces h1, which has been down for ten seconds.
func TestTimeWithoutWrites(t *testing.T) {
	clearPrimary := func(s *scene, silent time.Duration) { s.apply(Command{Kind: KindClearPrimary, Silent: silent}) }
	checkScenes(t, func(s *scene) {
		s.Backend("h1").Status, s.Backend("h1").Since = StatusDown, s.ago(10*time.Second)
	}, func(s *scene) time.Duration {
		s.adopt("h2", 4)
		return s.LastChange().NoWrites
	}, []sceneRow[time.Duration]{
		{"another tool promotes h2", nil, 10 * time.Second},
		{"it does so while h1 is up", func(s *scene) { s.Backend("h1").Status = StatusUp }, 0},
		{"it does so at the level of 0.2.0", func(s *scene) { s.Format = Release020 }, 0},
		{"h1 is given up first", func(s *scene) { clearPrimary(s, time.Second) }, 10 * time.Second},
		{"h1 was silent before it was down", func(s *scene) { clearPrimary(s, time.Minute) }, time.Minute},
		{"h1 is given up while it is up", func(s *scene) { s.Backend("h1").Status = StatusUp; clearPrimary(s, time.Second) }, time.Second},
	})
}

func TestWhatCountsAsAChange(t *testing.T) {
	checkScenes(t, nil, func(s *scene) (all []string) {
		for _, c := range s.Changes {
			all = append(all, fmt.Sprintf("%s>%s %s unlogged=%t upgrade=%t", c.From, c.To, c.Kind, c.EmptiedUnlogged(), c.Upgrade != nil))
		}
		return all
	}, []sceneRow[[]string]{
		{"a standby is detached", func(s *scene) { s.apply(Command{Kind: KindDetach, Backend: "h3"}) }, nil},
		{"the primary starts a timeline", func(s *scene) { s.adopt("h1", 4) }, []string{"h1>h1 unknown unlogged=false upgrade=false"}},
		{"another server is adopted on the same timeline", func(s *scene) {
			s.apply(Command{Kind: KindAdoptPrimary, Backend: "h2", SystemID: 7, Timeline: 3, Override: true})
		}, []string{"h1>h2 unknown unlogged=false upgrade=false"}},
		{"a switchover is given up after its drain", func(s *scene) {
			s.apply(Command{Kind: KindBegin, Operation: Switchover, Backend: "h1", Target: "h2", Unlogged: true})
			s.advance(PhaseDrain)
			s.apply(Command{Kind: KindEnd})
		}, []string{"h1>h1 switchover unlogged=false upgrade=false"}},
		{"a switchover leaves unlogged rows behind", func(s *scene) {
			s.apply(Command{Kind: KindBegin, Operation: Switchover, Backend: "h1", Target: "h2", Unlogged: true})
			s.advance(PhaseDrain, PhaseBarrier, PhaseStop)
			s.promote()
		}, []string{"h1>h2 switchover unlogged=true upgrade=false"}},
		{"a failover follows an earlier upgrade", func(s *scene) {
			s.Upgrade = &Upgrade{ID: 2, Version: 18, Committed: true}
			s.beginFailover()
			s.promote()
		}, []string{"h1>h2 failover unlogged=false upgrade=false"}},
		{"other data is adopted after a failed upgrade", func(s *scene) {
			s.convert()
			s.apply(Command{Kind: KindEnd, Reason: "failed"}, Command{Kind: KindAdoptPrimary, Backend: "h1", SystemID: 9, Timeline: 1, Renew: true})
		}, []string{"h1>h1 upgrade unlogged=false upgrade=false"}},
	})
}

// describeLoss says what an entry of the history knows about its loss.
func describeLoss(c *Change) string {
	switch {
	case c.Lost != nil:
		return fmt.Sprintf("%d bytes", c.Lost.Bytes)
	case c.Unknown != "" || c.UnknownCause != nil:
		return "unknown"
	}
	return "pending"
}

func TestLossAtAdoption(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.command = Command{Kind: KindAdoptPrimary, Backend: "h1", SystemID: 7, Timeline: 4}
	}, func(s *scene) string {
		s.apply(s.command)
		return describeLoss(s.LastChange())
	}, []sceneRow[string]{
		{"the same server continues", nil, "0 bytes"},
		{"another server continues", func(s *scene) { s.command.Backend = "h2" }, "pending"},
		{"an override confirms the same data", func(s *scene) { s.command.Override = true }, "0 bytes"},
		{"an override brings another system", func(s *scene) { s.command.Override, s.command.SystemID = true, 9 }, "unknown"},
		{"an override brings an older timeline", func(s *scene) { s.command.Override, s.command.Timeline = true, 2 }, "unknown"},
		{"an override names the first primary", func(s *scene) {
			s.Primary, s.SystemID, s.Timeline, s.Backend("h1").Role, s.command.Override = "", 0, 0, RoleUnknown, true
		}, "pending"},
		{"the data is replaced", func(s *scene) { s.command.Renew, s.command.SystemID = true, 9 }, "unknown"},
		{"the data is replaced at the level of 1.0.1", func(s *scene) { s.command.Renew, s.command.SystemID, s.Format = true, 9, Release101 }, "0 bytes"},
		{"the level of 1.2.0 knows no restore", func(s *scene) {
			s.Format = Release120
			s.apply(Command{Kind: KindClearPrimary, Cause: &cause.Cause{Code: cause.DataReplaced}})
		}, "0 bytes"},
		{"the DRBD disk moves", func(s *scene) {
			s.shareDisk("h1", "h2")
			s.beginFailover()
			s.apply(Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"})
			s.command.Backend, s.command.Timeline = "h2", 3
		}, "0 bytes"},
		{"a standby of a DRBD server is promoted by hand", func(s *scene) { s.shareDisk("h1", "h2"); s.command.Backend = "h3" }, "unknown"},
	})
}

// TestRecordLoss reports on h1, which h2 has replaced. The result describes the entry of that failover.
func TestRecordLoss(t *testing.T) {
	gone := &cause.Cause{Code: cause.OldWALGone, Backend: "h1"}
	report := func(s *scene, c Command) {
		c.Kind, c.Backend = KindLoss, "h1"
		s.apply(c)
	}
	base := func(s *scene) { s.adopt("h2", 4) }
	checkScenes(t, base, func(s *scene) string {
		c := &s.Changes[0]
		return describeLoss(c) + " " + c.UnknownCause.Or(c.Unknown)
	}, []sceneRow[string]{
		{"an amount", func(s *scene) { report(s, Command{Lost: &Loss{Bytes: 8}}) }, "8 bytes "},
		{"a cause", func(s *scene) { report(s, Command{Cause: gone}) }, "unknown " + gone.String()},
		{"a second reason", func(s *scene) { report(s, Command{Reason: "first"}); report(s, Command{Reason: "second"}) }, "unknown first"},
		{"a reason after a cause", func(s *scene) { report(s, Command{Cause: gone}); report(s, Command{Reason: "second"}) }, "unknown " + gone.String()},
		{"an amount after a later failover", func(s *scene) { s.adopt("h3", 5); report(s, Command{Lost: &Loss{Bytes: 8}}) }, "8 bytes "},
		{"an amount after a later restart of h1", func(s *scene) {
			s.adopt("h1", 5)
			s.adopt("h1", 6)
			report(s, Command{Lost: &Loss{Bytes: 8}})
		}, "8 bytes "},
	})
}

// TestCommittedUpgradeIsNoRollback covers an upgraded standby that takes over before the old primary has accepted writes again.
func TestCommittedUpgradeIsNoRollback(t *testing.T) {
	if c := (Change{From: "h1", To: "h2", Kind: MajorUpgrade, Upgrade: &Upgrade{Committed: true}}); c.EmptiedUnlogged() {
		t.Error("EmptiedUnlogged() = true, want false")
	}
}
