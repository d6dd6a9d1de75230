package cluster

import (
	"testing"
	"time"
)

func TestPatroniAbstains(t *testing.T) {
	checkScenes(t, func(s *scene) { s.members["h1"].Patroni = &PatroniReport{Paused: true} }, func(s *scene) bool {
		abstains := s.reports().PatroniAbstains(s.now)
		for range 50 { // Each call reads the reports in another order.
			if s.reports().PatroniAbstains(s.now) != abstains {
				s.t.Fatal("the result depends on the order of the reports")
			}
		}
		return abstains
	}, []sceneRow[bool]{
		{"Patroni is paused without a leader", nil, true},
		{"only one member knows that", func(s *scene) { s.members["h2"].Patroni, s.members["h3"].Patroni = &PatroniReport{}, &PatroniReport{} }, true},
		{"Patroni is not paused", func(s *scene) { s.members["h1"].Patroni.Paused = false }, false},
		{"the report is stale", func(s *scene) { s.makeStale("h1") }, false},
		{"another member knows a leader", func(s *scene) { s.members["h2"].Patroni = &PatroniReport{Leader: "h1"} }, false},
	})
}

func TestAloneWithoutPatroni(t *testing.T) {
	checkScenes(t, func(s *scene) {
		s.members["h2"].Patroni, s.members["h2"].Outcome = &PatroniReport{Trouble: "no response"}, &Outcome{Failure: &Failure{Step: StepNoPrimary}}
		s.members["h3"].Patroni, s.members["h3"].Outcome = &PatroniReport{Leader: "h1"}, &Outcome{Committed: time.Second}
	}, func(s *scene) bool { return s.reports().CannotServe("h2", s.now, 0) != "" }, []sceneRow[bool]{
		{"only another member confirms the leader", nil, true},
		{"the member does not follow Patroni", func(s *scene) { s.members["h2"].Patroni = nil }, false},
		{"it knows the leader", func(s *scene) { s.members["h2"].Patroni.Leader = "h1" }, false},
		{"it has no trouble with Patroni", func(s *scene) { s.members["h2"].Patroni.Trouble = "" }, false},
		{"its writes succeed", func(s *scene) { s.members["h2"].Outcome.Failure = nil }, false},
		{"its writes wait for a pause", func(s *scene) { s.members["h2"].Outcome.Failure.Step = StepPaused }, false},
		{"the other member knows no leader", func(s *scene) { s.members["h3"].Patroni.Leader = "" }, false},
		{"the other member is a witness", func(s *scene) { s.members["h3"].Outcome = nil }, false},
		{"the other member cannot write", func(s *scene) { s.members["h3"].Outcome.Failure = &Failure{Step: StepLogin} }, false},
		{"the other report is stale", func(s *scene) { s.makeStale("h3") }, false},
	})
}
