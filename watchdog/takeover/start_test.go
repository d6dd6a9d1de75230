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
