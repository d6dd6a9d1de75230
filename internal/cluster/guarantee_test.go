package cluster

import (
	"strings"
	"testing"
	"time"
)

// TestGuarantee checks that State.Sync covers the old and the new standbys during a change, and that an
// accepted loss applies to one failover only.
func TestGuarantee(t *testing.T) {
	s := State{Format: Format, Epoch: 1, Primary: "h1", Timeline: 1, SystemID: 7, Backends: []Backend{
		{Name: "h1", Status: StatusUp, Role: RolePrimary}, {Name: "h2", Status: StatusUp, Role: RoleStandby}, {Name: "h3", Status: StatusUp, Role: RoleStandby},
	}}
	rule := SyncRule{Method: SyncFirst, Standbys: 1}
	by := func(names ...string) Command {
		return Command{Kind: KindGuarantee, Chosen: &Chosen{Rule: rule, Num: min(1, len(names)), Names: names}}
	}
	for i, step := range []struct {
		c       Command
		want    string // expected State.Sync
		setting string
		refused string
	}{
		{c: by("h1"), refused: "cannot wait for"},
		{c: by("h2"), want: "first 1 of [h2]", setting: `FIRST 1 ("h2")`},
		{c: Command{Kind: KindInForce}, want: "first 1 of [h2]", setting: `FIRST 1 ("h2")`},
		{c: by("h3"), want: "any 1 of 2 [h2 h3]", setting: `FIRST 1 ("h3")`},
		{c: Command{Kind: KindInForce}, want: "first 1 of [h3]", setting: `FIRST 1 ("h3")`},
		{c: by(), want: "first 1 of [h3]"},
		{c: Command{Kind: KindInForce}, refused: "no synchronous standby is chosen"},
		{c: by("h2"), want: "any 1 of 2 [h2 h3]", setting: `FIRST 1 ("h2")`},
		{c: Command{Kind: KindAcceptLoss, Backend: "h2"}, refused: "has not failed"},
		{c: Command{Kind: KindSetStatus, Backend: "h1", Status: StatusDown}, want: "any 1 of 2 [h2 h3]", setting: `FIRST 1 ("h2")`},
		{c: Command{Kind: KindAcceptLoss, Backend: "h3"}, want: "any 1 of 2 [h2 h3]", setting: `FIRST 1 ("h2")`},
		{c: Command{Kind: KindSetStatus, Backend: "h1", Status: StatusUp}, want: "any 1 of 2 [h2 h3]", setting: `FIRST 1 ("h2")`},
		// promoted by hand
		{c: Command{Kind: KindAdoptPrimary, Backend: "h1", Timeline: 2, SystemID: 7}, want: "first 1 of []", setting: `FIRST 1 ("h2")`},
	} {
		step.c.Expect, step.c.At = s.Epoch, testStart.Add(time.Duration(i)*time.Second)
		next, err := Apply(s, step.c)
		if step.refused != "" {
			if err == nil || !strings.Contains(err.Error(), step.refused) {
				t.Errorf("%s: %v, want %q", step.c, err, step.refused)
			}
			continue
		}
		if err != nil {
			t.Fatalf("%s: %v", step.c, err)
		}
		if s = decodeState(t, encode(t, next)); s.Sync.String() != step.want || s.Guarantee.Setting() != step.setting {
			t.Errorf("after %s: %s, %s", step.c, s.Sync, s.Guarantee.Setting())
		}
	}
	if s.Guarantee.Accepted != "" {
		t.Error("the next failover would lose what it need not")
	}
	if s.Guarantee.Suspended.IsZero() {
		t.Error("nobody is known to have what was written without a standby")
	}
}

// TestMoreStandbys checks that a synchronous standby still counts as having all commits when a second one is
// added, unless either of them may confirm a commit alone.
func TestMoreStandbys(t *testing.T) {
	for method, want := range map[SyncMethod]string{SyncFirst: "first 1 of [h2]", SyncAny: "any 1 of 2 [h2 h3]"} {
		s := State{Format: Format, Epoch: 1, Primary: "h1", Timeline: 1, SystemID: 7, Backends: []Backend{
			{Name: "h1", Status: StatusUp, Role: RolePrimary}, {Name: "h2", Status: StatusUp, Role: RoleStandby}, {Name: "h3", Status: StatusUp, Role: RoleStandby},
		}}
		both := &Chosen{Rule: SyncRule{Method: method, Standbys: 2}, Num: 2, Names: []string{"h2", "h3"}}
		if method == SyncAny {
			both.Rule.Standbys, both.Num = 1, 1
		}
		for _, c := range []Command{
			{Kind: KindGuarantee, Chosen: &Chosen{Rule: SyncRule{Method: method, Standbys: 1}, Num: 1, Names: []string{"h2"}}},
			{Kind: KindInForce},
			{Kind: KindGuarantee, Chosen: both},
		} {
			var err error
			c.Expect = s.Epoch
			if s, err = Apply(s, c); err != nil {
				t.Fatal(err)
			}
		}
		if s.Sync.String() != want {
			t.Errorf("%s: %s, want %s", method, s.Sync, want)
		}
		s, err := Apply(s, Command{Kind: KindInForce, Expect: s.Epoch, At: testStart})
		if complete := !s.Guarantee.By("h3").Since.IsZero(); err != nil || complete != (method == SyncFirst) {
			t.Errorf("%s: %v, h3 has all: %t", method, err, complete)
		}
	}
}

// TestCopiedWhileOthersAreChosen checks that rebuilding h2 suspends the Guarantee while its successor h3 has
// not caught up. Only h2's old data was known to have all commits.
func TestCopiedWhileOthersAreChosen(t *testing.T) {
	rule := SyncRule{Method: SyncFirst, Standbys: 1}
	s := State{Format: Format, Epoch: 1, Primary: "h1", Timeline: 1, SystemID: 7, Backends: []Backend{
		{Name: "h1", Status: StatusUp, Role: RolePrimary}, {Name: "h2", Agent: "m2", Status: StatusUp, Role: RoleStandby}, {Name: "h3", Status: StatusUp, Role: RoleStandby},
	}}
	for _, c := range []Command{
		{Kind: KindGuarantee, Chosen: &Chosen{Rule: rule, Num: 1, Names: []string{"h2"}}},
		{Kind: KindInForce},
		{Kind: KindRecover, Backend: "h2"},
		{Kind: KindGuarantee, Chosen: &Chosen{Rule: rule, Num: 1, Names: []string{"h3"}}},
		{Kind: KindRecovered, Backend: "h2"},
	} {
		var err error
		c.Expect, c.At = s.Epoch, testStart
		if s, err = Apply(s, c); err != nil {
			t.Fatal(err)
		}
	}
	if s.Guarantee.AtStake("h1") == "" {
		t.Error("a failover may lose what the old data of h2 had confirmed")
	}
}

// TestAcceptedIsWithdrawn checks that a promote --accept-loss does not stay pending for a later failover.
func TestAcceptedIsWithdrawn(t *testing.T) {
	lost := State{Format: Format, Epoch: 1, Primary: "h1", Timeline: 1, SystemID: 7, Guarantee: &Guarantee{}, Backends: []Backend{
		{Name: "h1", Status: StatusDown, Role: RolePrimary}, {Name: "h2", Status: StatusUp, Role: RoleStandby},
	}}
	accept := Command{Kind: KindAcceptLoss, Backend: "h2"}
	for _, after := range []Command{{Kind: KindDetach, Backend: "h2"}, {Kind: KindSetFailover, Off: true}, {Kind: KindSetStatus, Backend: "h1", Status: StatusUp}} {
		s, err := Apply(lost, accept)
		if err != nil || s.Guarantee.Accepted != "h2" {
			t.Fatalf("%v, accepted %q", err, s.Guarantee.Accepted)
		}
		if s, err = Apply(s, after); err != nil || s.Guarantee.Accepted != "" {
			t.Errorf("after %s: %v, accepted %q", after, err, s.Guarantee.Accepted)
		}
	}
	lost.FailoverOff = true
	if _, err := Apply(lost, accept); err == nil || !strings.Contains(err.Error(), "failover is off") {
		t.Errorf("with failover off: %v", err)
	}
}
