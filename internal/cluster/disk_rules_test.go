package cluster

import (
	"fmt"
	"testing"
	"time"
)

// cmdDisk returns the report of h1 in its first term. If on is empty, both disks receive writes.
func cmdDisk(on string) Command {
	return Command{Kind: KindDisk, Backend: "h1", Disk: &DiskChange{Term: 1, On: on, Seen: 100}}
}

func TestShares(t *testing.T) {
	s := newApplyRule(t, nil).onDisk().from
	for hosts, want := range map[[2]string]bool{{"h1", "h2"}: true, {"h1", "h1"}: false, {"h1", "h3"}: false, {"h3", "h1"}: false} {
		if got := s.Shares(hosts[0], hosts[1]); got != want {
			t.Errorf("Shares%v = %t, want %t", hosts, got, want)
		}
	}
}

func TestDiskReports(t *testing.T) {
	r := newApplyRule(t, nil).onDisk()
	r.refuses("the sender is a streaming standby", "does not share", Command{Kind: KindDisk, Backend: "h3", Disk: &DiskChange{Term: 1}})
	r.refuses("the report is missing", "does not share", cmdFor(KindDisk, "h1"))
	r.records("the other disk has caught up", cmdDisk(""), EventDiskCurrent)
	r.after(cmdDisk("")).records("that report is repeated", cmdDisk(""))
	r.records("the owner continues alone again, which outdates earlier reports", cmdDisk("h1"), EventDiskBehind)
}

func TestDiskProblems(t *testing.T) {
	show := func(problems func(*State) []Problem) func(*State) any {
		return func(s *State) any {
			var all []string
			for _, p := range problems(s) {
				all = append(all, fmt.Sprint(p.Backend, " since ", p.Since.Format(time.TimeOnly)))
			}
			return all
		}
	}
	r := newApplyRule(t, show((*State).disksBehind)).onDisk()
	r.gives("both disks are up to date", "[]", cmdDisk(""))
	r.gives("one has fallen behind before other events", "[h2 since 00:00:03]", cmdDisk(""), cmdDisk("h1"), cmdStatus("h2", StatusDown))
	renamed := r.reconfigure(func(all []Spec) []Spec {
		all[1].Name, all[1].Agent = "h4", "h4"
		return all
	})
	r.gives("a new host replaces the one that fell behind", "[h4 since 00:00:00]", cmdDisk(""), cmdDisk("h1"), renamed)

	r = r.after(cmdFailover(), cmdAdvance(PhaseDetach), cmdFor(KindAcceptLoss, "h3"), cmdPromote("h3"))
	r.gives("no disk is behind one that is set aside", "[]")
	r = r.showing(func(s *State) any { return len(s.disksAside()) })
	r.gives("the standby is still being promoted", 0)
	r.gives("it is the primary", 1, cmdAdopt("h3", 4))
	r.gives("it fails in turn", 1, cmdAdopt("h3", 4), Command{Kind: KindBegin, Operation: Failover, Backend: "h3"})
	newApplyRule(t, r.show).onDisk().gives("the disk has an owner", 0)
}

func TestDiskHostsAreMatchedByAgentFirst(t *testing.T) {
	s := newApplyRule(t, nil).onDisk().from
	for situation, tt := range map[string]struct {
		second Backend
		first  string
		want   string
	}{
		"a new host replaces the second":            {Backend{Name: "h4", Agent: "h4"}, "h1", "map[h1:h1]"},
		"a new host gets the old name of the first": {Backend{Name: "h1", Agent: "h4"}, "a", "map[h1:a]"},
		"the streaming standby replaces the second": {Backend{Name: "h3", Agent: "h3"}, "h1", "map[h1:h1]"},
	} {
		e := edit{State: s}
		e.Backends = []Backend{{Name: tt.first, Agent: "h1"}, tt.second}
		if got := fmt.Sprint(e.hostNames(s.Backends, names(e.Backends))); got != tt.want {
			t.Errorf("%s: hostNames = %s, want %s", situation, got, tt.want)
		}
	}
}

func TestOperatorReturnsToTheOutdatedDisk(t *testing.T) {
	newApplyRule(t, func(s *State) any { return s.Disk.Standby }).onDisk().
		after(cmdFailover(), cmdAdvance(PhaseDetach), cmdFor(KindAcceptLoss, "h2"), cmdPromote("h2"), cmdFor(KindAcceptLoss, "h3")).
		gives("the last command names the host that owns the disk", "", cmdFor(KindAcceptLoss, "h2"))
}

func TestAcceptanceOfALostDiskExpires(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.lossAccepted("h2") }).onDisk().after(cmdStatus("h1", StatusDown))
	accept := cmdFor(KindAcceptLoss, "h2")
	r.gives("the operator has named the host", true, accept)
	r.gives("the operator has named a standby", false, cmdFor(KindAcceptLoss, "h3"))
	r.gives("another event concerns the host", false, cmdStatus("h2", StatusDown))
	r.gives("the primary has returned since", false, accept, cmdAdopt("h1", 3))
	r.gives("the disks have been in sync since", false, accept, cmdDisk(""))
}

func TestCrashesMoveOnlyToAnotherDiskHost(t *testing.T) {
	r := newApplyRule(t, func(s *State) any { return s.MovesAfterCrashes(testStart.Add(time.Minute)) })
	r.gives("there is no DRBD disk", false)
	r.gives("the disk has one host", false, r.reconfigure(func(all []Spec) []Spec {
		all[0].Storage = "drbd"
		return all
	}))
	r.onDisk().gives("the last move had another cause", true, cmdDisk(""), cmdFailover(), cmdAdvance(PhaseDetach), cmdPromote("h2"), cmdAdopt("h2", 3))
}
