package cluster

import (
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// TestApplyKeepsInvariants applies random commands and checks after each one that:
//   - the invariants of State.check hold
//   - the epoch increases by one if the state changed, and stays the same otherwise
//   - a rejected command changes nothing
//   - the previous state is not modified
//   - encoding and decoding every command and state gives the same result
//   - the transition satisfies the rules that ledger checks
func TestApplyKeepsInvariants(t *testing.T) {
	reached := make(map[Phase]bool)
	reach := func(s *State) {
		if s.Operation != nil {
			reached[s.Operation.Phase] = true
		}
	}
	check := func(t *rapid.T) {
		s := drawStart(t)
		l := ledger{rebuild: make(map[string]bool)}
		now := testStart
		for range rapid.IntRange(1, 100).Draw(t, "steps") {
			now = now.Add(time.Second)
			c := drawCommand(t, &s)
			c.At = now
			before := encode(t, s)
			next, err := Apply(s, c)
			if got := encode(t, s); got != before {
				t.Fatalf("%v wrote to its argument:\n%s\n%s", c, before, got)
			}
			after := encode(t, next)
			switch {
			case err != nil && after != before:
				t.Fatalf("%v was refused (%v), but changed the state", c, err)
			case after == before && next.Epoch != s.Epoch:
				t.Fatalf("%v changed nothing but the epoch", c)
			case after != before && next.Epoch != s.Epoch+1:
				t.Fatalf("%v: epoch %d after %d", c, next.Epoch, s.Epoch)
			}
			if err := next.check(); err != nil {
				t.Fatalf("%v: %v", c, err)
			}
			replayed, replayErr := Apply(decodeState(t, before), roundTrip(t, c))
			if got := encode(t, replayed); got != after || (replayErr == nil) != (err == nil) {
				t.Fatalf("%v: the bytes of it make another state:\n%s\n%s", c, after, got)
			}
			if got := encode(t, decodeState(t, after)); got != after {
				t.Fatalf("%v: a snapshot became another state:\n%s\n%s", c, after, got)
			}
			l.step(t, &s, c, &next)
			reach(&s)
			s = next
			reach(&s)
		}
	}
	// Only one sequence in twenty reaches the last phase, so a hundred sequences may miss it.
	const phases = int(PhaseConvert-PhaseCheckpoint) + 1
	for round := 0; round == 0 || len(reached) < phases && round < 20 && !t.Failed(); round++ {
		rapid.Check(t, check)
	}
	if len(reached) < phases && !t.Failed() {
		t.Errorf("the generator is too weak: the sequences reached only the phases %v", slices.Collect(maps.Keys(reached)))
	}
}

// ledger tracks facts about earlier states that the current State does not contain.
type ledger struct {
	operation uint64          // ID of the last operation
	rebuild   map[string]bool // backends that were marked to be rebuilt and have not been rebuilt or removed since
}

func (l *ledger) step(t *rapid.T, s *State, c Command, next *State) {
	if c.Kind == KindUpgraded && next.Epoch != s.Epoch {
		l.upgraded(t, s, c, next)
		return
	}
	if next.Timeline < s.Timeline || next.Timeline == s.Timeline && len(next.History) > 0 && len(s.History) > 0 && !reflect.DeepEqual(next.History, s.History) {
		t.Fatalf("%v: timeline %d %v after %d %v", c, next.Timeline, next.History, s.Timeline, s.History)
	}
	if s.SystemID != 0 && next.SystemID != s.SystemID {
		t.Fatalf("%v: system identifier %d after %d", c, next.SystemID, s.SystemID)
	}
	if next.Restore != nil && (next.Primary != "" || next.Operation != nil) {
		t.Fatalf("%v: a restore has the primary %q and the operation %+v, want neither", c, next.Primary, next.Operation)
	}
	l.operations(t, s, c, next)
	l.marks(t, c, next.Epoch != s.Epoch, next)
	primaryChange(t, s, c, next)
	if s.Format != 0 && next.Format < s.Format {
		t.Fatalf("%v: format %d after %d", c, next.Format, s.Format)
	}
}

// upgraded checks that only a conversion is committed, and that no server of the old version remains in use (S14).
func (l *ledger) upgraded(t *rapid.T, s *State, c Command, next *State) {
	o := s.Operation
	if o == nil || o.Phase != PhaseConvert || c.Expect != s.Epoch || next.SystemID == s.SystemID {
		t.Fatalf("%v committed %+v", c, o)
	}
	for _, b := range next.Backends {
		if b.Name != o.Old && !next.Shares(o.Old, b.Name) {
			l.rebuild[b.Name] = true
		}
	}
	l.marks(t, c, true, next)
}

// operations checks that only one operation runs at a time, that no ID is reused, and that each step is
// applied at the epoch on which it was decided (S3).
func (l *ledger) operations(t *rapid.T, s *State, c Command, next *State) {
	o, n := s.Operation, next.Operation
	switch {
	case o == nil && n == nil:
	case s.Restore != nil && next.Restore == nil && n.Phase == PhaseRestart && n.Old == s.Restore.Backend:
	case c.Kind == KindBeginRestore && n == nil && o.Phase == PhaseDetach:
	case o == nil:
		if n.ID <= l.operation || c.Kind != KindBegin || n.Phase != PhaseBarrier && n.Phase != PhaseDrain && n.Phase != PhaseCheckpoint {
			t.Fatalf("%v: operation %+v began after %d", c, *n, l.operation)
		}
		l.operation = n.ID
	case n == nil:
		if c.Kind != KindAdoptPrimary && c.Kind != KindEnd {
			t.Fatalf("%v ended %+v", c, *o)
		}
		if c.Kind == KindEnd && (c.Expect != s.Epoch || o.Phase == PhasePromote) {
			t.Fatalf("%v gave %+v up", c, *o)
		}
	case o.ID != n.ID || o.Old != n.Old || !o.Began.Equal(n.Began):
		t.Fatalf("%v: %+v after %+v", c, *n, *o)
	case o.Phase != n.Phase || o.Candidate != n.Candidate || o.Kind != n.Kind:
		if c.Expect != s.Epoch || c.Kind != KindAdvance && c.Kind != KindAbandon {
			t.Fatalf("%v: %+v after %+v", c, *n, *o)
		}
		if n.Phase == PhaseCheckpoint || n.Phase == PhaseDrain && o.Phase != PhaseCheckpoint || n.Phase == PhaseBarrier && o.Phase != PhaseDrain {
			t.Fatalf("%v went back: %+v after %+v", c, *n, *o)
		}
	}
	if n.BarrierBegun() && (next.Primary != "" || next.Former != n.Old) {
		t.Fatalf("%v: in %s the primary is %q, was %q", c, n.Phase, next.Primary, next.Former)
	}
}

// marks checks that a server with diverged WAL becomes neither a candidate nor the primary until it is
// rebuilt or removed from the configuration (S6).
func (l *ledger) marks(t *rapid.T, c Command, changed bool, next *State) {
	if c.Kind == KindRecovered {
		if b := next.Backend(c.Backend); b != nil && b.Status == StatusWaiting {
			delete(l.rebuild, c.Backend)
		}
	}
	if c.Kind == KindAbandon && changed && !next.OnDisk(c.Backend) { // a DRBD host has no WAL of its own
		l.rebuild[c.Backend] = true
	}
	for name := range l.rebuild {
		b := next.Backend(name)
		switch {
		case b == nil:
			delete(l.rebuild, name)
		case !b.Rebuild:
			t.Fatalf("%v took the mark of %s", c, name)
		case b.Status == StatusUp || next.Primary == name || next.Operation != nil && next.Operation.Candidate == name:
			t.Fatalf("%v: %s must be rebuilt and is used: %+v", c, name, *b)
		}
	}
	for i := range next.Backends {
		if next.Backends[i].Rebuild {
			l.rebuild[next.Backends[i].Name] = true
		}
	}
}

// primaryChange checks that only the last primary, or the other host of its DRBD disk, becomes the primary on the
// recorded timeline. Any other new primary must be on a newer timeline. During an operation it must be the
// candidate (S2, S6).
func primaryChange(t *rapid.T, s *State, c Command, next *State) {
	last := s.LastPrimary()
	if next.Primary == "" || next.Primary == s.Primary {
		return
	}
	if c.Kind != KindAdoptPrimary {
		t.Fatalf("%v made %s the primary", c, next.Primary)
	}
	sameData := next.Primary == last || s.Shares(last, next.Primary)
	if last != "" && !sameData && next.Timeline <= s.Timeline {
		t.Fatalf("%v: %s is the primary on timeline %d after %s on %d", c, next.Primary, next.Timeline, last, s.Timeline)
	}
	o := s.Operation
	if o != nil && (o.Phase != PhasePromote || next.Primary != o.Candidate || next.Timeline <= s.Timeline && !sameData) &&
		(o.Phase != PhaseRestart || next.Primary != o.Old || next.Timeline != s.Timeline) {
		t.Fatalf("%v: %s is the primary in %+v", c, next.Primary, *o)
	}
}

// drawStart draws an empty cluster, a working one, or one that is being upgraded.
func drawStart(t *rapid.T) State {
	s := State{Format: Format}
	if rapid.IntRange(0, 3).Draw(t, "empty") == 0 {
		return s
	}
	storage := rapid.SampledFrom([]string{"", "", "drbd"}).Draw(t, "storage") // with "drbd", a and b share a disk
	for _, c := range []Command{
		{Kind: KindConfigure, Backends: []Spec{{Name: "a", Agent: "a", Storage: storage}, {Name: "b", Agent: "b", Storage: storage}, {Name: "c"}}, Addresses: []string{"v"}},
		{Kind: KindAdoptPrimary, Backend: "a", Timeline: 1, SystemID: 7},
		{Kind: KindSetStatus, Backend: "b", Status: StatusUp},
		{Kind: KindSetRole, Backend: "b", Role: RoleStandby},
		{Kind: KindSetStatus, Backend: "c", Status: StatusUp},
		{Kind: KindSetRole, Backend: "c", Role: RoleStandby},
	} {
		next, err := Apply(s, c)
		if err != nil {
			t.Fatalf("%v: %v", c, err)
		}
		s = next
	}
	if storage == "" && rapid.IntRange(0, 2).Draw(t, "upgrading") == 2 {
		return stoppedForUpgrade(t, s)
	}
	return s
}

// stoppedForUpgrade begins an upgrade and advances it to PhaseStop, which few random sequences do.
func stoppedForUpgrade(t *rapid.T, s State) State {
	for _, c := range []Command{
		{Kind: KindBegin, Operation: MajorUpgrade, Backend: "a", Target: "b", Upgrade: &Upgrade{Version: 18, MaxPause: time.Minute}},
		{Kind: KindAdvance, Phase: PhaseDrain},
		{Kind: KindAdvance, Phase: PhaseBarrier},
		{Kind: KindAdvance, Phase: PhaseStop},
	} {
		c.Expect = s.Epoch
		next, err := Apply(s, c)
		if err != nil {
			t.Fatalf("%v: %v", c, err)
		}
		s = next
	}
	return s
}

// drawCommand draws a command of any kind. It favors commands that the state may allow, because the late
// phases would never be reached otherwise.
func drawCommand(t *rapid.T, s *State) Command {
	c := Command{
		Kind:    Kind(rapid.IntRange(int(KindConfigure), len(kindNames)-1).Draw(t, "kind")),
		Backend: rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "backend"),
		Reason:  rapid.SampledFrom([]string{"", "because"}).Draw(t, "reason"),
		Expect:  rapid.SampledFrom([]uint64{0, 0, s.Epoch, s.Epoch, s.Epoch + 1}).Draw(t, "expect"),
	}
	if s.Operation == nil && s.Primary != "" && rapid.IntRange(0, 4).Draw(t, "begin") == 0 {
		c.Kind = KindBegin
	}
	if o := s.Operation; o != nil && rapid.IntRange(0, 3).Draw(t, "aside") > 0 {
		drawStep(t, s, o, &c)
		return c
	}
	switch c.Kind {
	case KindConfigure:
		drawLists(t, &c)
	case KindSetStatus:
		c.Status = Status(rapid.IntRange(int(StatusUnknown), int(StatusRecovering)).Draw(t, "status"))
	case KindSetRole:
		c.Role = Role(rapid.IntRange(int(RoleUnknown), int(RoleStandby)).Draw(t, "role"))
	case KindAdoptPrimary, KindUpgraded:
		drawAdoption(t, s, &c)
	case KindBegin:
		c.Operation = OperationKind(rapid.IntRange(int(OperationUnknown), int(MajorUpgrade)).Draw(t, "operation"))
		c.Upgrade = &Upgrade{Version: 18, MaxPause: time.Minute}
		c.Target = rapid.SampledFrom([]string{"", "a", "b", "c"}).Draw(t, "target")
		if rapid.Bool().Draw(t, "of the primary") && s.LastPrimary() != "" {
			c.Backend = s.LastPrimary()
			for i := range s.Backends {
				if b := &s.Backends[i]; b.Status == StatusUp && b.Role == RoleStandby && rapid.Bool().Draw(t, "is target") {
					c.Operation, c.Target = rapid.SampledFrom([]OperationKind{Switchover, MajorUpgrade}).Draw(t, "planned"), s.Backends[i].Name
				}
			}
		}
	case KindDowngrade:
		c.Due = rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "c"}), 1, 3).Draw(t, "with old data")
	case KindRestart, KindRestartStandby:
		c.Off = rapid.Bool().Draw(t, "off")
	case KindAdvance:
		c.Phase = Phase(rapid.IntRange(int(PhaseUnknown), int(PhaseConvert)).Draw(t, "phase"))
	case KindTolerance:
		c.Tolerance = time.Duration(rapid.IntRange(-1, 2).Draw(t, "tolerance")) * time.Second
	case KindMaxLoss:
		c.MaxLoss = time.Duration(rapid.IntRange(-1, 2).Draw(t, "limit")) * time.Minute
	case KindNetworks:
		c.Member = rapid.SampledFrom([]string{"", "a", "b"}).Draw(t, "member")
		c.Networks = rapid.SampledFrom([][]netip.Prefix{nil, {netip.MustParsePrefix("10.0.0.0/24"), netip.MustParsePrefix("fd00::/64")}}).Draw(t, "networks")
	case KindDamaged:
		c.Off = rapid.Bool().Draw(t, "off")
	case KindSilences:
		c.Silences = rapid.SampledFrom([][]Silence{nil, {{Member: "h1", ID: 1, Kind: SilenceDisk, For: time.Second}}}).Draw(t, "silences")
	case KindSites:
		c.Sites = rapid.SampledFrom([]map[string]string{nil, {"h1": ""}, {"h1": "east"}, {"h1": "east", "h2": "west"}}).Draw(t, "sites")
	case KindHold:
		c.Address = rapid.SampledFrom([]string{"v", "w"}).Draw(t, "address")
		c.Member = rapid.SampledFrom([]string{"", "h1", "h2"}).Draw(t, "member")
	case KindSync:
		c.Sync.Method = SyncMethod(rapid.IntRange(int(SyncNone), int(SyncAny)).Draw(t, "method"))
		if c.Sync.Method != SyncNone {
			c.Sync.Num = 1
			c.Sync.Standbys = rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "c", "d"}), 1, 2).Draw(t, "standbys")
		}
	case KindGuarantee:
		names := rapid.SampledFrom([][]string{nil, {"a"}, {"b"}, {"b", "c"}, {"c", "d"}}).Draw(t, "standbys")
		if names != nil || rapid.Bool().Draw(t, "nobody") {
			c.Chosen = &Chosen{Rule: SyncRule{Method: SyncAny, Standbys: 1}, Num: min(1, len(names)), Names: names}
		}
	case KindDisk:
		c.Disk = &DiskChange{On: rapid.SampledFrom([]string{"", "a", "b", "c"}).Draw(t, "on"), Seen: c.Expect}
		if s.Disk != nil {
			c.Disk.Term = s.Disk.Term
		}
	case KindTakeover:
		members := rapid.Permutation([]string{"a", "b", "c"}).Draw(t, "members")
		c.Takeover = &Takeover{
			Member: members[0], Off: members[1:], Manual: rapid.Bool().Draw(t, "manual"), LossAccepted: rapid.Bool().Draw(t, "loss accepted"),
		}
	case KindHost:
		c.Host = &Host{Name: c.Backend, Removed: rapid.Bool().Draw(t, "removed")}
	case KindClaim:
		c.Claim = claimCommand(rapid.SampledFrom([]string{"x", "y"}).Draw(t, "token"), c.Backend, "key", 0).Claim
	case KindBeginRestore, KindDiscardRestore, KindAcceptRestore, KindCancelRestore:
		c.SystemID, c.Timeline, c.Forced = s.SystemID, s.Timeline+1, c.Kind == KindCancelRestore && rapid.Bool().Draw(t, "lost")
	case KindResumeStrict, KindOutbox, KindCatchUp, KindMarks, KindRestored:
	case KindRenameStandbys, KindImpostor:
		c.Token = rapid.SampledFrom([]string{"", "x", "y"}).Draw(t, "token")
	case KindOutage:
		c.Off, c.Silent = rapid.Bool().Draw(t, "off"), time.Duration(rapid.IntRange(0, 60).Draw(t, "silent"))*time.Second
	case KindRecover:
		c.InPlace = rapid.Bool().Draw(t, "in place")
	case KindSetFailover, KindPause:
		c.Off = rapid.Bool().Draw(t, "off")
	case KindFault:
		c.Member = rapid.SampledFrom([]string{"", "h1", "h2"}).Draw(t, "member")
	case KindLoss:
		c.Lost = &Loss{Transactions: rapid.Uint64().Draw(t, "transactions")}
	case KindFormat:
		c.Format = rapid.IntRange(0, Format+1).Draw(t, "format")
	case KindUnknown, KindClearPrimary, KindMarkRebuild, KindDetach, KindAttach, KindAbandon, KindEnd, KindRecoverFailed, KindRecovered, KindTrouble,
		KindSessionsEnded, KindWALGivenUp, KindCrashed, KindInForce, KindAcceptLoss, KindShare, KindReversed, KindLogical, KindForgetSlots:
	}
	return c
}

// drawStep draws a command that a leader could propose next for the current operation.
func drawStep(t *rapid.T, s *State, o *Operation, c *Command) {
	c.Expect = s.Epoch
	if o.Phase == PhaseConvert && rapid.Bool().Draw(t, "commit") {
		c.Kind, c.SystemID, c.Timeline = KindUpgraded, s.SystemID+1, 1
		return
	}
	switch c.Kind = rapid.SampledFrom([]Kind{KindAdvance, KindAdvance, KindAdvance, KindAdvance, KindAdvance, KindAdoptPrimary, KindAbandon, KindEnd}).Draw(t, "step"); c.Kind {
	case KindAdvance:
		for p := PhaseCheckpoint; p <= PhaseConvert; p++ {
			if o.canAdvanceTo(p) && (c.Phase == PhaseUnknown || rapid.Bool().Draw(t, "other way")) {
				c.Phase = p
			}
		}
		if o.Target != "" && rapid.Bool().Draw(t, "to target") {
			c.Backend = o.Target
		}
	case KindAdoptPrimary:
		drawAdoption(t, s, c)
		if o.Candidate != "" && rapid.Bool().Draw(t, "candidate") {
			c.Backend = o.Candidate
		}
	case KindAbandon:
		if o.Candidate != "" && rapid.Bool().Draw(t, "candidate") {
			c.Backend = o.Candidate
		}
	default:
	}
}

func drawAdoption(t *rapid.T, s *State, c *Command) {
	c.Timeline = s.Timeline + rapid.SampledFrom([]uint32{0, 0, 1, 1, 2}).Draw(t, "rise")
	if rapid.IntRange(0, 9).Draw(t, "strange") == 0 {
		c.Timeline = rapid.Uint32Range(0, 5).Draw(t, "timeline")
	}
	c.SystemID = rapid.SampledFrom([]uint64{s.SystemID, s.SystemID, s.SystemID, 7, 7, 7, 0, 8}).Draw(t, "system")
	if s.SystemID == 0 {
		c.SystemID = 7
	}
	if rapid.Bool().Draw(t, "with history") {
		for i := uint32(1); i < c.Timeline; i++ {
			c.History = append(c.History, Fork{Timeline: i, End: LSN(100 * i)})
		}
	}
}

func drawLists(t *rapid.T, c *Command) {
	c.Backend = ""
	names := rapid.Permutation([]string{"a", "b", "c"}).Draw(t, "names")
	if rapid.IntRange(0, 3).Draw(t, "odd") == 0 {
		names = rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "c", ""}), 0, 4).Draw(t, "odd names")
	}
	for _, n := range names {
		c.Backends = append(c.Backends, Spec{
			Name: n, Address: rapid.SampledFrom([]string{"x", "x", "x", "y"}).Draw(t, "address"),
			Weight: rapid.IntRange(0, 1).Draw(t, "weight"), Agent: rapid.SampledFrom([]string{"", n}).Draw(t, "agent"),
		})
	}
	c.Addresses = rapid.SampledFrom([][]string{nil, {"v"}, {"v", "w"}, {"w", "w"}, {""}}).Draw(t, "addresses")
}
