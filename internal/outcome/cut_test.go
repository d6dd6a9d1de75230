package outcome

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// cutScene is a cluster in which h2 at west has not reached the primary h1 at east for 8 s, while h1 commits.
type cutScene struct {
	Cut
	state              cluster.State
	east, west         cluster.Report
	responds, closed   bool
	noLeader, portUsed error
}

func newCutScene() *cutScene {
	s := &cutScene{
		state: cluster.State{
			Primary: "h1", Tolerance: 3 * time.Second, Sites: map[string]string{"h1": "east", "h2": "west"},
			Backends: []cluster.Backend{{Name: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary}},
		},
		east: cluster.Report{Outcome: &cluster.Outcome{Committed: time.Second}, Links: []cluster.Link{{Held: true}}},
		west: cluster.Report{
			Outcome: &cluster.Outcome{Failure: &cluster.Failure{Step: cluster.StepLogin}},
			Probes:  []cluster.ProbeResult{{Backend: "h1", Evidence: cluster.Evidence{Unanswered: 8 * time.Second, Unacknowledged: 8 * time.Second}}},
		},
	}
	s.Cut = Cut{
		Member: "h2", State: func() *cluster.State { return &s.state }, Logger: slog.New(slog.DiscardHandler),
		Responds: func(string) bool { return s.responds }, TurnAway: func() { s.closed = true },
		Readmit: func(context.Context) error {
			s.closed = s.portUsed != nil
			return s.portUsed
		},
		Reports: func(context.Context) (map[string]cluster.Reported, error) {
			return cluster.Reports{"h1": {At: time.Now(), Report: s.east}, "h2": {At: time.Now(), Report: s.west}}, s.noLeader
		},
	}
	return s
}

func TestCutBegins(t *testing.T) {
	for name, tt := range map[string]struct {
		want   bool
		change func(*cutScene)
	}{
		"broken link":          {true, func(*cutScene) {}},
		"rejecting firewall":   {true, func(s *cutScene) { s.west.Probes[0].Refused, s.west.Probes[0].Evidence.Unacknowledged = true, 0 }},
		"no virtual IPs":       {true, func(s *cutScene) { s.east.Links = nil }},
		"no sites":             {false, func(s *cutScene) { s.state.Sites = nil }},
		"the primary's site":   {false, func(s *cutScene) { s.state.Sites["h2"] = "east" }},
		"tolerated silence":    {false, func(s *cutScene) { s.state.Tolerance = 6 * time.Second }},
		"overload":             {false, func(s *cutScene) { s.west.Probes[0].Evidence.Unacknowledged = 0 }},
		"own clients write":    {false, func(s *cutScene) { s.west.Outcome.Failure = nil }},
		"failover":             {false, func(s *cutScene) { s.state.Primary, s.state.Former = "", "h1" }},
		"switchover":           {false, func(s *cutScene) { s.state.Operation = &cluster.Operation{Phase: cluster.PhaseDrain} }},
		"no leader":            {false, func(s *cutScene) { s.noLeader = errors.New("no leader") }},
		"commits wait":         {false, func(s *cutScene) { s.east.Outcome.Failure = &cluster.Failure{Step: cluster.StepCommit} }},
		"the primary returns":  {false, func(s *cutScene) { s.east.Outcome.Failure = &cluster.Failure{Ended: time.Second} }},
		"an old commit":        {false, func(s *cutScene) { s.east.Outcome.Committed = time.Minute }},
		"an assumed commit":    {false, func(s *cutScene) { s.east.Outcome.Assumed = true }},
		"only a witness":       {false, func(s *cutScene) { s.east.Outcome = nil }},
		"east has no address":  {false, func(s *cutScene) { s.east.Links[0].Held = false }},
		"east admits no login": {false, func(s *cutScene) { s.east.Closed = true }},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newCutScene()
			tt.change(s)
			if s.check(t.Context()); s.closed != tt.want {
				t.Errorf("%s: clients are turned away: %t, want %t", name, s.closed, tt.want)
			}
		})
	}
}

func TestCutEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCutScene()
		after := func(what string, d time.Duration, closed, recent bool) {
			time.Sleep(d)
			s.check(t.Context())
			var r cluster.Report
			if s.Report(&r); s.closed != closed || r.TurnsAway != closed || r.TurnedAway != recent {
				t.Errorf("%s: closed, TurnsAway, TurnedAway = %t, %t, %t, want %t, %[5]t, %t", what, s.closed, r.TurnsAway, r.TurnedAway, closed, recent)
			}
		}
		after("the cut", 0, true, true)
		s.noLeader = errors.New("no leader")
		after("an election", 5*time.Second, true, true)
		after("no majority", 5*time.Second, false, true)
		s.noLeader = nil
		after("new proof", tick, true, true)
		s.responds, s.portUsed = true, errors.New("in use")
		after("the port is in use", tick, true, true)
		s.portUsed = nil
		after("the link is back", tick, false, true)
		after("later", cutRemembered, false, false)
	})
}
