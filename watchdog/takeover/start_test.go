package takeover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestStartWithSites checks after which time h1 votes.
func TestStartWithSites(t *testing.T) {
	two := map[string]string{"h1": "east", "h2": "east", "w": "east", "h3": "west", "h4": "west"}
	three := map[string]string{"h1": "east", "h2": "east", "w": "north", "h3": "west", "h4": "west"}
	witnessApart := map[string]string{"h1": "east", "h2": "east", "w": "west", "h3": "east", "h4": "east"}
	lopsided := map[string]string{"h1": "east", "h2": "east", "w": "north", "h3": "east", "h4": "west"}
	starting, voting, idle := Answer{Relation: Same}, Answer{Relation: Same, Voting: true}, Answer{Relation: Same, Voting: true, IdleWitness: true}
	for name, tt := range map[string]struct {
		sites   map[string]string
		booted  bool
		answers map[string]Answer
		want    time.Duration
	}{
		"no sites":                      {nil, true, nil, time.Minute},
		"no sites, idle witness":        {nil, true, map[string]Answer{"w": idle}, 0},
		"silent site":                   {two, true, map[string]Answer{"h2": starting, "w": starting}, SiteWait},
		"silent site, idle witness":     {two, true, map[string]Answer{"w": idle}, SiteWait},
		"witness with a lease":          {two, true, map[string]Answer{"w": voting}, 0},
		"running neighbor":              {two, true, map[string]Answer{"h2": voting}, 0},
		"one host of the site responds": {two, true, map[string]Answer{"h3": starting}, time.Minute},
		"restart of the whole site":     {two, false, map[string]Answer{"h2": starting, "w": starting}, SiteWait},
		"rolling restart":               {two, false, map[string]Answer{"h2": voting}, 0},
		"long stop, idle witness":       {two, false, map[string]Answer{"w": {Relation: Same, Voting: true, IdleWitness: true, Idle: time.Hour}}, SiteWait},
		"restart, idle witness":         {two, false, map[string]Answer{"w": idle}, 0},
		"three sites, idle witness":     {three, true, map[string]Answer{"w": idle}, time.Minute},
		"three sites, own majority":     {lopsided, true, map[string]Answer{"h2": starting, "h3": starting}, SiteWait},
		"other site has only a witness": {witnessApart, true, nil, time.Minute},
		"three sites, no response":      {three, true, nil, time.Minute},
		"response from no site":         {two, true, map[string]Answer{"new": starting}, SiteWait},
		"own site is not recorded":      {map[string]string{"h3": "west", "h4": "west"}, true, nil, time.Minute},
	} {
		s := Start{
			Member: "h1", Candidates: []string{"h2", "h3", "h4"}, Answers: tt.answers, State: &cluster.State{Sites: tt.sites}, Booted: tt.booted, Wait: time.Minute,
		}
		if early := tt.want > 0 && s.MayVote(tt.want-1); early || !s.MayVote(tt.want) {
			t.Errorf("%s: MayVote is %t before %v and %t then, want false and true", name, early, tt.want, s.MayVote(tt.want))
		}
	}
}

func TestStartAfterOwnTakeover(t *testing.T) {
	state := &cluster.State{Sites: map[string]string{"h1": "east", "h3": "west"}, Takeovers: []cluster.Takeover{{Member: "h3", Off: []string{"h1"}}}}
	for _, tt := range []struct {
		booted bool
		voters []string
		want   time.Duration
	}{{false, []string{"h3"}, time.Minute}, {true, []string{"h3"}, SiteWait}, {false, []string{"h1", "h3"}, SiteWait}} {
		s := Start{Member: "h3", Candidates: []string{"h1"}, Voters: tt.voters, State: state, Booted: tt.booted, Wait: time.Minute}
		if got := s.Limit(); got != tt.want {
			t.Errorf("booted %t, voters %q: Limit() = %v, want %v", tt.booted, tt.voters, got, tt.want)
		}
	}
}

// TestAnswersThatEndTheWait checks which responses let h1 vote at once.
func TestAnswersThatEndTheWait(t *testing.T) {
	starting, voting := Answer{Relation: Same}, Answer{Relation: Same, Voting: true}
	for name, tt := range map[string]struct {
		answers map[string]Answer
		want    bool
	}{
		"all others are starting": {map[string]Answer{"h2": starting, "h3": starting, "h4": starting}, true},
		"one is missing":          {map[string]Answer{"h2": starting, "h3": starting}, false},
		"one of two is voting":    {map[string]Answer{"h2": voting, "h3": starting}, true},
		"another cluster's voter": {map[string]Answer{"h2": {Relation: Unrelated, Voting: true}}, false},
		"one knows of a takeover": {map[string]Answer{"h2": voting, "h3": {Relation: Superseded}}, false},
	} {
		s := Start{Member: "h1", Candidates: []string{"h2", "h3", "h4"}, Answers: tt.answers, State: &cluster.State{}, Wait: time.Minute}
		for range 200 { // The order of a map varies.
			if got := s.MayVote(0); got != tt.want {
				t.Errorf("%s: MayVote(0) = %t, want %t", name, got, tt.want)
				break
			}
		}
	}
}
