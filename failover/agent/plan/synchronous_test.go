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
		{"it has all", by("h3"), GuaranteeView{Primary: true, Own: true, Setting: second, Senders: []Sender{h2, counts(h3, 200)}, Tested: TestWrite{9, 200}}, "in force 9"},
		{"something else streams under its name", by("h3"), GuaranteeView{Primary: true, Own: true, Setting: second, Senders: []Sender{{Name: "h3", Streams: true, Priority: 1, Flush: 200}}, Tested: TestWrite{9, 200}}, "nothing"},
		{"somebody else has changed it", by("h3"), GuaranteeView{Primary: true, Own: true, Senders: []Sender{h2, h3}, Tested: TestWrite{9, 200}}, "put back " + second},
		{"commits are to wait for nobody", by(), GuaranteeView{Primary: true, Own: true, Setting: second}, "set "},
		{"they do not", by(), GuaranteeView{Primary: true, Own: true}, "nothing"},
		{"a primary that is not the recorded one", by("h3"), GuaranteeView{Own: true, Setting: first}, "nothing"},
		{"a standby has a value before it is promoted", by("h2"), GuaranteeView{Backend: "h3", Standby: true}, `set FIRST 1 ("h1")`},
		{"also where it has that of the primary that it was copied from", by("h2"), GuaranteeView{Backend: "h3", Standby: true, Setting: first}, `set FIRST 1 ("h1")`},
		{"and keeps it", by("h2"), GuaranteeView{Backend: "h3", Standby: true, Own: true, Setting: first}, "nothing"},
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
