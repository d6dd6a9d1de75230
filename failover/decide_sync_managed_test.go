package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

const guaranteeByNobody = "guarantee by nobody: no standby is available to confirm commits"

func TestSyncStandbyIsReplaced(t *testing.T) {
	const byH3 = "guarantee by first 1 of [h3]"
	primaryCutOff := func(s *syncScene) { s.missedBy("h1", "m2", "m3") }
	checkSyncRows(t, func(s *syncScene) { s.streaming("h3") }, syncCommandsOf(manageSyncStandbys), []syncRow{
		{"h2 is disconnected", nil, byH3},
		{"the primary is not up", func(s *syncScene) { s.backend("h1").Status = cluster.StatusDown }, ""},
		{"the primary runs on another timeline", func(s *syncScene) { s.local("h1").Timeline = 2 }, ""},
		{"this pass has adopted the primary's timeline", func(s *syncScene) { s.in.State = new(s.state); s.state.Timeline, s.local("h1").Timeline = 2, 2 }, ""},
		{"the primary is about to be replaced", primaryCutOff, ""},
		{"it may be, but h3 confirms the WAL that h2 does not", func(s *syncScene) {
			primaryCutOff(s)
			s.local("h1").Stalled, s.local("h1").CaughtUp = []string{"h2"}, []string{"h3"}
		}, byH3},
		{"it may be, and h3 lacks that WAL too", func(s *syncScene) { primaryCutOff(s); s.local("h1").Stalled = []string{"h2"} }, ""},
		{"it may be, and no WAL waits for h2", func(s *syncScene) { primaryCutOff(s); s.local("h1").CaughtUp = []string{"h3"} }, ""},
		{"the primary is about to be replaced, but h2 was never in effect", func(s *syncScene) {
			primaryCutOff(s)
			s.state.Guarantee.InForce = false
		}, byH3},
		{"a new leader finds both standbys disconnected", func(s *syncScene) { s.streaming(); s.in.Since = s.ago(2) }, guaranteeByNobody},
	})
	checkSyncRows(t, func(s *syncScene) {
		s.streaming()
		s.local("h1").Stalled = []string{"h2", "h3"}
		silence := cluster.Silence{Member: "m1", ID: 1, Kind: cluster.SilenceContact, For: 8 * time.Second}
		s.report("m1", func(r *cluster.Reported) {
			r.Silences = []cluster.ReportedSilence{{Silence: silence, Ago: time.Second}}
		})
	}, syncCommandsOf(manageSyncStandbys), []syncRow{
		{"all standbys stall after a silence of the primary's host", nil, ""},
		{"the host was not silent", func(s *syncScene) { s.report("m1", func(r *cluster.Reported) { r.Silences = nil }) }, guaranteeByNobody},
		{"only h2 stalls", func(s *syncScene) { s.streaming("h3"); s.local("h1").Stalled = []string{"h2"} }, byH3},
		{"the standbys are disconnected instead", func(s *syncScene) { s.local("h1").Stalled = nil }, guaranteeByNobody},
		{"h2 was never in effect", func(s *syncScene) { s.state.Guarantee.InForce = false }, guaranteeByNobody},
	})
}

func TestFirstSyncChoiceWaitsForStandbys(t *testing.T) {
	checkSyncRows(t, func(s *syncScene) {
		s.streaming()
		s.state.Guarantee, s.in.Since = nil, s.ago(2)
	}, syncCommandsOf(manageSyncStandbys), []syncRow{
		{"the leader is new, and no standby streams", nil, ""},
		{"a standby streams", func(s *syncScene) { s.streaming("h3") }, "guarantee by first 1 of [h3]"},
		{"the standbys have had time to connect", func(s *syncScene) { s.in.Since = s.ago(3) }, guaranteeByNobody},
	})
}

func TestSyncChoiceNamesMissingRemoteStandby(t *testing.T) {
	namesCause := func(p *pass) bool {
		manageSyncStandbys(p)
		c := p.commands[0].Cause
		return c != nil && c.Code == cause.NoRemoteStandby
	}
	checkSyncRows(t, func(s *syncScene) {
		s.otherSite()
		s.state.Guarantee = nil
	}, namesCause, []syncRow{
		{"the remote standby streams", nil, "false"},
		{"only the near standby streams", func(s *syncScene) { s.streaming("h2") }, "true"},
		{"any site will do", func(s *syncScene) { s.streaming("h2"); s.in.Rule.OtherSite = false }, "false"},
		{"the sites have not begun", func(s *syncScene) { s.state.Sites = nil }, "false"},
	})
}

func TestSyncChoiceIsProvenInEffect(t *testing.T) {
	proven := func(p *pass) bool { return p.provenInEffect(p.state.Guarantee, p.in.Reports["m1"].Local) }
	checkSyncRows(t, func(s *syncScene) { s.state.Guarantee.InForce, s.local("h1").Guaranteed = false, 5 }, proven, []syncRow{
		{"the agent has verified the choice", nil, "true"},
		{"the agent has verified an earlier choice", func(s *syncScene) { s.local("h1").Guaranteed = 4 }, "false"},
		{"commits wait for no standby", func(s *syncScene) { s.state.Guarantee.Num, s.state.Guarantee.Standbys = 0, nil }, "false"},
		{"an impostor has confirmed commits", func(s *syncScene) { s.impostor() }, "false"},
	})
}

func TestSyncRuleChangesWithLastMember(t *testing.T) {
	source := func(p *pass) string {
		switch rule := p.syncRule(); {
		case rule == nil:
			return "off"
		case rule.Strict:
			return "file"
		}
		return "recorded"
	}
	outdatedFile := func(s *syncScene) { s.report("m3", func(r *cluster.Reported) { r.Config = "old" }) }
	onlyM3Manages := func(s *syncScene) {
		s.in.Mode = ModeExternal
		s.report("m3", func(r *cluster.Reported) { r.Managed = true })
	}
	checkSyncRows(t, func(s *syncScene) { s.in.Rule.Strict = true }, source, []syncRow{
		{"all files have the new rule", nil, "file"},
		{"one file is outdated", outdatedFile, "recorded"},
		{"one file is outdated, and no rule is recorded", func(s *syncScene) { outdatedFile(s); s.state.Guarantee = nil }, "off"},
		{"no member manages the servers", func(s *syncScene) { s.in.Mode = ModeExternal }, "off"},
		{"another member still manages the servers", onlyM3Manages, "recorded"},
		{"no backend has an agent anymore", func(s *syncScene) {
			onlyM3Manages(s)
			s.backend("h1").Agent, s.backend("h2").Agent, s.backend("h3").Agent = "", "", ""
		}, "off"},
	})
}

func syncChoice(p *pass) []string {
	return p.chooseSyncStandbys(*p.in.Rule, p.in.Reports["m1"].Local).Names
}

func TestSyncStandbyStays(t *testing.T) {
	unreachedFor := func(s *syncScene, seconds int) {
		s.missedBy("h2", "m1", "m3")
		s.in.Known.Unreached["h2"] = s.ago(seconds)
	}
	checkSyncRows(t, nil, syncChoice, []syncRow{
		{"both standbys work", nil, "[h2]"},
		{"h2 has been disconnected for two seconds", func(s *syncScene) { s.streaming("h3") }, "[h3]"},
		{"h2 is found disconnected for the first time", func(s *syncScene) { s.local("h1").Followers = []string{"h3"} }, "[h2]"},
		{"h2 has been disconnected for less than a second", func(s *syncScene) { s.streaming("h3"); s.in.Known.Gone["h2"] = s.ago(0) }, "[h2]"},
		{"h2 has been unreachable for three seconds", func(s *syncScene) { unreachedFor(s, 3) }, "[h3]"},
		{"h2 has been unreachable for two seconds", func(s *syncScene) { unreachedFor(s, 2) }, "[h2]"},
		{"h2 is found unreachable for the first time", func(s *syncScene) { s.missedBy("h2", "m1", "m3") }, "[h2]"},
		{"the member of h2 has been silent for four seconds", func(s *syncScene) { s.silentFor("m2", 4) }, "[h2]"},
		{"the member of h2 has been silent for five seconds", func(s *syncScene) { s.silentFor("m2", 5) }, "[h3]"},
		{"the member of h2 is gone, and no standby can replace it", func(s *syncScene) { s.silentFor("m2", 5); s.streaming("h2") }, "[h2]"},
		{"h2 applies WAL with a delay", func(s *syncScene) { s.local("h2").Delayed = true }, "[h3]"},
		{"the member of h2 cannot take part in a failover", func(s *syncScene) {
			s.report("m2", func(r *cluster.Reported) { r.Fault = "its disk is full" })
		}, "[h3]"},
	})
	checkSyncRows(t, func(s *syncScene) { s.state.Guarantee.Standbys[0].Backend = "h3" }, syncChoice, []syncRow{
		{"h3 is the current standby, although h2 is listed first", nil, "[h3]"},
		{"h3 has just reconnected", func(s *syncScene) { s.in.Known.Gone["h3"] = s.ago(2) }, "[h3]"},
		{"h3 is reached again", func(s *syncScene) { s.in.Known.Unreached["h3"] = s.ago(3) }, "[h3]"},
	})
	checkSyncRows(t, func(s *syncScene) { s.backend("h3").Preference.Rank = 1 }, syncChoice, []syncRow{
		{"h3 has a higher priority", nil, "[h3]"},
		{"h3 has just come up", func(s *syncScene) { s.in.Known.Status["h3"] = s.ago(1) }, "[h2]"},
		{"the choice of h2 is not in effect yet", func(s *syncScene) { s.state.Guarantee.InForce = false }, "[h2]"},
	})
}

func TestStandbyJoinsQuorum(t *testing.T) {
	checkSyncRows(t, (*syncScene).quorum, syncChoice, []syncRow{
		{"h3 works", nil, "[h2 h3]"},
		{"h3 does not stream", func(s *syncScene) { s.streaming("h2") }, "[h2]"},
		{"a majority does not reach h3", func(s *syncScene) { s.missedBy("h3", "m1", "m2") }, "[h2]"},
		{"the member of h3 has just fallen silent", func(s *syncScene) { s.silentFor("m3", 1) }, "[h2]"},
		{"h3 is delayed", func(s *syncScene) { s.local("h3").Delayed = true }, "[h2 h3]"},
		{"commits wait for the replay", func(s *syncScene) { s.local("h1").RemoteApply = true }, "[h2 h3]"},
		{"commits would wait for the delayed replay of h3", func(s *syncScene) { s.local("h1").RemoteApply, s.local("h3").Delayed = true, true }, "[h2]"},
		{"h3 is at another site, and not up yet", func(s *syncScene) { s.twoSites(); s.backend("h3").Status = cluster.StatusWaiting }, "[h2 h3]"},
	})
}

func TestRemoteStandbyDisplacesNearOne(t *testing.T) {
	checkSyncRows(t, (*syncScene).otherSite, syncChoice, []syncRow{
		{"the remote h3 works", nil, "[h3]"},
		{"h3 is not up yet", func(s *syncScene) { s.backend("h3").Status = cluster.StatusWaiting }, "[h2]"},
		{"h3 is on another timeline", func(s *syncScene) { s.local("h3").Timeline = 2 }, "[h2]"},
		{"the member of h3 is silent", func(s *syncScene) { s.silentFor("m3", 9) }, "[h3]"},
		{"two standbys must confirm", func(s *syncScene) { s.in.Rule.Standbys = 2 }, "[h2 h3]"},
		{"any standby may confirm", (*syncScene).quorum, "[h3]"},
		{"h3 is lost, and the near h2 is not up yet", func(s *syncScene) {
			s.streaming("h2")
			s.state.Guarantee.Standbys[0].Backend, s.backend("h2").Status = "h3", cluster.StatusWaiting
		}, "[h2]"},
	})
}

func TestStrictListsUnavailableStandbys(t *testing.T) {
	checkSyncRows(t, func(s *syncScene) { s.strict(); s.streaming() }, syncChoice, []syncRow{
		{"no standby streams", nil, "[h2]"},
		{"the rule is not strict", func(s *syncScene) { s.in.Rule.Strict = false }, "[]"},
		{"a takeover has suspended the rule", func(s *syncScene) { s.state.StrictSuspended = s.ago(9) }, "[]"},
		{"h2 has no agent", func(s *syncScene) { s.backend("h2").Agent = "" }, "[h3]"},
		{"one of two required standbys streams", func(s *syncScene) { s.in.Rule.Standbys = 2; s.streaming("h2") }, "[h2 h3]"},
	})
}

func TestStandbyMayConfirm(t *testing.T) {
	checkSyncRows(t, nil, func(p *pass) bool { return p.mayConfirm(p.state.Backend("h3")) }, []syncRow{
		{"it works", nil, "true"},
		{"it is the primary", func(s *syncScene) { s.state.Primary = "h3" }, "false"},
		{"it has no agent", func(s *syncScene) { s.backend("h3").Agent = "" }, "false"},
		{"the operator has excluded it", func(s *syncScene) { s.backend("h3").Preference.Async = true }, "false"},
		{"it needs a rebuild", func(s *syncScene) { s.backend("h3").Rebuild = true }, "false"},
		{"it has hot_standby off", func(s *syncScene) { s.local("h3").NoHotStandby = true }, "false"},
		{"it replays a restored backup", func(s *syncScene) { s.local("h3").Replaying = true }, "false"},
	})
}

func TestSyncStandbysOfNextPrimary(t *testing.T) {
	forH2 := func(p *pass) []string { return p.syncStandbysFor("h2").Names }
	backlog := func(s *syncScene) { s.local("h3").ReplayTime, s.local("h3").SlowReplayFor = time.Minute, time.Minute }
	checkSyncRows(t, func(s *syncScene) { s.quorum(); s.failingOver() }, forH2, []syncRow{
		{"h3 works", nil, "[h3]"},
		{"h3 is starting", func(s *syncScene) { s.local("h3").Server = cluster.ServerStarting }, "[]"},
		{"h3 is excluded", func(s *syncScene) { s.backend("h3").Preference.Async = true }, "[]"},
		{"a majority does not reach h3", func(s *syncScene) { s.missedBy("h3", "m1", "m2") }, "[]"},
		{"h3 is delayed", func(s *syncScene) { s.local("h3").Delayed = true }, "[h3]"},
		{"commits wait for the replay", func(s *syncScene) { s.local("h3").RemoteApply = true }, "[h3]"},
		{"commits would wait for the delayed replay of h3", func(s *syncScene) { s.local("h3").Delayed, s.local("h3").RemoteApply = true, true }, "[]"},
		{"h3 has a backlog", backlog, "[]"},
		{"h2 has as long a backlog", func(s *syncScene) { backlog(s); s.local("h2").ReplayTime = time.Minute }, "[h3]"},
		{"the replay of h3 has only just slowed", func(s *syncScene) { backlog(s); s.local("h3").SlowReplayFor = time.Second }, "[h3]"},
	})
	checkSyncRows(t, func(s *syncScene) { s.quorum(); s.failingOver(); s.switchingOver() }, forH2, []syncRow{
		{"the old primary of a switchover will rejoin", nil, "[h1 h3]"},
		{"its member is silent", func(s *syncScene) { s.silentFor("m1", 9) }, "[h3]"},
		{"it is excluded", func(s *syncScene) { s.backend("h1").Preference.Async = true }, "[h3]"},
		{"it already runs as a standby", func(s *syncScene) {
			s.local("h1").Server = cluster.ServerStandby
			s.everyProbe("h1", func(v *cluster.ProbeResult) { v.Alive = true })
		}, "[h1 h3]"},
	})
}

func TestUnconfirmedCommitsAreAtRisk(t *testing.T) {
	atRisk := func(p *pass) bool { return p.commitsAtRisk(p.detachedCandidates(p.state.Operation), "h1") != "" }
	checkSyncRows(t, func(s *syncScene) { s.failingOver(); s.state.Guarantee.Suspended = s.ago(60) }, atRisk, []syncRow{
		{"commits did not wait for a standby", nil, "true"},
		{"all commits waited", func(s *syncScene) { s.state.Guarantee.Suspended = time.Time{} }, "false"},
		{"a standby has all WAL up to a clean shutdown", func(s *syncScene) { s.local("h1").Clean = true }, "false"},
		{"the old primary is a candidate", (*syncScene).oldPrimaryDetached, "false"},
	})
}

func TestAcceptedStandbyWithGuarantee(t *testing.T) {
	checkSyncRows(t, nil, (*pass).acceptedStandby, []syncRow{
		{"no loss is accepted", nil, ""},
		{"promote has accepted the loss", func(s *syncScene) { s.state.Guarantee.Accepted = "h3" }, "h3"},
		{"a takeover has accepted the loss", func(s *syncScene) { s.state.Successor = "h3" }, "h3"},
	})
}

func TestAdoptedPrimaryIsAdmitted(t *testing.T) {
	admitted := func(p *pass) bool {
		admitAdoptedPrimary(p)
		return !p.state.StrictPending
	}
	checkSyncRows(t, func(s *syncScene) { s.strict(); s.state.StrictPending = true }, admitted, []syncRow{
		{"its commits do not wait yet", nil, "false"},
		{"its commits wait", func(s *syncScene) { s.local("h1").Waiting = 5 }, "true"},
		{"its member has fallen silent", func(s *syncScene) { s.local("h1").Waiting = 5; s.silentFor("m1", 9) }, "false"},
		{"failover.synchronous is off now", (*syncScene).operatorManages, "true"},
		{"no standby has an agent", func(s *syncScene) { s.backend("h2").Agent, s.backend("h3").Agent = "", "" }, "true"},
	})
}
