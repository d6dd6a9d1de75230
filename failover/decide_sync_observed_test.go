package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestObservedSyncIsRecorded(t *testing.T) {
	recorded := func(p *pass) []string {
		recordObservedSync(p)
		return p.state.Sync.Standbys
	}
	observe := func(s *syncScene, sync cluster.Sync, complete bool) {
		s.everyProbe("h1", func(v *cluster.ProbeResult) { v.Sync = &cluster.SyncView{Sync: sync, Complete: complete} })
	}
	onH2, onH3 := syncOf(cluster.SyncFirst, 1, "h2"), syncOf(cluster.SyncFirst, 1, "h3")
	checkSyncRows(t, func(s *syncScene) { s.operatorManages(); observe(s, onH3, true) }, recorded, []syncRow{
		{"all members see that h3 has replaced h2", nil, "[h3]"},
		{"h3 has not caught up", func(s *syncScene) { observe(s, onH3, false) }, "[h2 h3]"},
		{"one member still sees h2", func(s *syncScene) { s.probe("m3", "h1").Sync.Sync = onH2 }, "[h2 h3]"},
		{"all members see asynchronous replication", func(s *syncScene) { observe(s, cluster.Sync{}, false) }, "[]"},
		{"replication was asynchronous, and the members disagree", func(s *syncScene) {
			s.state.Sync, s.probe("m3", "h1").Sync.Sync = cluster.Sync{}, onH2
		}, "[h2 h3]"},
		{"the primary is new", func(s *syncScene) { s.state.Sync = syncOf(cluster.SyncFirst, 1) }, "[h3]"},
		{"the primary is new, and h3 has not caught up", func(s *syncScene) { s.state.Sync = syncOf(cluster.SyncFirst, 1); observe(s, onH3, false) }, "[]"},
		{"a switchover has begun", (*syncScene).checkpointing, "[h2]"},
		{"there is no primary", (*syncScene).withoutPrimary, "[h2]"},
		{"pgproxy chooses the standbys", func(s *syncScene) { s.state.Guarantee = newSyncScene().state.Guarantee }, "[h2]"},
		{"an impostor has confirmed commits", func(s *syncScene) { s.impostor() }, "[h2]"},
		{"the probes fail", func(s *syncScene) { s.missedBy("h1", "m1", "m2", "m3") }, "[h2]"},
		{"the server has become a standby", func(s *syncScene) { s.everyProbe("h1", func(v *cluster.ProbeResult) { v.Role = cluster.RoleStandby }) }, "[h2]"},
		{"the server is on another timeline", func(s *syncScene) { s.everyProbe("h1", func(v *cluster.ProbeResult) { v.Timeline = 2 }) }, "[h2]"},
		{"the probes have no view of the standbys", func(s *syncScene) { s.everyProbe("h1", func(v *cluster.ProbeResult) { v.Sync = nil }) }, "[h2]"},
	})
}

func TestFailoverWaitsForUnreportedStandbys(t *testing.T) {
	awaited := func(p *pass) []string { return p.unreported(p.detachedCandidates(p.state.Operation), "h1") }
	detachH2 := func(s *syncScene, secondsAgo int) {
		s.backend("h2").Status, s.in.Known.Status["h2"] = cluster.StatusDetached, s.ago(secondsAgo)
	}
	quarantineH1 := func(s *syncScene) { s.backend("h1").Status = cluster.StatusQuarantined }
	checkSyncRows(t, func(s *syncScene) { s.failingOver(); s.local("h2").Detached = false }, awaited, []syncRow{
		{"the synchronous h2 has not detached", nil, "[h2]"},
		{"h2 has detached", func(s *syncScene) { s.local("h2").Detached = true }, "[]"},
		{"replication is asynchronous", func(s *syncScene) { s.state.Sync = cluster.Sync{} }, "[]"},
		{"the old primary is a candidate", (*syncScene).oldPrimaryDetached, "[]"},
		{"h3 has confirmed each commit too", func(s *syncScene) { s.state.Sync = syncOf(cluster.SyncFirst, 2, "h2", "h3") }, "[]"},
		{"either standby may have confirmed a commit", func(s *syncScene) { s.state.Sync = syncOf(cluster.SyncAny, 1, "h2", "h3") }, "[h2]"},
		{"two standbys confirm, but it is unknown which", func(s *syncScene) { s.state.Sync = syncOf(cluster.SyncFirst, 2) }, "[h2]"},
		{"h2 was rewound, and has no more WAL than h3", func(s *syncScene) { s.local("h2").Marker, s.local("h2").Detached = true, true }, "[]"},
		{"the operator detached h2 after the failure", func(s *syncScene) { detachH2(s, 5) }, "[]"},
		{"the operator detached h2 before the failure", func(s *syncScene) { detachH2(s, 60) }, "[h2]"},
		{"the operator detached h2, whose member is gone", func(s *syncScene) { detachH2(s, 60); s.silentFor("m2", 9) }, "[]"},
		{"the operator detached h2 after a quarantine of the primary", func(s *syncScene) { detachH2(s, 5); quarantineH1(s) }, "[h2]"},
		{"the operator detached h2 after the primary lost WAL", func(s *syncScene) {
			detachH2(s, 5)
			quarantineH1(s)
			s.state.Restored, s.backend("h1").Rebuild = true, true
		}, "[]"},
	})
	checkSyncRows(t, func(s *syncScene) { s.operatorManages(); s.failingOver(); s.state.Sync.Num = 0 }, awaited, []syncRow{
		{"an impostor has confirmed commits", nil, "[a standby that is not in backends]"},
		{"the operator has given up the lost primary", func(s *syncScene) { s.backend("h1").Status = cluster.StatusDetached; s.silentFor("m1", 9) }, "[]"},
		{"a standby has all WAL up to a clean shutdown", func(s *syncScene) { s.local("h1").Clean = true }, "[]"},
	})
}

func TestCandidateCoversStandby(t *testing.T) {
	coveredByH3 := func(p *pass) bool {
		l := p.in.Reports["m3"].Local
		return p.coveredByCandidate(p.state.Backend("h2"), []candidate{{name: "h3", timeline: l.Timeline, end: l.End}})
	}
	// The lost primary began timeline 2 at position 50.
	onTimeline2 := func(s *syncScene) {
		s.failingOver()
		s.state.Timeline, s.state.History = 2, []cluster.Fork{{Timeline: 1, End: 50}}
		s.local("h2").Timeline, s.local("h3").Timeline = 2, 2
	}
	checkSyncRows(t, func(s *syncScene) { onTimeline2(s); s.local("h2").Marker = true }, coveredByH3, []syncRow{
		{"h2 was rewound, and has as much WAL as h3", nil, "true"},
		{"h2 has more WAL", func(s *syncScene) { s.local("h2").End = 101 }, "false"},
		{"h3 is on the earlier timeline", func(s *syncScene) { s.local("h3").Timeline = 1 }, "false"},
		{"h2 has not detached", func(s *syncScene) { s.local("h2").Detached = false }, "false"},
		{"the failover has not begun", func(s *syncScene) {
			s.state.Operation, s.local("h2").Detached, s.local("h2").Age = nil, false, 3*time.Second
		}, "true"},
		{"h2 was inspected before the phase began", func(s *syncScene) { s.local("h2").Age = 3 * time.Second }, "false"},
		{"h2 can be promoted itself", func(s *syncScene) { s.local("h2").Marker = false }, "false"},
		{"h2 has stopped on the primary's timeline", func(s *syncScene) { s.stop("h2"); s.local("h2").WasPrimary = true }, "false"},
		{"h2 runs with WAL beyond the fork", func(s *syncScene) { s.local("h2").Timeline = 1 }, "false"},
		{"h2 has the data of another cluster", func(s *syncScene) { s.local("h2").SystemID = 8 }, "false"},
		{"h2 has been rebuilt", func(s *syncScene) { s.local("h2").Rebuilt = true }, "false"},
		{"the operator has detached h2", func(s *syncScene) { s.backend("h2").Status = cluster.StatusDetached }, "false"},
		{"the member of h2 is silent", func(s *syncScene) { s.silentFor("m2", 1) }, "false"},
	})
	checkSyncRows(t, func(s *syncScene) { onTimeline2(s); s.stop("h2"); s.local("h2").Timeline = 1 }, coveredByH3, []syncRow{
		{"h2 stopped with WAL beyond the fork", nil, "true"},
		{"h2 stopped at the fork, and may have followed", func(s *syncScene) { s.local("h2").End = 50 }, "false"},
		{"h2 stopped at the fork as the primary", func(s *syncScene) { s.local("h2").End, s.local("h2").WasPrimary = 50, true }, "true"},
		{"h3 lacks WAL from before the fork", func(s *syncScene) { s.local("h3").Timeline, s.local("h3").End = 1, 49 }, "false"},
		{"the fork is unknown", func(s *syncScene) { s.state.History = nil }, "false"},
	})
}
