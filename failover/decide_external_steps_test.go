package failover

import (
	"slices"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestAgentWorkIsReleased(t *testing.T) {
	const canceled = "mark rebuild h2 off"
	marked := stepScene{}.mode(ModeExternal).recorded("h2 quarantine rebuild")
	newLeader := marked.input(func(in *Input) { in.Since = in.Now })
	checkStepCommands(t, releaseAgentWork, []stepCase[string]{
		{"a server is marked for a rebuild", marked, canceled},
		{"a server is being rebuilt", stepScene{}.mode(ModeExternal).recorded("h2 recovering"), canceled},
		{"the leader manages the servers", marked.mode(ModeManaged), ""},
		{"the leader's mode is off", marked.mode(ModeOff), ""},
		{"another member manages the servers", marked.report("m3", func(r *cluster.Reported) { r.Managed = true }), ""},
		{"a member has yet to report", newLeader.input(func(in *Input) { delete(in.Reports, "m3") }), ""},
	})
}

func TestWhenPromotionsAreFollowed(t *testing.T) {
	external := stepScene{}.mode(ModeExternal)
	checkStepRule(t, (*pass).followsPromotions, []stepCase[bool]{
		{"another tool promotes", external, true},
		{"the mode is off", external.mode(ModeOff), false},
		{"pgproxy promotes", external.mode(ModeManaged), false},
		{"a failover is under way", external.during(cluster.Failover, cluster.PhaseDetach), false},
		{"the cluster has never had a primary", external.newCluster(), false},
	})
}

func TestDesertedPrimaryIsLeft(t *testing.T) {
	deserted := stepScene{}.mode(ModeExternal).runs("h2 primary tl=3").runs("h3 standby tl=3")
	stopping := func(s stepScene) stepScene {
		return s.probe("h1 starting").probeDetail("h1", func(v *cluster.ProbeResult) { v.StartsOrStops = true })
	}
	checkStepCommands(t, leaveDesertedPrimary, []stepCase[string]{
		{"the standby follows a newer primary", deserted, "clear primary"},
		{"pgproxy promotes", deserted.mode(ModeManaged), ""},
		{"no primary is recorded", deserted.noPrimary(), ""},
		{"the primary has not been probed", deserted.probe("h1"), ""},
		{"it is down", deserted.recorded("h1 down").stopped("h1"), ""},
		{"it was down, and is back", deserted.recorded("h1 down"), "clear primary"},
		{"it accepts no logins", deserted.probe("h1 starting"), "clear primary"},
		{"there is no newer primary", deserted.runs("h2 standby tl=3"), ""},
		{"the standby still follows it", deserted.runs("h3 standby"), ""},
		{"a standby of another cluster is on its timeline", deserted.runs("h3 standby sys=8"), "clear primary"},
		{"the standby has missed a probe", deserted.probe("h3 dead=1"), ""},
		{"the standby has not been probed", deserted.probe("h3"), ""},
		{"the standby is down", deserted.recorded("h3 down").stopped("h3"), "clear primary"},
		{"a server that was no standby has missed a probe", deserted.recorded("h3 waiting unknown").probe("h3 dead=1"), "clear primary"},
		{"the primary shuts down while the standby follows it", stopping(deserted.runs("h3 standby")), "clear primary"},
		{"it shuts down, and there is no newer primary", stopping(stepScene{}.mode(ModeExternal)), ""},
	})
}

func TestExternalPromotionIsAdopted(t *testing.T) {
	const adopted = "adopt primary h2"
	promoted := stepScene{}.mode(ModeExternal).noPrimary().runs("h2 primary tl=3").runs("h3 standby tl=3")
	checkStepCommands(t, adoptExternalPromotion, []stepCase[string]{
		{"the standby follows the promoted server", promoted, adopted},
		{"pgproxy promotes", promoted.mode(ModeManaged), ""},
		{"the recorded primary is up", stepScene{}.mode(ModeExternal).runs("h2 primary tl=3").stopped("h3"), ""},
		{"the recorded primary is down", stepScene{}.mode(ModeExternal).runs("h2 primary tl=3").recorded("h1 down").stopped("h1"), adopted},
		{"the standby follows the former primary", promoted.runs("h3 standby"), ""},
		{"both primaries are on the standby's timeline", promoted.runs("h1 primary tl=3"), ""},
		{"the former primary is down, and no standby follows", promoted.recorded("h1 down").stopped("h1").stopped("h3"), adopted},
		{"the former primary has missed a probe", promoted.probe("h1 dead=1"), "wait"},
		{"it had become a standby before", promoted.recorded("h1 up standby").probe("h1 dead=1"), adopted},
	})
}

func TestDivergedStandbyIsQuarantined(t *testing.T) {
	seen := stepScene{}.mode(ModeExternal).probe("h1 primary at=100").probe("h2 standby idle at=200")
	aheadFor := func(d time.Duration) stepScene {
		return seen.input(func(in *Input) { in.Known.Ahead = map[string]time.Time{"h2": in.Now.Add(-d)} })
	}
	ahead := aheadFor(time.Second)
	checkStepCommands(t, quarantineDivergedStandbys, []stepCase[string]{
		{"a standby has more WAL than a later probe of the primary", ahead, "set status h2 quarantine"},
		{"that is seen for the first time", seen, ""},
		{"the primary has not been probed since", aheadFor(0), ""},
		{"the primary has that WAL now", ahead.probe("h1 primary at=200"), ""},
		{"the standby is not in use", ahead.recorded("h2 waiting"), ""},
		{"the server is a primary", ahead.probe("h2 primary at=200"), ""},
		{"pgproxy manages the servers", ahead.mode(ModeManaged), ""},
	})
}

func TestPrimaryAliasIsRecognized(t *testing.T) {
	alias := stepScene{}.mode(ModeExternal).probe("h1 primary origin=1").probe("h2 primary origin=1")
	remembered := func(id ServerIdentity) stepScene {
		return alias.stopped("h1").input(func(in *Input) {
			in.Known.PrimaryServer = id
			in.Known.PrimaryServer.Started = testStart.UnixMicro()
		})
	}
	checkStepRule(t, func(p *pass) bool { return p.isPrimaryAlias(p.views["h2"].obs) }, []stepCase[bool]{
		{"two backends lead to one server", alias, true},
		{"pgproxy manages the servers", alias.mode(ModeManaged), false},
		{"the start times are unknown", alias.probe("h1 primary").probe("h2 primary"), false},
		{"the other server has started later", alias.probeDetail("h2", func(v *cluster.ProbeResult) { v.PostmasterAt = testStart.Add(time.Second) }), false},
		{"a standby has started at the same time", alias.probe("h2 standby origin=1"), false},
		{"the server provides no WAL positions", alias.probe("h1 primary no-wal origin=1").probe("h2 primary no-wal origin=1"), true},
		{"the server was the primary earlier", remembered(ServerIdentity{SystemID: 7, Timeline: 2}), true},
		{"no primary is recorded", remembered(ServerIdentity{SystemID: 7, Timeline: 2}).noPrimary(), false},
		{"it was the primary of an older timeline", remembered(ServerIdentity{SystemID: 7, Timeline: 1}).probe("h2 primary origin=1 tl=1"), false},
		{"it was the primary of replaced data", remembered(ServerIdentity{SystemID: 6, Timeline: 2}).probe("h2 primary origin=1 sys=6"), false},
	})
}

func TestPrimaryAliasIsFollowed(t *testing.T) {
	both := stepScene{}.mode(ModeExternal).probe("h1 primary origin=1").probe("h2 primary origin=1")
	lost := func(s stepScene, timeline uint32) stepScene {
		return s.recorded("h1 down").stopped("h1").input(func(in *Input) { in.Known.PrimaryServer = ServerIdentity{7, timeline, testStart.UnixMicro()} })
	}
	moved, noWAL := lost(both, 2), lost(both, 0).probe("h2 primary no-wal origin=1")
	checkStepCommands(t, followPrimaryAlias, []stepCase[string]{
		{"only another backend leads to the primary's server", moved, "adopt primary h2"},
		{"two other backends do", moved.probe("h3 primary origin=1"), "adopt primary h2"},
		{"no backend does", moved.probe("h2 primary"), ""},
		{"the recorded backend still does", both, ""},
		{"the former primary does", lost(both, 2).noPrimary().probe("h1 primary origin=1"), ""},
		{"the previous primary does too", both.state(func(s *cluster.State) {
			s.PrimaryTerms = slices.Insert(s.PrimaryTerms, 0, cluster.PrimaryTerm{Timeline: 1, Backend: "h2"})
		}), "adopt primary h2"},
		{"a failover is under way", moved.during(cluster.Failover, cluster.PhaseDetach), ""},
		{"an older primary runs too", moved.probe("h3 primary tl=1"), "adopt primary h2"},
		{"the server provides no WAL positions", noWAL, "adopt primary h2"},
		{"it provides none, and another primary runs", noWAL.probe("h3 primary no-wal"), ""},
	})
}

func TestWhenPrimaryNeedsAdoption(t *testing.T) {
	second := stepScene{}.mode(ModeExternal).runs("h2 primary")
	alone, fresh := second.recorded("h1 down").stopped("h1"), second.newCluster()
	needs := func(name string) func(*pass) bool {
		return func(p *pass) bool { return p.needsAdoption(p.state.Backend(name)) }
	}
	checkStepRule(t, needs("h2"), []stepCase[bool]{
		{"the only primary is not the recorded one", alone, true},
		{"it has just got its status", alone.statusFor("h2", 0), true},
		{"it is a standby", alone.runs("h2 standby"), false},
		{"pgproxy manages the servers", alone.mode(ModeManaged), false},
		{"Patroni decides", alone.mode(ModePatroni), false},
		{"a newer primary runs", alone.runs("h3 primary tl=3"), false},
		{"the recorded primary works", second, false},
		{"the recorded primary has missed a probe", second.probe("h1 dead=1"), false},
		{"the recorded primary accepts no logins", second.probe("h1 starting"), true},
		{"a new cluster has two primaries", fresh, true},
		{"that cluster has just started", fresh.statusFor("h2", time.Second), false},
		{"one of its servers is starting", fresh.probe("h3 starting").statusFor("h3", time.Second), false},
	})
	checkStepRule(t, needs("h1"), []stepCase[bool]{{"the recorded primary is back", stepScene{}.mode(ModeExternal).recorded("h1 down"), false}})
}
