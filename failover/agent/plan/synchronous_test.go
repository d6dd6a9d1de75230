package plan

import (
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func showGuarantee(s GuaranteeStep) string {
	switch {
	case s.Set != nil && s.Changed:
		return "put back " + *s.Set
	case s.Set != nil:
		return "set " + *s.Set
	case s.HandBack:
		return "hand back"
	case s.Test:
		return "test"
	case s.Waiting != 0:
		return fmt.Sprintf("waiting %d", s.Waiting)
	case s.InForce != 0:
		return fmt.Sprintf("in force %d", s.InForce)
	}
	return "nothing"
}

// TestNextGuarantee checks the conditions under which a Guarantee is in effect. It is not enough that the
// server shows the setting.
func TestNextGuarantee(t *testing.T) {
	first, second := `FIRST 1 ("h2")`, `FIRST 1 ("h3")`
	h2, h3 := Sender{Name: "h2", Slot: "pgproxy_h2", Streams: true, Flush: 100}, Sender{Name: "h3", Slot: "pgproxy_h3", Streams: true, Flush: 100}
	counts := func(s Sender, flush cluster.LSN) Sender {
		s.Priority, s.Flush = 1, flush
		return s
	}
	by := func(names ...string) *cluster.Guarantee {
		g := &cluster.Guarantee{Rule: cluster.SyncRule{Method: cluster.SyncFirst, Standbys: 1}, ID: 9, Num: min(1, len(names))}
		for _, name := range names {
			g.Standbys = append(g.Standbys, cluster.GuaranteedBy{Backend: name})
		}
		return g
	}
	withPrimary := func(name string) *cluster.State {
		return &cluster.State{Primary: name, Guarantee: by("h3"), Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}, {Name: "h3"}}}
	}
	strictPending := withPrimary("h1")
	strictPending.StrictPending = true
	for _, c := range []struct {
		what string
		g    *cluster.Guarantee
		v    GuaranteeView
		want string
	}{
		{"the State has another standby", by("h3"), GuaranteeView{Primary: true, Own: true, Setting: first, Senders: []Sender{counts(h2, 200), h3}}, "set " + second},
		{"the process that sends to the old one has not read the setting", by("h3"), GuaranteeView{Primary: true, Own: true, Setting: second, Senders: []Sender{counts(h2, 200), counts(h3, 200)}}, "nothing"},
		{"no commit was seen to wait", by("h3"), GuaranteeView{Primary: true, Own: true, Setting: second, Senders: []Sender{h2, counts(h3, 200)}}, "test"},
		{"one was seen with the old setting", by("h3"), GuaranteeView{Primary: true, Own: true, Setting: second, Senders: []Sender{h2, counts(h3, 200)}, Tested: TestWrite{8, 200}}, "test"},
		{"it lacks what was acknowledged without it", by("h3"), GuaranteeView{Primary: true, Own: true, Setting: second, Senders: []Sender{h2, counts(h3, 199)}, Tested: TestWrite{9, 200}}, "nothing"},
		{"the standby has all WAL", by("h3"), GuaranteeView{Primary: true, Own: true, Setting: second, Senders: []Sender{h2, counts(h3, 200)}, Tested: TestWrite{9, 200}}, "in force 9"},
		{"something else streams under its name", by("h3"), GuaranteeView{Primary: true, Own: true, Setting: second, Senders: []Sender{{Name: "h3", Streams: true, Priority: 1, Flush: 200}}, Tested: TestWrite{9, 200}}, "nothing"},
		{"somebody else has changed it", by("h3"), GuaranteeView{Primary: true, Own: true, Senders: []Sender{h2, h3}, Tested: TestWrite{9, 200}}, "put back " + second},
		{"commits are to wait for nobody", by(), GuaranteeView{Primary: true, Own: true, Setting: second}, "set "},
		{"they do not", by(), GuaranteeView{Primary: true, Own: true}, "nothing"},
		{"a primary that is not the recorded one", by("h3"), GuaranteeView{Own: true, Setting: first}, "nothing"},
		{"a standby has a value before it is promoted", by("h2"), GuaranteeView{Backend: "h3", Standby: true}, `set FIRST 1 ("h1")`},
		{"also where it has that of the primary that it was copied from", by("h2"), GuaranteeView{Backend: "h3", Standby: true, Setting: first}, `set FIRST 1 ("h1")`},
		{"and keeps it", by("h2"), GuaranteeView{Backend: "h3", Standby: true, Own: true, Setting: first}, "nothing"},
		{"a standby's value was emptied", by("h2"), GuaranteeView{Backend: "h3", Standby: true, Own: true}, `set FIRST 1 ("h1")`},
		{"a standby without a primary", nil, GuaranteeView{Backend: "h3", Standby: true, State: withPrimary("")}, "nothing"},
		{"a fenced primary does not name itself", by("h2"), GuaranteeView{Standby: true}, "nothing"},
		{"a second primary gets no standby's value", by("h2"), GuaranteeView{Backend: "h3"}, "nothing"},
		{"a value that pgproxy never set is not put back", by("h3"), GuaranteeView{Primary: true, Setting: first, Tested: TestWrite{9, 200}}, "set " + second},
		{"strict is pending, and no standby is connected", nil, GuaranteeView{Primary: true, Own: true, Setting: second, State: strictPending}, "test"},
		{"strict is pending, and a commit has waited", nil, GuaranteeView{Primary: true, Own: true, Setting: second, State: strictPending, Tested: TestWrite{9, 200}}, "waiting 9"},
		{"it is the operator's again", nil, GuaranteeView{Primary: true, Own: true, Setting: first}, "hand back"},
		{"it always was", nil, GuaranteeView{Primary: true, Setting: first}, "nothing"},
		{"a switchover has not reached its barrier", nil, GuaranteeView{Primary: true, Own: true, Setting: first, State: &cluster.State{
			Primary: "h1", Guarantee: by("h3"), Backends: []cluster.Backend{{Name: "h1"}}, Operation: &cluster.Operation{Phase: cluster.PhaseCheckpoint},
		}}, "set " + second},
		{"a member that has just begun knows nothing", nil, GuaranteeView{State: &cluster.State{}, Own: true, Setting: first}, "nothing"},
	} {
		if c.v.Backend == "" {
			c.v.Backend = "h1"
		}
		if c.v.State == nil {
			c.v.State = &cluster.State{Primary: "h1", Guarantee: c.g, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}, {Name: "h3"}}}
		}
		if got := showGuarantee(NextGuarantee(c.v)); got != c.want {
			t.Errorf("%s: %s, want %s", c.what, got, c.want)
		}
	}
}

// senderView returns the view of the primary h1, whose synchronous standby h2 has flushed the WAL up to 100.
func senderView() GuaranteeView {
	g := &cluster.Guarantee{Rule: cluster.SyncRule{Method: cluster.SyncFirst, Standbys: 1}, ID: 9, Num: 1, Standbys: []cluster.GuaranteedBy{{Backend: "h2"}}}
	return GuaranteeView{
		Backend: "h1", Primary: true, Own: true, Setting: g.Setting(),
		State:   &cluster.State{Primary: "h1", Guarantee: g, Backends: []cluster.Backend{{Name: "h1"}, {Name: "h2"}, {Name: "h3"}}},
		Senders: []Sender{{Name: "h2", Slot: "pgproxy_h2", Streams: true, Priority: 1, Flush: 100, PID: 42}},
	}
}

func TestReplicated(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*GuaranteeView)
		want   bool
	}{
		"the standby has the WAL":              {func(*GuaranteeView) {}, true},
		"it lacks a byte":                      {func(v *GuaranteeView) { v.Senders[0].Flush-- }, false},
		"it is asynchronous":                   {func(v *GuaranteeView) { v.Senders[0].Priority = 0 }, false},
		"its identity is not verified":         {func(v *GuaranteeView) { v.Senders[0].Identity = IdentityPending }, false},
		"synchronous replication is off":       {func(v *GuaranteeView) { v.Senders, v.Setting, v.State.Guarantee = nil, "", nil }, true},
		"the operator's standby is absent":     {func(v *GuaranteeView) { v.Senders, v.State.Guarantee = nil, nil }, false},
		"the choice is not in the setting yet": {func(v *GuaranteeView) { v.Senders, v.Setting = nil, "" }, false},
	} {
		v := senderView()
		c.change(&v)
		if got := v.Replicated(100); got != c.want {
			t.Errorf("%s: Replicated(100) = %t, want %t", name, got, c.want)
		}
	}
}

func TestFollowersAndStalledStandbys(t *testing.T) {
	const follows, neither = "followers [h2], stalled []", "followers [], stalled []"
	for name, c := range map[string]struct {
		change func(*Sender)
		want   string
	}{
		"the standby streams":           {func(*Sender) {}, follows},
		"it is catching up":             {func(s *Sender) { s.Streams = false }, neither},
		"it confirms no WAL":            {func(s *Sender) { s.Stalled = true }, "followers [], stalled [h2]"},
		"its name is in upper case":     {func(s *Sender) { s.Name = "H2" }, follows},
		"it has another name":           {func(s *Sender) { s.Name = "walreceiver" }, neither},
		"it has no slot":                {func(s *Sender) { s.Slot = "" }, neither},
		"its identity is being checked": {func(s *Sender) { s.Identity = IdentityPending }, follows},
		"its identity is doubted":       {func(s *Sender) { s.Identity = IdentityDoubted }, neither},
		"its identity is refuted":       {func(s *Sender) { s.Identity = IdentityRefuted }, neither},
	} {
		v := senderView()
		c.change(&v.Senders[0])
		if got := fmt.Sprintf("followers %v, stalled %v", v.Followers(), v.StalledStandbys()); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestRenamed(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*GuaranteeView)
		want   bool
	}{
		"the standby has its unique name":      {func(*GuaranteeView) {}, true},
		"it still has its backend name":        {func(v *GuaranteeView) { v.Senders[0].Name = "h2" }, false},
		"another receiver has that name":       {func(v *GuaranteeView) { v.Senders = append(v.Senders, Sender{Name: "h2"}) }, true},
		"no unique names are assigned":         {func(v *GuaranteeView) { v.State.Guarantee.Token = "" }, false},
		"pgproxy does not choose the standbys": {func(v *GuaranteeView) { v.State.Guarantee = nil }, false},
	} {
		v := senderView()
		g := v.State.Guarantee
		g.Token, g.PlainNames = "token", true
		v.Senders[0].Name = g.StandbyName("h2")
		c.change(&v)
		if got := v.Renamed(); got != c.want {
			t.Errorf("%s: Renamed() = %t, want %t", name, got, c.want)
		}
	}
}

func TestStuckSenders(t *testing.T) {
	choose := func(v *GuaranteeView, standby string) {
		v.State.Guarantee.Standbys[0].Backend = standby
		v.Setting = v.State.Guarantee.Setting()
	}
	for name, c := range map[string]struct {
		change func(*GuaranteeView)
		want   string
	}{
		"the sender of a replaced standby is frozen": {func(*GuaranteeView) {}, "[42]"},
		"the standby still confirms WAL":             {func(v *GuaranteeView) { v.Senders[0].Stalled = false }, "[]"},
		"the sender has reloaded the setting":        {func(v *GuaranteeView) { v.Senders[0].Priority = 0 }, "[]"},
		"the standby has not been replaced":          {func(v *GuaranteeView) { choose(v, "h2") }, "[]"},
		"the setting still names the standby":        {func(v *GuaranteeView) { v.Setting = `FIRST 1 ("h2")` }, "[]"},
		"the server is not the primary":              {func(v *GuaranteeView) { v.Primary = false }, "[]"},
		"pgproxy does not choose the standbys":       {func(v *GuaranteeView) { v.State.Guarantee = nil }, "[]"},
	} {
		v := senderView()
		choose(&v, "h3")
		v.Senders[0].Stalled = true
		c.change(&v)
		if got := fmt.Sprint(v.StuckSenders()); got != c.want {
			t.Errorf("%s: StuckSenders() = %s, want %s", name, got, c.want)
		}
	}
}
