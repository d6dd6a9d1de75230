package takeover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// firstAction repeats a contact every second. It returns the member's first action and its time, or None and 0.
func firstAction(s Situation, c Contact, leased bool) (Action, time.Duration) {
	w := Watch{Timers: Timers{Wait: wait, Delay: delay, Silence: silence}}
	for passed := time.Duration(0); passed < time.Minute; passed += time.Second {
		c.Ended = time.Unix(1e9, 0).Add(passed)
		w.Observe(c, leased)
		if action := w.Next(s); action != None {
			return action, passed
		}
	}
	return None, 0
}

const silence = 5 * time.Second

// TestWhenThePartnerHasFailed checks after which time the primary's member acts in each mode (S12).
func TestWhenThePartnerHasFailed(t *testing.T) {
	const never = 0
	diskFailed := Health{DiskFailed: true}
	for name, c := range map[string]struct {
		contact           Contact
		leased            bool
		continues, fences time.Duration
	}{
		"silent":                          {Contact{}, false, silence, silence},
		"silent, but grants the lease":    {Contact{}, true, never, never},
		"this process has missed it":      {Contact{Late: true}, false, never, never},
		"killed":                          {Contact{ProcessEnded: true}, false, wait, wait},
		"hung":                            {Contact{Listens: true}, false, silence, timing.PartnerPatience + silence},
		"hung, and noticed late":          {Contact{Listens: true, Late: true}, false, silence, timing.PartnerPatience + silence},
		"responds late without a lease":   {Contact{Responds: true, Late: true}, false, wait + silence, never},
		"cannot store the Raft log":       {Contact{Responds: true, Health: diskFailed}, false, wait, wait},
		"cannot store it, with the lease": {Contact{Responds: true, Health: diskFailed}, true, wait, wait},
		"cannot store it, but serves":     {Contact{Responds: true, Health: Health{DiskFailed: true, PrimaryWorks: true}}, true, never, never},
	} {
		if _, got := firstAction(pairOf("h1", PrimaryContinues), c.contact, c.leased); got != c.continues {
			t.Errorf("%s: the member continues after %v, want %v", name, got, c.continues)
		}
		if _, got := firstAction(pairOf("h1", Fence), c.contact, c.leased); got != c.fences {
			t.Errorf("%s: the member begins to fence after %v, want %v", name, got, c.fences)
		}
	}
}

func TestWhichMemberActsAlone(t *testing.T) {
	for name, c := range map[string]struct {
		change            func(*Situation)
		continues, fences bool
	}{
		"the primary's member":      {asMember("h1"), true, true},
		"the standby's member":      {asMember("h2"), false, true},
		"during a switchover":       {switchingOver, false, true},
		"its vote is not confirmed": {func(s *Situation) { s.Paired = false }, false, false},
		"its data_dir has failed":   {func(s *Situation) { s.DiskFailed = true }, false, false},
		"one of three voters":       {withVoters("h1", "h2", "w"), false, false},
		"the only voter":            {withVoters("h1"), false, false},
		"two others have the votes": {withVoters("h2", "w"), false, false},
	} {
		for mode, want := range map[Mode]bool{Wait: false, PrimaryContinues: c.continues, Fence: c.fences} {
			if action, _ := firstAction(changes{c.change}.of(pairOf("h1", mode)), Contact{}, false); (action != None) != want {
				t.Errorf("%s, %s: acts = %t, want %t", name, mode, !want, want)
			}
		}
	}
}

// TestEmptyPartnerIsLeftOn checks when a member continues without fencing a partner that has lost its data_dir.
func TestEmptyPartnerIsLeftOn(t *testing.T) {
	drbd := onDRBD("h1", "h2")
	for name, c := range map[string]struct {
		changes changes
		want    Action
		after   time.Duration
	}{
		"the primary's member":            {nil, Continue, 2 * wait},
		"the standby's member":            {changes{asMember("h2")}, Continue, 2 * wait},
		"during a switchover":             {changes{switchingOver}, None, 0},
		"the owner of the DRBD disk":      {changes{drbd}, Continue, 2 * wait},
		"the partner may have it mounted": {changes{drbd, asMember("h2")}, None, 0},
	} {
		got, after := firstAction(c.changes.of(pairOf("h1", Fence)), Contact{Responds: true, Empty: true}, false)
		if got != c.want || after != c.after {
			t.Errorf("%s: action %v after %v, want %v after %v", name, got, after, c.want, c.after)
		}
	}
	if (changes{withVoters("h1", "h2", "w")}).of(pairOf("h1", Fence)).MayIgnoreEmpty() {
		t.Error("one of three voters may ignore an empty member, want only one of two")
	}
}
