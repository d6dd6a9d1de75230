package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// oneServer returns a State in which h1 and h2 share a DRBD disk and the server runs on h1.
func oneServer(t *testing.T) State {
	s := State{Format: Format}
	return change(t, s,
		Command{Kind: KindConfigure, Backends: []Spec{
			{Name: "h1", Address: "h1:5432", Agent: "h1", Storage: "drbd"}, {Name: "h2", Address: "h2:5432", Agent: "h2", Storage: "drbd"},
		}},
		Command{Kind: KindAdoptPrimary, Backend: "h1", Timeline: 4, SystemID: 7},
	)
}

func change(t *testing.T, s State, all ...Command) State {
	t.Helper()
	for _, c := range all {
		next, err := try(s, c)
		if err != nil {
			t.Fatal(err)
		}
		s = next
	}
	return s
}

func try(s State, c Command) (State, error) {
	c.At = time.Unix(0, 0)
	if c.Kind == KindAdvance || c.Kind == KindAbandon || c.Kind == KindEnd {
		c.Expect = s.Epoch
	}
	return Apply(s, c)
}

func refused(t *testing.T, s State, c Command, want string) {
	t.Helper()
	if _, err := try(s, c); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%s: got %v, want an error with %q", c, err, want)
	}
}

func TestOneServerOnTwoHosts(t *testing.T) {
	s := oneServer(t)
	if s.Disk == nil || s.Disk.Holder != "h1" || s.Disk.Term != 1 || !slices.Equal(s.Disk.Current, []string{"h1"}) {
		t.Fatalf("the disk is %+v, want that of the host where the server runs", s.Disk)
	}
	failover := []Command{
		{Kind: KindBegin, Operation: Failover, Backend: "h1"},
		{Kind: KindAdvance, Phase: PhaseDetach},
	}
	promote := Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"}
	refused(t, change(t, s, failover...), promote, "lacks commits")

	s = change(t, s, Command{Kind: KindDisk, Backend: "h1", Disk: &DiskChange{Term: 1, Seen: s.Epoch}})
	s = change(t, s, append(failover, promote)...)
	if s.Disk.Holder != "h2" || s.Disk.Term != 2 {
		t.Errorf("the disk is %+v, want that of h2", s.Disk)
	}
	refused(t, s, Command{Kind: KindAdoptPrimary, Backend: "h1", Timeline: 4, SystemID: 7}, "h1 must not run the server: h2 owns the DRBD disk")
	refused(t, s, Command{Kind: KindDisk, Backend: "h1", Disk: &DiskChange{Term: 1, On: "h1"}}, "does not own the disk")

	refused(t, s, Command{Kind: KindRecover, Backend: "h1"}, "is on a DRBD disk")

	// The server starts on h2 without a change of the timeline.
	s = change(t, s, Command{Kind: KindAdoptPrimary, Backend: "h2", Timeline: 4, SystemID: 7})
	if s.Primary != "h2" || s.Operation != nil {
		t.Errorf("the primary is %q, the operation %+v", s.Primary, s.Operation)
	}
	if last := s.Changes[len(s.Changes)-1]; last.Lost == nil || *last.Lost != (Loss{}) {
		t.Errorf("the change is %+v, and h2 had everything", last)
	}
}

// TestDiskIsGivenBack checks that a host that fails to take over returns the disk and is not marked to be
// rebuilt.
func TestDiskIsGivenBack(t *testing.T) {
	s := oneServer(t)
	s = change(t, s,
		Command{Kind: KindDisk, Backend: "h1", Disk: &DiskChange{Term: 1, Seen: s.Epoch}},
		Command{Kind: KindBegin, Operation: Failover, Backend: "h1"},
		Command{Kind: KindAdvance, Phase: PhaseDetach},
		Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"},
		Command{Kind: KindAbandon, Backend: "h2", Reason: "it cannot mount it"},
		Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h1"},
		Command{Kind: KindAdoptPrimary, Backend: "h1", Timeline: 4, SystemID: 7},
	)
	if s.Disk.Holder != "h1" || s.Disk.Term != 3 || s.Backend("h2").Rebuild {
		t.Errorf("the disk is %+v, h2 %+v", s.Disk, s.Backend("h2"))
	}
}

// withStandby is like oneServer, but adds the streaming standby h3.
func withStandby(t *testing.T) State {
	s := oneServer(t)
	return change(t, s,
		Command{Kind: KindConfigure, Backends: []Spec{
			s.Backends[0].Spec(), s.Backends[1].Spec(), {Name: "h3", Address: "h3:5432", Agent: "h3"},
		}},
		Command{Kind: KindSetStatus, Backend: "h3", Status: StatusUp},
		Command{Kind: KindSetRole, Backend: "h3", Role: RoleStandby},
	)
}

// TestStandbyBesideTheDisk checks that a streaming standby replaces the DRBD hosts only on an operator's
// command, and that neither host becomes the primary afterwards.
func TestStandbyBesideTheDisk(t *testing.T) {
	s := withStandby(t)
	order, promote := Command{Kind: KindAcceptLoss, Backend: "h3"}, Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h3"}
	refused(t, s, Command{Kind: KindBegin, Operation: Switchover, Backend: "h1", Target: "h3"}, "h3 has no copy of the disk of h1")
	refused(t, s, order, "h1 is the primary and has not failed")
	s = change(t, s, Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown}, order, Command{Kind: KindSetStatus, Backend: "h1", Status: StatusUp})
	s = change(t, s, Command{Kind: KindBegin, Operation: Failover, Backend: "h1"}, Command{Kind: KindAdvance, Phase: PhaseDetach})
	refused(t, s, promote, "h3 has no copy of the disk of h1") // the command was withdrawn when h1 returned

	s = change(t, s, order, promote)
	refused(t, s, Command{Kind: KindDisk, Backend: "h1", Disk: &DiskChange{Term: 1, On: "h1"}}, "h1 does not own the disk")
	s = change(t, s, Command{Kind: KindAdoptPrimary, Backend: "h3", Timeline: 5, SystemID: 7})
	if all := s.Standing(); len(all) != 1 || !all[0].Same(Problem{Kind: ProblemDiskAside, Backend: "h1"}) || !s.Passive("h1") || !s.Passive("h2") {
		t.Errorf("the disk is %+v, and the problems are %+v", *s.Disk, all)
	}
	if last := s.Changes[len(s.Changes)-1]; last.Lost != nil || last.UnknownCause == nil {
		t.Errorf("the change is %+v, and nobody knows what h1 had", last)
	}
	refused(t, s, Command{Kind: KindAdoptPrimary, Backend: "h1", Timeline: 6, SystemID: 7}, "h1 must not run the server: a standby has replaced the server")
	refused(t, s, Command{Kind: KindBegin, Operation: Switchover, Backend: "h3", Target: "h1"}, "the DRBD disk of h1 has none of the writes of h3")
	s = change(t, s, Command{Kind: KindBegin, Operation: Failover, Backend: "h3"}, Command{Kind: KindAdvance, Phase: PhaseDetach})
	refused(t, s, Command{Kind: KindAcceptLoss, Backend: "h2"}, "the DRBD disk of h2 has none of the writes of h3")
	refused(t, s, Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h1"}, "the DRBD disk of h1 has none of the writes of h3")
}

// TestStandbyMayBeAheadOfTheDisk checks that a standby is marked to be rebuilt when an outdated disk takes
// over, because it may have the lost commits on the same timeline.
func TestStandbyMayBeAheadOfTheDisk(t *testing.T) {
	s := withStandby(t)
	for first, want := range map[*Command]bool{
		{Kind: KindDisk, Backend: "h1", Disk: &DiskChange{Term: 1, Seen: s.Epoch}}: false,
		{Kind: KindAcceptLoss, Backend: "h2"}:                                      true,
	} {
		s := change(t, s, Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown}, *first,
			Command{Kind: KindBegin, Operation: Failover, Backend: "h1"},
			Command{Kind: KindAdvance, Phase: PhaseDetach}, Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"},
			Command{Kind: KindAcceptLoss, Backend: "h3"}, // too late to change the candidate
			Command{Kind: KindAdoptPrimary, Backend: "h2", Timeline: 4, SystemID: 7})
		if b := s.Backend("h3"); b.Rebuild != want || (b.Status == StatusUp) == want {
			t.Errorf("after %s: h3 is %+v, want rebuild %t", first, *b, want)
		}
	}
}

// TestCopyMayBeAheadOfTheDisk checks that a standby's rebuild starts over when an outdated disk takes over.
func TestCopyMayBeAheadOfTheDisk(t *testing.T) {
	s := change(t, withStandby(t), Command{Kind: KindRecover, Backend: "h3"})
	first := s.Backend("h3").Recovery.ID
	s = change(t, s, Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown}, Command{Kind: KindAcceptLoss, Backend: "h2"},
		Command{Kind: KindBegin, Operation: Failover, Backend: "h1"},
		Command{Kind: KindAdvance, Phase: PhaseDetach}, Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"},
		Command{Kind: KindAdoptPrimary, Backend: "h2", Timeline: 4, SystemID: 7})
	if r := s.Backend("h3").Recovery; r == nil || r.ID == first {
		t.Errorf("the recovery is %+v, and that of the lost disk was %d", r, first)
	}
}

// TestLastOrderCounts checks that promote --accept-loss for a standby replaces an earlier one for the
// outdated DRBD host.
func TestLastOrderCounts(t *testing.T) {
	s := change(t, withStandby(t), Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown},
		Command{Kind: KindAcceptLoss, Backend: "h2"}, Command{Kind: KindAcceptLoss, Backend: "h3"},
		Command{Kind: KindBegin, Operation: Failover, Backend: "h1"}, Command{Kind: KindAdvance, Phase: PhaseDetach})
	refused(t, s, Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"}, "the disk of h2 lacks commits")
}

func TestReorderedBackendsKeepTheDisk(t *testing.T) {
	s := oneServer(t)
	s = change(t, s, Command{Kind: KindDisk, Backend: "h1", Disk: &DiskChange{Term: 1, Seen: s.Epoch}})
	was := *s.Disk
	s = change(t, s, Command{Kind: KindConfigure, Backends: []Spec{s.Backends[1].Spec(), s.Backends[0].Spec()}})
	if s.Disk.Term != was.Term || !slices.Equal(s.Disk.Current, was.Current) {
		t.Errorf("the disk is %+v, want %+v", *s.Disk, was)
	}
}

// TestFirstHolderWithoutAPrimary checks that the former primary becomes the first disk owner if there is no
// primary.
func TestFirstHolderWithoutAPrimary(t *testing.T) {
	s := oneServer(t)
	specs := []Spec{s.Backends[0].Spec(), s.Backends[1].Spec()}
	own := slices.Clone(specs)
	own[0].Storage, own[1].Storage = "", ""
	s = change(t, s, Command{Kind: KindConfigure, Backends: own}, Command{Kind: KindBegin, Operation: Failover, Backend: "h1"},
		Command{Kind: KindEnd}, Command{Kind: KindConfigure, Backends: specs})
	if s.Disk.Holder != "h1" {
		t.Errorf("the disk is %+v, want that of h1", *s.Disk)
	}
}

// TestTheHoldersDiskComesBack checks that the owner's disk counts as up to date again after it has failed and
// been replaced.
func TestTheHoldersDiskComesBack(t *testing.T) {
	s := oneServer(t)
	s = change(t, s, Command{Kind: KindDisk, Backend: "h1", Disk: &DiskChange{Term: 1, Seen: s.Epoch}})
	s = change(t, s, Command{Kind: KindDisk, Backend: "h1", Disk: &DiskChange{Term: 1, On: "h2"}})
	s = change(t, s, Command{Kind: KindDisk, Backend: "h1", Disk: &DiskChange{Term: 1, Seen: s.Epoch}})
	if last := s.Events[len(s.Events)-1]; len(s.Disk.Current) != 2 || last.Kind != EventDiskCurrent || last.Backend != "h1" {
		t.Errorf("the disk is %+v, the last event %+v", *s.Disk, last)
	}
}

// TestAcceptedLossOfADisk checks that an outdated host takes over only on an operator's command, and that the
// command is withdrawn when the lost host returns.
func TestAcceptedLossOfADisk(t *testing.T) {
	s := oneServer(t)
	accept := Command{Kind: KindAcceptLoss, Backend: "h2"}
	refused(t, s, accept, "h1 is the primary and has not failed")
	s = change(t, s, Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown}, accept)
	if why := s.Disk.MayHold("h2"); why != "" {
		t.Errorf("h2 must not take over: %s", why)
	}
	if s := change(t, s, Command{Kind: KindSetStatus, Backend: "h1", Status: StatusUp}); s.Disk.MayHold("h2") == "" {
		t.Error("h1 is back, and h2 may take over without what it has")
	}
	s = change(t, s, Command{Kind: KindBegin, Operation: Failover, Backend: "h1"},
		Command{Kind: KindAdvance, Phase: PhaseDetach}, Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"},
		Command{Kind: KindDisk, Backend: "h2", Disk: &DiskChange{Term: 2, On: "h2"}},
		Command{Kind: KindAdoptPrimary, Backend: "h2", Timeline: 4, SystemID: 7})
	if s.Primary != "h2" || !slices.Equal(s.Disk.Current, []string{"h2"}) {
		t.Errorf("the primary is %q, the disk %+v", s.Primary, *s.Disk)
	}
	if last := s.Changes[len(s.Changes)-1]; last.Lost != nil || last.UnknownCause == nil {
		t.Errorf("the change is %+v, and nobody knows what h1 had", last)
	}
}

func TestHowADiskStands(t *testing.T) {
	for want, d := range map[string]LocalDisk{
		"unknown":       {},
		"not connected": {State: "UpToDate"},
		"up to date":    {State: "UpToDate", Connected: true},
		"syncing 42 %":  {State: "Inconsistent", Connected: true, Synced: 42.17},
		"outdated":      {State: "Outdated", Connected: true},
	} {
		if got := d.String(); got != want {
			t.Errorf("%+v: got %q, want %q", d, got, want)
		}
	}
}

// TestWithdrawnLossOfADisk checks that an unused promote --accept-loss does not make a later move between
// up-to-date disks count as a loss.
func TestWithdrawnLossOfADisk(t *testing.T) {
	s := change(t, oneServer(t), Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown}, Command{Kind: KindAcceptLoss, Backend: "h2"},
		Command{Kind: KindSetStatus, Backend: "h1", Status: StatusUp})
	s = change(t, s, Command{Kind: KindDisk, Backend: "h1", Disk: &DiskChange{Term: 1, Seen: s.Epoch}},
		Command{Kind: KindBegin, Operation: Failover, Backend: "h1"},
		Command{Kind: KindAdvance, Phase: PhaseDetach}, Command{Kind: KindAdvance, Phase: PhasePromote, Backend: "h2"},
		Command{Kind: KindAdoptPrimary, Backend: "h2", Timeline: 4, SystemID: 7})
	if last := s.Changes[len(s.Changes)-1]; last.Lost == nil || last.UnknownCause != nil {
		t.Errorf("the change is %+v, and h2 had everything", last)
	}
}

// TestDiskHostsAreRenamed checks that the record of each disk follows its host when the backends are renamed.
func TestDiskHostsAreRenamed(t *testing.T) {
	for _, c := range []struct {
		names, agents [2]string
		both          bool // both disks are up to date
		want          string
	}{
		{[2]string{"a", "b"}, [2]string{"h1", "h2"}, true, "a 1 [a b]"},
		{[2]string{"h1", "b"}, [2]string{"h1", "h2"}, true, "h1 1 [h1 b]"},
		{[2]string{"h2", "h1"}, [2]string{"h1", "h2"}, false, "h2 1 [h2]"},
		{[2]string{"h1", "h2"}, [2]string{"m1", "m2"}, true, "h1 1 [h1 h2]"},
		{[2]string{"h1", "h3"}, [2]string{"h1", "h3"}, true, "h1 1 [h1]"},
		{[2]string{"h3", "h2"}, [2]string{"h3", "h2"}, false, " 0 []"},
	} {
		s := oneServer(t)
		if c.both {
			s = change(t, s, Command{Kind: KindDisk, Backend: "h1", Disk: &DiskChange{Term: 1, Seen: s.Epoch}})
		}
		s = change(t, s, Command{Kind: KindConfigure, Backends: []Spec{
			{Name: c.names[0], Address: "h1:5432", Agent: c.agents[0], Storage: "drbd"},
			{Name: c.names[1], Address: "h2:5432", Agent: c.agents[1], Storage: "drbd"},
		}})
		if got := fmt.Sprint(s.Disk.Holder, " ", s.Disk.Term, " ", s.Disk.Current); got != c.want {
			t.Errorf("names %v, agents %v: holder, term and current are %q, want %q", c.names, c.agents, got, c.want)
		}
	}
}

// TestMovesAfterCrashes checks that crashes move a server only to a disk that has every commit, and only once.
func TestMovesAfterCrashes(t *testing.T) {
	now := time.Unix(1e9, 0)
	moved := func(ago time.Duration) func(*State) {
		return func(s *State) {
			s.Changes = []Change{{At: now.Add(-ago), From: "h2", To: "h1", Cause: &cause.Cause{Code: cause.CrashedTwice}}}
		}
	}
	movedByOlderLeader := func(s *State) {
		s.Changes = []Change{{At: now, From: "h2", To: "h1", Reason: "it has crashed twice within a minute; no process"}}
	}
	for name, c := range map[string]struct {
		change func(*State)
		want   bool
	}{
		"both disks are current":       {func(*State) {}, true},
		"the other disk is behind":     {func(s *State) { s.Disk.Current = []string{"h1"} }, false},
		"the other host is out":        {func(s *State) { s.Backends[1].Status = StatusDetached }, false},
		"failover is off":              {func(s *State) { s.FailoverOff = true }, false},
		"an older member may lead":     {func(s *State) { s.Format = Release100 }, false},
		"crashes have just moved it":   {moved(time.Minute), false},
		"an older leader has moved it": {movedByOlderLeader, false},
		"they did so long ago":         {moved(2 * time.Hour), true},
	} {
		s := State{
			Format: Format, Primary: "h1", Backends: []Backend{{Name: "h1"}, {Name: "h2"}},
			Disk: &diskowner.Disk{Hosts: []string{"h1", "h2"}, Holder: "h1", Term: 1, Current: []string{"h1", "h2"}},
		}
		if c.change(&s); s.MovesAfterCrashes(now) != c.want {
			t.Errorf("%s: it moves: %t", name, !c.want)
		}
	}
}
