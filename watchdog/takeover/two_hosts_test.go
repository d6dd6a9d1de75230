package takeover

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

const wait, delay = 2 * time.Second, 5 * time.Second

// fencesAt returns when a member fences a silent partner, or 0 if it does not within a minute.
func fencesAt(s Situation, listens bool) time.Duration {
	w := Watch{Timers: Timers{Wait: wait, Delay: delay}}
	for silent := time.Duration(0); silent < time.Minute; silent += time.Second {
		now := time.Unix(1e9, 0).Add(silent)
		w.Observe(Contact{Began: now, Ended: now, Listens: listens}, false)
		if w.Next(s) == ReachDevice {
			w.Reached(now)
		}
		if w.Next(s) == FenceFirst {
			return silent
		}
	}
	return 0
}

func pairOf(member string, mode Mode) Situation {
	state := &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1", Agent: "h1"}, {Name: "h2", Agent: "h2", Status: cluster.StatusUp}}}
	return Situation{Member: member, State: state, Voters: []string{"h1", "h2"}, Paired: true, Mode: mode}
}

func TestHungPartnerIsFencedLate(t *testing.T) {
	if got, want := fencesAt(pairOf("h1", Fence), true), timing.PartnerPatience+wait; got != want {
		t.Errorf("h1 fences after %v, want %v", got, want)
	}
}

func TestOnlyAMemberThatCouldServeFences(t *testing.T) {
	for name, c := range map[string]struct {
		member string
		local  cluster.Local
		want   bool
	}{
		"read-only disk":      {"h1", cluster.Local{Server: cluster.ServerPrimary, Storage: "read-only"}, false},
		"hung disk":           {"h2", cluster.Local{Server: cluster.ServerStandby, WriteHangs: time.Minute}, false},
		"no data directory":   {"h1", cluster.Local{Server: cluster.ServerMissing}, false},
		"stopped standby":     {"h2", cluster.Local{Server: cluster.ServerStopped}, false},
		"restored standby":    {"h2", cluster.Local{Server: cluster.ServerStandby, WAL: &cluster.WALExtent{High: 99}}, false},
		"stopped primary":     {"h1", cluster.Local{Server: cluster.ServerStopped, Clean: true}, false},
		"crashed primary":     {"h1", cluster.Local{Server: cluster.ServerStopped}, true},
		"primary after S7":    {"h1", cluster.Local{Server: cluster.ServerStandby, Fenced: true}, true},
		"unfinished rewind":   {"h2", cluster.Local{Server: cluster.ServerStandby, Marker: true}, false},
		"replaying a backup":  {"h2", cluster.Local{Server: cluster.ServerStandby, Replaying: true}, false},
		"no hot standby":      {"h2", cluster.Local{Server: cluster.ServerStandby, NoHotStandby: true}, false},
		"hung primary":        {"h1", cluster.Local{Server: cluster.ServerHung}, false},
		"failed restart":      {"h1", cluster.Local{Server: cluster.ServerStopped, Trouble: "cannot start"}, false},
		"stopped for S7":      {"h1", cluster.Local{Server: cluster.ServerStopped, Clean: true, Fenced: true}, true},
		"blocked DRBD owner":  {"h1", cluster.Local{WriteHangs: time.Minute, Disk: &cluster.LocalDisk{State: "UpToDate"}}, true},
		"diskless DRBD owner": {"h1", cluster.Local{Disk: &cluster.LocalDisk{State: "Diskless"}}, false},
	} {
		s := pairOf(c.member, Fence)
		s.Local, s.State.Marks.Flushed = &c.local, map[string]cluster.LSN{"h2": 100}
		if got := fencesAt(s, false) > 0; got != c.want {
			t.Errorf("%s: fences = %t, want %t", name, got, c.want)
		}
	}
}

func TestGapsBetweenLeasesAddUp(t *testing.T) {
	for period, want := range map[int64]bool{2: true, 10: false} {
		w, got := Watch{Timers: Timers{Wait: wait}}, false
		for second := range int64(600) {
			w.Observe(Contact{Ended: time.Unix(second, 0), Responds: true}, second%period != 0)
			got = got || w.Next(pairOf("h1", PrimaryContinues)) == Continue
		}
		if got != want {
			t.Errorf("no lease in one of %d seconds: continues = %t, want %t", period, got, want)
		}
	}
}

// TestFencingOrder checks for each combination of reachable hosts which member fences first, and that the other
// waits at least one delay longer.
func TestFencingOrder(t *testing.T) {
	fencesAfter := func(member string, unreachable bool) time.Duration {
		s := pairOf(member, Fence)
		s.Unreachable = unreachable
		return fencesAt(s, false)
	}
	for _, primaryCut := range []bool{false, true} {
		for _, standbyCut := range []bool{false, true} {
			first, second := fencesAfter("h1", primaryCut), fencesAfter("h2", standbyCut)
			if primaryCut && !standbyCut {
				first, second = second, first
			}
			if first < wait || second < first+delay {
				t.Errorf("primary unreachable %v, standby unreachable %v: the members fence after %v and %v", primaryCut, standbyCut, first, second)
			}
		}
	}
}

// TestDelayBeginsAgain lets a switch return when the standby's delay, counted from the failure, is long over.
func TestDelayBeginsAgain(t *testing.T) {
	for _, noCarrier := range []bool{false, true} {
		const returns = 12 * time.Second
		s, w, got := pairOf("h2", Fence), Watch{Timers: Timers{Wait: wait, Delay: delay}}, time.Duration(0)
		for ; got < time.Minute; got += time.Second {
			now, down := time.Unix(1e9, 0).Add(got), got > wait && got < returns
			s.Unreachable, s.NoCarrier = down, down && noCarrier
			w.Observe(Contact{Began: now, Ended: now}, false)
			if action := w.Next(s); action == ReachDevice {
				w.Reached(now)
			} else if action == FenceFirst {
				break
			}
		}
		if want := returns + delay; got != want {
			t.Errorf("no carrier %t: the standby fences after %v, want %v", noCarrier, got, want)
		}
	}
}

func TestUnusableStandbyDoesNotFence(t *testing.T) {
	for _, status := range []cluster.Status{cluster.StatusDown, cluster.StatusDetached, cluster.StatusQuarantined, cluster.StatusRecovering} {
		state := &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1", Agent: "h1"}, {Name: "h2", Agent: "h2", Status: status}}}
		s := Situation{Member: "h2", State: state, Voters: []string{"h1", "h2"}, Paired: true, Mode: Fence}
		if fencesAt(s, false) > 0 {
			t.Errorf("a standby with the status %v fences", status)
		}
	}
}

func TestExcludedStandbyDoesNotFence(t *testing.T) {
	for priority := range 3 {
		standby := cluster.Backend{Name: "h2", Agent: "h2", Status: cluster.StatusUp, Preference: cluster.Preference{Rank: priority - cluster.DefaultPriority}}
		state := &cluster.State{Primary: "h1", Backends: []cluster.Backend{{Name: "h1", Agent: "h1"}, standby}}
		s := Situation{Member: "h2", State: state, Voters: []string{"h1", "h2"}, Paired: true, Mode: Fence}
		if fences := fencesAt(s, false) > 0; fences != (priority > 0) {
			t.Errorf("a standby with priority %d fences: %t", priority, fences)
		}
	}
}

func TestIndispensable(t *testing.T) {
	for i, c := range []struct {
		mode   Mode
		change func(*Situation)
		want   string
	}{
		{Wait, nil, "h1 h2"},
		{PrimaryContinues, nil, "h1"},
		{Fence, nil, ""},
		{Fence, func(s *Situation) { s.Voters = s.Voters[:1] }, "h1"},
		{Fence, func(s *Situation) { s.State.FailoverOff = true }, "h1"},
		{Fence, func(s *Situation) {
			s.State.Guarantee = &cluster.Guarantee{Rule: cluster.SyncRule{Strict: true}, InForce: true}
		}, "h1 h2"},
	} {
		s := pairOf("h1", c.mode)
		if c.change != nil {
			c.change(&s)
		}
		if got := strings.Join(Indispensable(s.State, []string{"h1", "h2"}, s.Voters, c.mode), " "); got != c.want {
			t.Errorf("case %d: Indispensable = %q, want %q", i, got, c.want)
		}
	}
}

func TestNoFenceBeyondMaxLoss(t *testing.T) {
	for end, want := range map[cluster.LSN]bool{100: false, 200: true} {
		s := pairOf("h2", Fence)
		s.Local, s.State.MaxLoss = &cluster.Local{Server: cluster.ServerStandby, End: end}, time.Minute
		s.State.Marks.Commits = &cluster.Commits{Batches: []cluster.Batch{{End: 100}, {End: 200, Since: time.Second}}, Seen: time.Hour, Until: time.Hour}
		if got := fencesAt(s, false) > 0; got != want {
			t.Errorf("a standby at %d fences = %t, want %t", end, got, want)
		}
	}
}

func TestStandbyFencesOnlyIfPromotable(t *testing.T) {
	for name, c := range map[string]struct {
		changes changes
		want    bool
	}{
		"an asynchronous standby":         {nil, true},
		"a waiting standby":               {changes{func(s *Situation) { s.State.Backends[1].Status = cluster.StatusWaiting }}, true},
		"a standby that must be rebuilt":  {changes{func(s *Situation) { s.State.Backends[1].Rebuild = true }}, false},
		"a member without a server":       {changes{asMember("w"), withVoters("h1", "w")}, false},
		"the synchronous standby":         {changes{synchronous}, true},
		"the primary has committed alone": {changes{synchronous, committedAlone}, false},
		"a current DRBD disk":             {changes{onDRBD("h1", "h2")}, true},
		"an outdated DRBD disk":           {changes{onDRBD("h1")}, false},
	} {
		if got := fencesAt(c.changes.of(pairOf("h2", Fence)), false) > 0; got != c.want {
			t.Errorf("%s: fences = %t, want %t", name, got, c.want)
		}
	}
}

// TestSwitchoverStopsPrimary checks that a primary which the agent has stopped for a switchover could still serve.
func TestSwitchoverStopsPrimary(t *testing.T) {
	s := changes{switchingOver, reporting(cluster.Local{Server: cluster.ServerStopped, Clean: true})}.of(pairOf("h1", Fence))
	if fencesAt(s, false) == 0 {
		t.Error("the member does not fence, want it to")
	}
}

// TestOldMarkDoesNotExceedMaxLoss checks that only an agent's report rules a standby out. The recorded position may be old.
func TestOldMarkDoesNotExceedMaxLoss(t *testing.T) {
	s := pairOf("h2", Fence)
	s.State.MaxLoss, s.State.Marks.Flushed = time.Minute, map[string]cluster.LSN{"h2": 100}
	s.State.Marks.Commits = &cluster.Commits{Batches: []cluster.Batch{{End: 100}, {End: 200, Since: time.Second}}, Seen: time.Hour, Until: time.Hour}
	if got := Indispensable(s.State, s.Voters, s.Voters, Fence); got != nil {
		t.Errorf("Indispensable = %q, want none", got)
	}
}

func TestPrimaryWorks(t *testing.T) {
	for name, c := range map[string]struct {
		local *cluster.Local
		want  bool
	}{
		"a primary":   {&cluster.Local{Server: cluster.ServerPrimary}, true},
		"no report":   {nil, false},
		"a standby":   {&cluster.Local{Server: cluster.ServerStandby}, false},
		"a full disk": {&cluster.Local{Server: cluster.ServerPrimary, Storage: "full"}, false},
		"a slow disk": {&cluster.Local{Server: cluster.ServerPrimary, WriteHangs: timing.OutageAfter}, true},
		"a hung disk": {&cluster.Local{Server: cluster.ServerPrimary, WriteHangs: timing.PartnerPatience}, false},
	} {
		if got := PrimaryWorks(c.local); got != c.want {
			t.Errorf("%s: PrimaryWorks = %t, want %t", name, got, c.want)
		}
	}
}

func TestMayHandBack(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Situation)
		want   bool
	}{
		"the standby's member":      {asMember("h2"), true},
		"the primary's member":      {asMember("h1"), false},
		"the last primary's member": {func(s *Situation) { s.State.Primary, s.State.Former = "", "h2" }, false},
		"no primary is recorded":    {func(s *Situation) { s.State.Primary = "" }, false},
		"during a switchover":       {switchingOver, false},
		"one of three voters":       {withVoters("h1", "h2", "w"), false},
		"the only voter":            {withVoters("h2"), false},
		"two others have the votes": {withVoters("h1", "w"), false},
	} {
		s := changes{c.change}.of(pairOf("h2", Wait))
		if got := MayHandBack(s.State, s.Member, s.Voters); got != c.want {
			t.Errorf("%s: MayHandBack = %t, want %t", name, got, c.want)
		}
	}
}
