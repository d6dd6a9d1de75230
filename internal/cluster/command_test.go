package cluster

import (
	"errors"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// TestLevelOfACommand checks that a command is known from the release that introduced its fields, and not before.
func TestLevelOfACommand(t *testing.T) {
	for level, commands := range map[int][]Command{
		0: {
			{Kind: KindBegin},
			{Kind: KindClearPrimary},
			{Kind: KindMarkRebuild},
			{Kind: KindSetFailover, Off: true},
			{Kind: KindDetach, Reason: "ordered"},
		},
		Release020: {
			{Kind: KindTrouble}, {Kind: KindFault}, {Kind: KindLoss}, {Kind: KindLoss, Lost: &Loss{}, Reason: "rewound"},
		},
		Release100: {
			{Kind: KindLoss, Reason: "unknown"}, {Kind: KindAdvance, Chosen: &Chosen{}},
		},
		Release101: {
			{Kind: KindAdoptPrimary, Override: true}, {Kind: KindMarkRebuild, Off: true}, {Kind: KindCatchUp, CatchUp: &CatchUp{}},
		},
		Release110: {
			{Kind: KindClearPrimary, Override: true},
			{Kind: KindMarks, Marks: &Marks{}},
			{Kind: KindBegin, Upgrade: &Upgrade{}},
			{Kind: KindBegin, Cause: &cause.Cause{Code: cause.Ordered}},
		},
		Release120: {
			{Kind: KindGuarantee, Chosen: &Chosen{Rule: SyncRule{OtherSite: true}}},
			{Kind: KindCatchUp, CatchUp: &CatchUp{Limited: true}},
			{Kind: KindCatchUp, CatchUp: &CatchUp{Limited: true, Near: true}},
			{Kind: KindTrouble, Cause: &cause.Cause{Inner: &cause.Cause{Code: cause.RefusesLogins}}},
			{Kind: KindBegin, Upgrade: &Upgrade{Shared: &Shared{}}},
			{Kind: KindBegin, Upgrade: &Upgrade{Link: "h2"}},
			{Kind: KindAdvance, Upgrade: &Upgrade{Crashed: true}},
		},
		Release130: {
			{Kind: KindBegin, Override: true},
			{Kind: KindCatchUp, CatchUp: &CatchUp{Limited: true, Sooner: true}},
			{Kind: KindCatchUp, CatchUp: &CatchUp{Limited: true, Named: true}},
		},
		Release150: {{Kind: KindMarks, Marks: &Marks{Commits: &Commits{}}}},
	} {
		for _, c := range commands {
			if !c.Known(&State{Format: level}) || c.Known(&State{Format: level - 1}) {
				data, _ := EncodeCommand(c) // All kinds above are known.
				t.Errorf("%s requires level %d, want %d", data, c.requiredFormat(), level)
			}
		}
	}
}

func TestCauseIsStoredAsTextUntilItsCodeIsKnown(t *testing.T) {
	for _, tt := range []struct {
		code  cause.Code
		level int
		want  bool // the command keeps the code
	}{
		{cause.Ordered, Release101, false},
		{cause.Ordered, Release110, true},
		{cause.CertificateRejected, Release110, false},
		{cause.CertificateRejected, Release120, true},
		{cause.OldDataGone, Release140, false},
		{cause.OldDataGone, Release150, true},
		{cause.Quoted, Format, false},
	} {
		c := Command{Kind: KindTrouble, Cause: &cause.Cause{Code: tt.code}}.For(&State{Format: tt.level})
		if got := c.Cause != nil; got != tt.want {
			t.Errorf("%s at level %d: stored as a code = %t, want %t", tt.code, tt.level, got, tt.want)
		}
	}
}

func TestKindOfANewerVersionIsNotEncoded(t *testing.T) {
	if _, err := EncodeCommand(Command{Kind: Kind(len(kindNames))}); !errors.Is(err, ErrUnknown) {
		t.Errorf("EncodeCommand = %v, want ErrUnknown", err)
	}
}

func TestCommandTextOmitsEmptyDetails(t *testing.T) {
	for _, tt := range []struct {
		c    Command
		want string
	}{
		{Command{Kind: KindAdvance, Phase: PhaseRestart}, "advance to restart"},
		{Command{Kind: KindAdvance, Phase: PhaseRestart, Upgrade: &Upgrade{}}, "advance to restart"},
		{Command{Kind: KindAdvance, Phase: PhaseRestart, Upgrade: &Upgrade{Crashed: true}}, "advance to restart after a crash"},
		{Command{Kind: KindAdvance, Phase: PhasePromote, Slots: &SlotPlan{}}, "advance to promote"},
		{Command{Kind: KindAdvance, Phase: PhasePromote, Slots: &SlotPlan{Lose: []string{"a"}}}, "advance to promote, without the slots a"},
		{cmdFor(KindDisk, "h1"), "disk h1"},
		{cmdDisk(""), "disk h1"},
		{cmdDisk("h2"), "disk h1: only the disk of h2 receives writes"},
	} {
		if got := tt.c.String(); got != tt.want {
			t.Errorf("String() = %q, want %q", got, tt.want)
		}
	}
}
