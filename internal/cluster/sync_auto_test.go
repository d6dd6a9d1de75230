package cluster

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

func TestAutoSyncApplies(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*State)
		want   bool
	}{
		{"a primary and a standby", func(*State) {}, true},
		{"a failover is in progress", func(s *State) { s.Primary, s.Former = "", "h1" }, true},
		{"a later backend is excluded", func(s *State) { s.Backends = append(s.Backends, Backend{Name: "h3"}) }, true},
		{"a member may run 1.5.0", func(s *State) { s.Format = Release150 }, false},
		{"there has been no primary", func(s *State) { s.Primary = "" }, false},
		{"one server", func(s *State) { s.Backends = s.Backends[:1] }, false},
		{"the primary has no agent", func(s *State) { s.Backends[0].Agent = "" }, false},
		{"the standby has no agent", func(s *State) { s.Backends[1].Agent = "" }, false},
		{"the standby is excluded", func(s *State) { s.Backends[1].Preference.Async = true }, false},
		{"the names differ only in case", func(s *State) { s.Backends[1].Name = "H1" }, false},
		{"the standby is on DRBD", func(s *State) { s.Disk = &diskowner.Disk{Hosts: []string{"h2", "h9"}} }, false},
		{"the primary is on DRBD", func(s *State) { s.Disk = &diskowner.Disk{Hosts: []string{"h1", "h9"}} }, false},
	} {
		s := &State{Format: Release160, Primary: "h1", Backends: []Backend{{Name: "h1", Agent: "m1"}, {Name: "h2", Agent: "m2"}}}
		if c.change(s); s.AutoSyncApplies() != c.want {
			t.Errorf("%s: AutoSyncApplies() = %t, want %t", c.name, !c.want, c.want)
		}
	}
}

// TestFingerprintOfRule compares the fingerprints with those of release 1.5.0, whose default is off.
func TestFingerprintOfRule(t *testing.T) {
	auto := &SyncRule{Auto: true, Method: SyncAny, Standbys: 1}
	for _, c := range []struct {
		rule  *SyncRule
		level int
		want  string
	}{
		{nil, Release160, ""},
		{&SyncRule{Method: SyncFirst, Standbys: 1}, Release150, " {Strict:false Method:first Standbys:1}"},
		{&SyncRule{Strict: true, Method: SyncAny, Standbys: 2, OtherSite: true}, Release150, " {Strict:true Method:any Standbys:2 OtherSite:true}"},
		{auto, Release150, ""},
		{auto, Release160, "\nauto {Strict:false Method:any Standbys:1}"},
	} {
		if got := (&State{Format: c.level}).FingerprintInEffect("[]" + c.rule.Fingerprint()); got != "[]"+c.want {
			t.Errorf("the fingerprint of %+v at level %d is %q, want %q", c.rule, c.level, got, "[]"+c.want)
		}
	}
}

func TestAutoRuleNeedsRelease160(t *testing.T) {
	for _, auto := range []bool{false, true} {
		c := Command{Kind: KindGuarantee, Chosen: &Chosen{Rule: SyncRule{Auto: auto}}}
		if old, now := c.Known(&State{Format: Release150}), c.Known(&State{Format: Release160}); old == auto || !now {
			t.Errorf("with Auto %t, Known is %t at level 13 and %t at level 14, want %t and true", auto, old, now, !auto)
		}
	}
}

func TestHandsOver(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*State)
		want   bool
	}{
		{"h3 can replace it", func(*State) {}, true},
		{"h3 has all commits", func(s *State) { s.Sync.Standbys = []string{"h3"} }, false},
		{"h3 is down", func(s *State) { s.Backends[2].Status = StatusDown }, false},
		{"h3 is excluded", func(s *State) { s.Backends[2].Preference.Async = true }, false},
		{"the primary is down", func(s *State) { s.Backends[0].Status = StatusDown }, false},
		{"the operator manages the list", func(s *State) { s.Guarantee = nil }, false},
	} {
		s := &State{Primary: "h1", Guarantee: new(Guarantee), Sync: Sync{Standbys: []string{"h2", "h3"}}, Backends: []Backend{
			{Name: "h1", Status: StatusUp, Role: RolePrimary}, {Name: "h2", Status: StatusUp, Role: RoleStandby}, {Name: "h3", Status: StatusUp, Role: RoleStandby},
		}}
		if c.change(s); s.HandsOver("h2") != c.want {
			t.Errorf("%s: HandsOver(h2) = %t, want %t", c.name, !c.want, c.want)
		}
	}
}

// TestSyncCauseNeedsRelease160 checks that level 13 stores the text of a cause whose code it lacks.
func TestSyncCauseNeedsRelease160(t *testing.T) {
	c, old := Command{Kind: KindGuarantee, Cause: &cause.Cause{Code: cause.ReplacesOwnSyncNames}}, &State{Format: Release150}
	if got := c.For(old); c.Known(old) || !got.Known(old) || got.Reason != c.Cause.String() {
		t.Errorf("at level 13, Known = %t and For = %+v, want false and the text %q", c.Known(old), got, c.Cause)
	}
	if got := c.For(&State{Format: Release160}); got.Cause == nil {
		t.Errorf("at level 14, For = %+v, want the cause", got)
	}
}
