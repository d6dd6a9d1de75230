package takeover

import (
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// changes turns a base situation into that of one test case.
type changes []func(*Situation)

func (all changes) of(s Situation) Situation {
	for _, change := range all {
		change(&s)
	}
	return s
}

// synchronous makes each commit wait for h2.
func synchronous(s *Situation) {
	s.State.Guarantee = &cluster.Guarantee{InForce: true, Num: 1, Standbys: []cluster.GuaranteedBy{{Backend: "h2"}}}
}

func strict(s *Situation) {
	synchronous(s)
	s.State.Guarantee.Rule.Strict = true
}

func notInForce(s *Situation) { s.State.Guarantee.InForce = false }

func committedAlone(s *Situation) { s.State.Guarantee.Suspended = time.Unix(1, 0) }

func switchingOver(s *Situation) { s.State.Operation = &cluster.Operation{Old: "h1"} }

func thirdServer(s *Situation) {
	s.State.Backends = append(s.State.Backends, cluster.Backend{Name: "h3", Agent: "h3"})
}

func asMember(name string) func(*Situation) { return func(s *Situation) { s.Member = name } }

func inMode(m Mode) func(*Situation) { return func(s *Situation) { s.Mode = m } }

func withVoters(names ...string) func(*Situation) { return func(s *Situation) { s.Voters = names } }

func reporting(l cluster.Local) func(*Situation) { return func(s *Situation) { s.Local = &l } }

// onDRBD puts h1 and h2 on a DRBD disk that h1 owns. current lists the hosts that have every commit.
func onDRBD(current ...string) func(*Situation) {
	return func(s *Situation) {
		s.State.Disk = &diskowner.Disk{Hosts: []string{"h1", "h2"}, Holder: "h1", Term: 1, Current: current}
	}
}

func TestStrict(t *testing.T) {
	for name, c := range map[string]struct {
		changes changes
		want    bool
	}{
		"strict with two servers":          {changes{strict}, true},
		"asynchronous":                     {nil, false},
		"synchronous, but not strict":      {changes{synchronous}, false},
		"the primary has not applied it":   {changes{strict, notInForce}, false},
		"the primary has committed alone":  {changes{strict, committedAlone}, false},
		"a takeover has suspended it":      {changes{strict, func(s *Situation) { s.State.StrictSuspended = time.Unix(1, 0) }}, false},
		"a third server can confirm later": {changes{strict, thirdServer}, false},
	} {
		if got := c.changes.of(pairOf("h2", Wait)).Strict(); got != c.want {
			t.Errorf("%s: Strict() = %t, want %t", name, got, c.want)
		}
	}
}

func TestLoss(t *testing.T) {
	var (
		primary   = asMember("h1")
		restarted = func(s *Situation) { s.Paired = false }
		noPrimary = func(s *Situation) { s.State.Primary = "" }
		three     = withVoters("h1", "h2", "w")
		waitsFor  = func(num int, names ...string) func(*Situation) {
			return func(s *Situation) {
				s.State.Guarantee = &cluster.Guarantee{InForce: true, Num: num}
				for _, name := range names {
					s.State.Guarantee.Standbys = append(s.State.Guarantee.Standbys, cluster.GuaranteedBy{Backend: name})
				}
			}
		}
	)
	const unconfirmed, unknownPrimary = "pgproxy has not made commits wait for h2", "commits on a primary that"
	// h2 has the standby of h1, and one of two votes.
	for name, c := range map[string]struct {
		changes changes
		want    string // a part of the text, or "" if nothing is lost
	}{
		"the primary":                        {changes{primary}, ""},
		"an asynchronous standby":            {nil, unconfirmed},
		"the synchronous standby":            {changes{synchronous}, ""},
		"the primary has not applied that":   {changes{synchronous, notInForce}, unconfirmed},
		"commits wait for another standby":   {changes{thirdServer, waitsFor(1, "h3")}, unconfirmed},
		"commits wait for either standby":    {changes{thirdServer, waitsFor(1, "h2", "h3")}, unconfirmed},
		"commits wait for both standbys":     {changes{thirdServer, waitsFor(2, "h2", "h3")}, ""},
		"the primary has committed alone":    {changes{synchronous, committedAlone}, "h1"},
		"a current DRBD disk":                {changes{onDRBD("h1", "h2")}, ""},
		"an outdated DRBD disk":              {changes{onDRBD("h1")}, "the disk of h2 lacks commits"},
		"the standby has no vote":            {changes{synchronous, withVoters("h1")}, "h2 has no vote"},
		"the others are a majority":          {changes{synchronous, three}, "the other members are a majority"},
		"the majority cannot commit alone":   {changes{strict, three}, ""},
		"the only voter":                     {changes{synchronous, restarted, withVoters("h2")}, ""},
		"the primary may continue alone":     {changes{synchronous, inMode(PrimaryContinues)}, "the primary may have continued alone"},
		"only this primary may continue":     {changes{primary, inMode(PrimaryContinues)}, ""},
		"a restarted standby":                {changes{synchronous, restarted}, "h2 has not reached the other member"},
		"a restarted primary":                {changes{primary, restarted}, ""},
		"a primary that may be fenced":       {changes{primary, restarted, inMode(Fence)}, "h1 has not reached the other member"},
		"a primary that was not fenced":      {changes{primary, inMode(Fence)}, ""},
		"a witness":                          {changes{asMember("w"), three}, unknownPrimary},
		"a witness of strict servers":        {changes{asMember("w"), three, strict}, ""},
		"a witness that the majority needs":  {changes{asMember("w"), withVoters("h1", "w")}, ""},
		"no primary is recorded":             {changes{noPrimary}, ""},
		"the others may have made a primary": {changes{noPrimary, three}, unknownPrimary},
	} {
		if got := c.changes.of(pairOf("h2", Wait)).Loss(); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: Loss() = %q, want %q", name, got, c.want)
		}
	}
}
