package failover

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// patroni sets what a member has heard from Patroni, in the words of parsePatroni.
func (s stepScene) patroni(member, words string) stepScene {
	return s.mode(ModePatroni).then(func(t *testing.T, in *Input) {
		r := in.Reports[member]
		r.Patroni = parsePatroni(t, new(datadriven.TestData), strings.Fields(words))
		in.Reports[member] = r
	})
}

func TestPatroniReportsAreMerged(t *testing.T) {
	two := func(first, second string) stepScene { return stepScene{}.patroni("m1", first).patroni("m2", second) }
	oldList := func(r *cluster.Reported) { r.Patroni.ListAge = time.Minute }
	checkStepRule(t, func(p *pass) string {
		v := p.patroniView()
		words := v.leaders
		for i, set := range []bool{!v.known, v.paused, v.standby} {
			if set {
				words = append(words, []string{"starting", "paused", "standby"}[i])
			}
		}
		if v.list != nil {
			words = append(words, fmt.Sprint(len(v.list.Members), " members"))
		}
		return strings.Join(words, " ")
	}, []stepCase[string]{
		{"two members know the same leader", two("leader=h1", "leader=h1"), "h1"},
		{"they know different leaders", two("leader=h1", "leader=h2"), "h1 h2"},
		{"one of them is unreachable", two("leader=h1", "leader=h2").unreachable("m2"), "h1"},
		{"both are starting", two("starting", "starting"), "starting"},
		{"only the second is starting", two("", "starting"), ""},
		{"only the first knows of a pause and a standby cluster", two("paused standby", ""), "paused standby"},
		{"the first has the newer list", two("members=h1", "members=h1+h2").report("m2", oldList), "1 members"},
		{"the second has the newer list", two("members=h1", "members=h1+h2").report("m1", oldList), "2 members"},
	})
}

func TestPatroniIsFollowed(t *testing.T) {
	moved := stepScene{}.patroni("m1", "leader=h2").runs("h2 primary tl=3")
	checkStepCommands(t, followPatroni, []stepCase[string]{
		{"Patroni has promoted a standby", moved, "adopt primary h2, wait"},
		{"its leader is still a standby", moved.runs("h2 standby"), "clear primary, wait"},
		{"a switchover is under way", moved.during(cluster.Switchover, cluster.PhaseDrain), ""},
		{"Patroni is paused, but has a leader", moved.patroni("m1", "leader=h2 paused"), "adopt primary h2, wait"},
		{"Patroni is paused and has no leader", moved.patroni("m1", "paused"), ""},
		{"Patroni has no leader", moved.patroni("m1", ""), "clear primary, wait"},
		{"no member has asked Patroni yet", moved.patroni("m1", "starting"), "wait"},
		{"Patroni runs a standby cluster", stepScene{}.noPrimary().patroni("m1", "standby"), "clear primary, wait"},
		{"another member knows a leader since", stepScene{}.noPrimary().patroni("m1", "standby").patroni("m2", "leader=h2"), "wait"},
	})
}

func TestPatroniLeaderMayLackCommits(t *testing.T) {
	const plain = "Patroni's leader"
	leader := func(name string) stepScene { return stepScene{}.patroni("m1", "leader="+name) }
	checkStepRule(t, func(p *pass) string {
		if followPatroni(p); len(p.commands) == 0 {
			return ""
		}
		return p.commands[0].Reason
	}, []stepCase[string]{
		{"the leader is the recorded primary", leader("h1").recorded("h1 down"), ""},
		{"it was promoted again", leader("h1").runs("h1 primary tl=3"), plain},
		{"it is the former primary", leader("h1").noPrimary(), plain},
		{"it is on a newer timeline", leader("h2").runs("h2 primary tl=3"), plain},
		{"it is on the same timeline", leader("h2").runs("h2 primary"), plain + ", although h1 was the primary of this timeline"},
		{"that timeline's primary was removed", leader("h2").runs("h2 primary").state(func(s *cluster.State) { s.Primary, s.Backends = "", s.Backends[1:] }), plain},
		{"the recorded primary provides no WAL positions", leader("h1").recorded("h1 down").probe("h1 primary no-wal"), ""},
		{"a new leader provides none", leader("h2").probe("h2 primary no-wal"), plain},
	})
}

func TestPatroniMembersBecomeBackends(t *testing.T) {
	list := func(words string) stepScene { return stepScene{}.patroni("m1", words) }
	checkStepRule(t, func(p *pass) string {
		var names []string
		for _, s := range p.patroniBackends() {
			names = append(names, s.Name)
		}
		return strings.Join(names, " ")
	}, []stepCase[string]{
		{"Patroni has dropped a standby", list("members=h1+h2"), "h1 h2"},
		{"it has dropped the primary", list("members=h2+h3"), "h1 h2 h3"},
		{"the standby is detached", list("members=h1+h2").recorded("h3 detached"), "h1 h2 h3"},
		{"Patroni is paused", list("members=h1+h2 paused"), "h1 h2 h3"},
		{"no member has finished asking", list("members=h1+h2 starting"), "h1 h2 h3"},
		{"the primary has another name now", list("members=h1+h2").report("m1", func(r *cluster.Reported) { r.Patroni.Members[0].Name = "new" }), "h2 new"},
	})
}
