package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
)

// refusingLogins lets h1 refuse every login with a system error since disk_wait, while the standbys accept logins.
func (s *syncScene) refusingLogins() {
	s.local("h1").NewLogin, s.local("h2").NewLogin, s.local("h3").NewLogin = "58P01", "00000", "00000"
	s.everyReport(func(r *cluster.Reported) {
		r.Outcome = &cluster.Outcome{Failure: &cluster.Failure{Step: cluster.StepLogin, SQLState: "58P01", Backend: "h1", Timeline: 1, Probed: s.in.DiskWait}}
	})
}

func TestPrimaryRefusesLogins(t *testing.T) {
	failure := func(s *syncScene) *cluster.Failure { return s.in.Reports["m2"].Outcome.Failure }
	checkSyncRows(t, (*syncScene).refusingLogins, func(p *pass) bool { return p.refusesLogins(p.state.Backend("h1")) }, []syncRow{
		{"all logins get a system error", nil, "true"},
		{"another tool handles the failover", func(s *syncScene) { s.in.Mode = ModeExternal }, "false"},
		{"disk_wait is off", func(s *syncScene) { s.in.DiskWait = 0 }, "false"},
		{"the server is no longer the primary", (*syncScene).withoutPrimary, "false"},
		{"the server is on a DRBD disk", func(s *syncScene) { s.state.Disk = &diskowner.Disk{Hosts: []string{"h1", "h2"}, Holder: "h1"} }, "false"},
		{"the server has stopped", func(s *syncScene) { s.stop("h1") }, "false"},
		{"the agent can log in", func(s *syncScene) { s.local("h1").NewLogin = "00000" }, "false"},
		{"one member's probe works", func(s *syncScene) { s.in.Reports["m2"].Outcome.Failure = nil }, "false"},
		{"a witness makes no probes", func(s *syncScene) { s.report("m3", func(r *cluster.Reported) { r.Witness, r.Outcome = true, nil }) }, "true"},
		{"an unreachable member last saw no error", func(s *syncScene) {
			s.report("m3", func(r *cluster.Reported) { r.At, r.Outcome = s.ago(60), nil })
		}, "true"},
		{"one error came from another server", func(s *syncScene) { failure(s).Backend = "h2" }, "false"},
		{"one error is more recent than disk_wait", func(s *syncScene) { failure(s).Probed -= time.Second }, "false"},
		{"one error came at the commit", func(s *syncScene) { failure(s).Step = cluster.StepCommit }, "false"},
		{"one login hangs", func(s *syncScene) { failure(s).Hangs = true }, "false"},
		{"one error is a wrong password", func(s *syncScene) { failure(s).SQLState = "28P01" }, "false"},
	})
}

func TestRefusingPrimaryIsReplaced(t *testing.T) {
	outcome := func(p *pass) string {
		replaceRefusingPrimary(p)
		for _, c := range p.commands {
			if c.Kind == cluster.KindBegin {
				return "switch to " + c.Target
			}
		}
		if len(p.commands) > 0 {
			return "blocked"
		}
		return ""
	}
	const toH2, toH3 = "switch to h2", "switch to h3"
	checkSyncRows(t, (*syncScene).refusingLogins, outcome, []syncRow{
		{"both standbys are fit", nil, toH2},
		{"the primary accepts logins", func(s *syncScene) { s.local("h1").NewLogin = "00000" }, ""},
		{"there is no primary", (*syncScene).withoutPrimary, ""},
		{"a switchover has begun", (*syncScene).checkpointing, ""},
		{"an operation has just ended", func(s *syncScene) { s.in.Known.Began = s.ago(9) }, ""},
		{"an operation has just ended, and failover is off", func(s *syncScene) { s.in.Known.Began, s.state.FailoverOff = s.ago(9), true }, "blocked"},
		{"h2 refuses its agent", func(s *syncScene) { s.local("h2").NewLogin = "58P01" }, toH3},
		{"h2 refuses a member", func(s *syncScene) { s.probe("m3", "h2").LoginRefused = "no pg_hba.conf entry" }, toH3},
		{"a majority does not reach h2", func(s *syncScene) { s.missedBy("h2", "m1", "m3") }, toH3},
		{"h2 has left the timeline", func(s *syncScene) { s.local("h2").Timeline = 2 }, toH3},
		{"both standbys are far behind", func(s *syncScene) {
			for _, name := range []string{"h2", "h3"} {
				s.everyProbe(name, func(v *cluster.ProbeResult) { v.LagBytes = maxLag + 1 })
			}
		}, "blocked"},
	})
}
