package cluster

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// beforeRestore returns a cluster with the primary a on timeline 2, after the given commands.
func beforeRestore(t *testing.T, commands ...Command) State {
	t.Helper()
	s := State{Format: Format, Epoch: 1, Primary: "a", SystemID: 7, Timeline: 2, Backends: []Backend{
		{Name: "a", Agent: "a", Status: StatusUp, Role: RolePrimary},
		{Name: "b", Agent: "b", Status: StatusUp, Role: RoleStandby},
		{Name: "c", Agent: "c", Status: StatusDown, Role: RoleStandby},
	}}
	for _, c := range commands {
		var err error
		c.At, c.Expect = testStart, s.Epoch
		if s, err = Apply(s, c); err != nil {
			t.Fatal(err)
		}
		s = decodeState(t, encode(t, s))
	}
	return s
}

func restoreStep(kind Kind, backend string) Command {
	return Command{Kind: kind, Backend: backend, SystemID: 7, Timeline: 3}
}

func TestRestoreRefusals(t *testing.T) {
	begin, accept := restoreStep(KindBeginRestore, "a"), restoreStep(KindAcceptRestore, "a")
	for _, c := range []struct {
		before  []Command
		command Command
		want    string
	}{
		{nil, restoreStep(KindBeginRestore, "b"), "the primary is a"},
		{[]Command{{Kind: KindBegin, Backend: "a", Operation: Switchover, Target: "b"}}, begin, "switchover is under way"},
		{[]Command{begin}, restoreStep(KindBeginRestore, "b"), "under way on a"},
		{[]Command{begin}, restoreStep(KindCancelRestore, "b"), "under way on a"},
		{[]Command{begin}, restoreStep(KindAdoptPrimary, "a"), "under way on a"},
		{[]Command{begin}, Command{Kind: KindBegin, Backend: "a", Operation: Failover}, "under way on a"},
		{[]Command{begin}, Command{Kind: KindAcceptRestore, Backend: "a", SystemID: 7, Timeline: 2}, "after timeline 2"},
		{[]Command{begin}, Command{Kind: KindAcceptRestore, Backend: "a", SystemID: 8, Timeline: 3}, "of system 7"},
		{[]Command{begin, accept}, restoreStep(KindDiscardRestore, "a"), "no restore"},
	} {
		s := beforeRestore(t, c.before...)
		c.command.Expect = s.Epoch
		if _, err := Apply(s, c.command); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("after %v, Apply(%v) = %v, want %q", c.before, c.command, err, c.want)
		}
	}
}

func TestRestoreRefusesDRBD(t *testing.T) {
	s := beforeRestore(t)
	s.Disk = new(diskowner.Disk)
	const want = `a DRBD disk or a server without an agent; see "Recovery by hand"`
	if _, err := Apply(s, restoreStep(KindBeginRestore, "a")); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("Apply = %v, want %q", err, want)
	}
}

func TestRestoreEnds(t *testing.T) {
	begin, down := restoreStep(KindBeginRestore, "a"), Command{Kind: KindSetStatus, Backend: "a", Status: StatusDown}
	for want, commands := range map[string][]Command{
		"waiting recovering! recovering! starts a": {begin, restoreStep(KindAcceptRestore, "a")},
		"waiting waiting down starts a":            {begin, restoreStep(KindCancelRestore, "a")},
		"detached! waiting down":                   {begin, {Kind: KindCancelRestore, Backend: "a", Forced: true}},
		"detached! waiting recovering! starts b":   {down, restoreStep(KindBeginRestore, "b"), restoreStep(KindAcceptRestore, "b")},
		"down waiting down":                        {down, restoreStep(KindBeginRestore, "b"), restoreStep(KindCancelRestore, "b")},
	} {
		s := beforeRestore(t, commands...)
		var words []string
		for _, b := range s.Backends {
			words = append(words, b.Status.String()+map[bool]string{true: "!"}[b.Rebuild])
		}
		if s.Operation != nil {
			words = append(words, "starts", s.Operation.Old)
		}
		if got := strings.Join(words, " "); got != want || s.Restore != nil {
			t.Errorf("%v result in %q and the restore %v, want %q and none", commands, got, s.Restore, want)
		}
	}
}

func TestHistoryShowsTheLossOfARestore(t *testing.T) {
	s := beforeRestore(t, restoreStep(KindBeginRestore, "a"), restoreStep(KindAcceptRestore, "a"), restoreStep(KindAdoptPrimary, "a"))
	if got := s.Changes[0]; got.Lost != nil || got.UnknownCause == nil {
		t.Errorf("the change is %+v, want an unknown loss", got)
	}
}

// TestBeginOfARestore begins a restore on h2, after the primary has gone down.
func TestBeginOfARestore(t *testing.T) {
	checkSceneRefusals(t, func(s *scene) {
		s.Backend("h1").Status, s.command = StatusDown, Command{Kind: KindBeginRestore, Backend: "h2"}
	}, []sceneRow[string]{
		{"nothing else is under way", nil, ""},
		{"a failover seeks a candidate", (*scene).beginFailover, ""},
		{"a failover has just begun", func(s *scene) { s.apply(Command{Kind: KindBegin, Operation: Failover, Backend: "h1"}) }, "failover is under way"},
		{"the server needs a rebuild", func(s *scene) { s.apply(Command{Kind: KindMarkRebuild, Backend: "h2"}) }, "h2 has not been rebuilt"},
		{"the server is being rebuilt", func(s *scene) { s.apply(Command{Kind: KindRecover, Backend: "h2"}) }, "h2 has not been rebuilt"},
		{"an upgrade is complete", func(s *scene) { s.Upgrade = &Upgrade{Committed: true} }, ""},
		{"no standby has the new version", func(s *scene) { s.Upgrade = &Upgrade{Committed: true, Old: &OldVersion{}} }, "since the major upgrade"},
		{"an upgrade has set a server aside", func(s *scene) { s.Upgrade = &Upgrade{SetAside: "h3"} }, "since the major upgrade"},
	})
}

func TestDetachDuringARestore(t *testing.T) {
	checkSceneRefusals(t, func(s *scene) { s.apply(Command{Kind: KindBeginRestore, Backend: "h1"}) }, []sceneRow[string]{
		{"the restored server", func(s *scene) { s.command = Command{Kind: KindDetach, Backend: "h1"} }, "a restore is under way"},
		{"another server", func(s *scene) { s.command = Command{Kind: KindDetach, Backend: "h2"} }, ""},
	})
}

func TestRestoreGivesUpRebuilds(t *testing.T) {
	s := newScene(t)
	s.apply(Command{Kind: KindRecover, Backend: "h2"}, Command{Kind: KindBeginRestore, Backend: "h1"})
	if b := s.Backend("h2"); b.Status != StatusWaiting || b.Recovery != nil {
		t.Errorf("h2 is %+v, want it waiting without a rebuild", b)
	}
}
