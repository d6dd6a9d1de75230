package failover

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// takenOver records that m2 has continued without m1, which does not report.
func (s stepScene) takenOver(manual bool) stepScene {
	return s.input(func(in *Input) {
		in.State.Takeovers = []cluster.Takeover{{Member: "m2", Off: []string{"m1"}, Manual: manual}}
		in.Self, in.Voters = "m2", []string{"m2"}
	}).agent("h1")
}

func TestOperatorTookOverFromPrimary(t *testing.T) {
	manual := stepScene{}.takenOver(true)
	checkStepRule(t, func(p *pass) bool { return p.tookOverFrom("h2", p.state.LastPrimary()) }, []stepCase[bool]{
		{"an operator has taken over on the standby's host", manual, true},
		{"the takeover was automatic", stepScene{}.takenOver(false), false},
		{"it was on another host", manual.state(func(s *cluster.State) { s.Takeovers[0].Member = "m3" }), false},
		{"it has left another member behind", manual.state(func(s *cluster.State) { s.Takeovers[0].Off = []string{"m3"} }), false},
		{"the primary's member votes again", manual.input(func(in *Input) { in.Voters = []string{"m1", "m2"} }), false},
		{"the primary's agent reports again", manual.agent("h1 primary"), false},
		{"the cluster has never had a primary", manual.newCluster(), false},
	})
}

func TestHostLeftBehindIsLost(t *testing.T) {
	off := stepScene{}.takenOver(false)
	checkStepRule(t, func(p *pass) bool {
		b := p.state.Backend("h1")
		return p.evidence(b, p.memberProbes(b)).Find().Cause.Is(cause.LeftBehind)
	}, []stepCase[bool]{
		{"the server does not respond", off.probe("h1 silent=5"), true},
		{"there was no takeover", stepScene{}.probe("h1 silent=5"), false},
		{"it has not been probed", off.probe("h1"), false},
		{"it has responded a moment ago", off.probe("h1 silent=5").probeDetail("h1", func(v *cluster.ProbeResult) { v.Evidence.Answered = 1 }), false},
		{"the last probe is old, but succeeded", off.probe("h1 primary age=2").probeDetail("h1", func(v *cluster.ProbeResult) { v.Evidence.Answered = v.Age }), false},
	})
}

func TestStrictReplicationResumes(t *testing.T) {
	const resumed = "resume strict"
	confirmed := stepScene{}.state(func(s *cluster.State) {
		s.StrictSuspended = testStart
		s.Guarantee = &cluster.Guarantee{
			Rule: cluster.SyncRule{Strict: true, Method: cluster.SyncFirst, Standbys: 1},
			Num:  1, Standbys: []cluster.GuaranteedBy{{Backend: "h2"}}, InForce: true,
		}
	})
	configured := func(s stepScene, strict bool) stepScene {
		return s.input(func(in *Input) { in.Rule = &cluster.SyncRule{Strict: strict} })
	}
	upgrade := func(s *cluster.State) { s.Upgrade = new(cluster.Upgrade) }
	noRule := confirmed.state(func(s *cluster.State) { s.Guarantee = nil })
	checkStepCommands(t, resumeStrict, []stepCase[string]{
		{"a standby confirms commits", confirmed, resumed},
		{"the setting is not in effect yet", confirmed.state(func(s *cluster.State) { s.Guarantee.InForce = false }), ""},
		{"two standbys must confirm", confirmed.state(func(s *cluster.State) { s.Guarantee.Rule.Standbys = 2 }), ""},
		{"a standby at the other site must confirm", confirmed.state(func(s *cluster.State) {
			s.Guarantee.Rule.OtherSite, s.Sites = true, map[string]string{"m1": "a", "m2": "a", "m3": "b"}
		}), ""},
		{"the primary is down", confirmed.recorded("h1 down"), ""},
		{"a standby confirms after an upgrade", configured(confirmed.state(upgrade), true), resumed},
		{"an upgrade has discarded the rule", configured(noRule.state(upgrade), true), ""},
		{"failover.synchronous has become on meanwhile", configured(noRule.state(upgrade), false), resumed},
		{"it has become off meanwhile", noRule.state(upgrade), resumed},
		{"the rule has ended without an upgrade", configured(noRule, true), resumed},
	})
}
