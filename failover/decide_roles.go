package failover

import (
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/failover/internal/evidence"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// markBackendsDown sets the status of a backend to down if the evidence shows that it is lost. It skips a
// primary whose failover is about to begin, and a DRBD host that is not expected to run a server. A server
// that responds with an error is not down (S4).
func markBackendsDown(p *pass) {
	for _, b := range p.activeBackends() {
		l := p.views[b.Name]
		if !l.down || p.expectedToBeDown(b) || p.failoverImminent(b) {
			continue
		}
		if p.stoppedForSwitchover(b) {
			p.propose(cluster.Command{Kind: cluster.KindSetStatus, Backend: b.Name, Status: cluster.StatusDown, Switchover: true})
		} else {
			p.setStatusFor(b, cluster.StatusDown, l.whyDown())
		}
	}
}

// expectedToBeDown reports whether the status of b already explains why its server does not run.
func (p *pass) expectedToBeDown(b *cluster.Backend) bool {
	keptStopped := p.restored(b) || p.state.Forsaken(b.Name) || p.state.KeepsCommits(b.Name)
	return keptStopped || p.hasNoServer(b) || p.state.Restarting(b.Name)
}

// stoppedForSwitchover reports whether b is not running because a switchover has stopped it. The members
// often notice the stop only after the switchover has ended, so the last completed switchover counts too. It
// counts only until the status or the role of b changes again.
func (p *pass) stoppedForSwitchover(b *cluster.Backend) bool {
	agent := p.agentReport(b)
	wasShutDown := agent != nil && agent.Postmaster != cluster.PostmasterKilled && p.views[b.Name].finding.Verdict == evidence.Dead
	if !wasShutDown || b.Role != cluster.RoleUnknown {
		return false
	}
	if o := p.state.Operation; o != nil {
		return o.ShutsDown(b.Name) && o.Phase != cluster.PhaseBarrier
	}
	c := p.state.LastChange()
	switchedAway := c != nil && c.Kind == cluster.Switchover && c.From == b.Name
	return switchedAway && !b.Since.After(c.At)
}

// whyDown returns the reason why the backend is down. If pgproxy manages failover, the reason names the
// failure condition (docs/dev/safety.md, S4) and the evidence for it.
func (l *backendView) whyDown() *cause.Cause {
	if l.finding.Down() {
		return l.finding.Cause
	}
	return &cause.Cause{Code: cause.NotSeen, Members: l.failed, Error: fmt.Sprint(l.obs.Err)}
}

// failoverImminent reports whether a failover of the primary b is about to begin. The command that begins it
// also marks b as down, so no separate command is needed.
func (p *pass) failoverImminent(b *cluster.Backend) bool {
	return b.Name == p.state.Primary && p.state.Operation == nil && p.whyNoFailover(b) == nil
}

// clearDemotedPrimary records that the cluster has no primary if the primary has been restarted as a standby.
// Standbys continue to serve reads. A fenced primary that is about to resume (see resumesFromFence) stays
// recorded.
func clearDemotedPrimary(p *pass) {
	if p.state.Operation != nil {
		return
	}
	b, o, ok := p.recordedPrimary()
	if !ok || o.Role != cluster.RoleStandby || p.resumesFromFence(b) {
		return
	}
	probedWhileFenced := o.At.Add(-o.ProbeDuration).Before(p.in.Known.Resumed)
	if probedWhileFenced && p.agentReport(b).ServerIs(cluster.ServerPrimary) {
		// The probe is outdated. It ran while the server was fenced and thus a standby, but the server is the
		// primary again now.
		return
	}
	p.clearPrimary(&cause.Cause{Code: cause.RunsAsStandby})
}

// clearPrimaryWithOtherData records that the cluster has no primary if the server at the primary's address
// has another system identifier or an older timeline, for example after a backup was restored.
func clearPrimaryWithOtherData(p *pass) {
	b, o, ok := p.recordedPrimary()
	if !ok || o.Role != cluster.RolePrimary || p.state.Operation != nil {
		return
	}
	switch {
	case !p.sameCluster(o):
		p.clearPrimary(&cause.Cause{Code: cause.OtherSystem})
	case p.state.TimelineFor(o) < p.state.Timeline:
		p.clearPrimary(&cause.Cause{Code: cause.OlderTimeline})
	default:
		return
	}
	p.wait("%s came back with other data: %s", b.Name, p.describeBackends())
}

// adoptNewTimeline records the new timeline if the recorded primary was briefly a standby and has been
// promoted again.
func adoptNewTimeline(p *pass) {
	if _, o, ok := p.recordedPrimary(); ok && p.seenAsPrimary(o) && o.Timeline > p.state.Timeline {
		p.adopt(o, "promoted again")
	}
}

// adoptFormerPrimary handles a cluster that has no primary. If the last primary runs as a primary again, on
// the cluster's timeline or a newer one, it is recorded as the primary. That is postponed while another
// server is a primary on a newer timeline, unless pgproxy follows another tool and a standby shows that the
// last primary is still the current one.
func adoptFormerPrimary(p *pass) {
	o, ok := p.formerPrimaryRuns()
	if !ok || p.state.Operation != nil {
		return
	}
	others := p.newerPrimaries(o.Backend)
	sameTimeline := slices.ContainsFunc(others, func(other cluster.Observation) bool { return other.Timeline == o.Timeline })
	followed := p.followsPromotions() && p.hasFollower(o.Timeline) && !sameTimeline
	if len(others) > 0 && !followed {
		p.wait("%s is a primary again, but not the only one: %s", o.Backend, p.describeBackends())
		return
	}
	p.adopt(o, "the former primary is back")
}

// formerPrimaryRuns returns the observation of the former primary, and whether that server runs as a primary
// of this cluster on the recorded timeline or a newer one.
func (p *pass) formerPrimaryRuns() (cluster.Observation, bool) {
	b := p.state.Backend(p.state.Former)
	if b == nil || b.Status == cluster.StatusDetached || p.restored(b) {
		return cluster.Observation{}, false
	}
	o, ok := p.readyObservation(b)
	return o, ok && p.seenAsPrimary(o) && o.Timeline >= p.state.Timeline
}

// newerPrimaries returns the observed primaries whose timeline is newer than the recorded one. It skips the
// backend named by except.
func (p *pass) newerPrimaries(except string) []cluster.Observation {
	var all []cluster.Observation
	for _, o := range p.observedPrimaries(except) {
		if o.Timeline > p.state.Timeline {
			all = append(all, o)
		}
	}
	return all
}

// adoptFirstPrimary records a server as the primary if the cluster has never had one, or if its primary was
// removed from the configuration. These conditions must hold for the backends that are neither detached nor
// being rebuilt:
//   - All have been probed, and exactly one of them is a primary.
//   - Each either responds or is known to be down.
//   - All that respond have the same system identifier.
//   - No backend is on a newer timeline, and neither is the State. Otherwise the server may be a primary that
//     was replaced long ago.
//   - No server is still starting, because it may turn out to be a primary. This wait is limited to
//     start_wait.
func adoptFirstPrimary(p *pass) {
	if p.state.Primary != "" || p.state.Former != "" {
		return
	}
	primaries := p.observedPrimaries("")
	if len(primaries) != 1 {
		p.wait("%d primaries: %s", len(primaries), p.describeBackends())
		return
	}
	one := primaries[0]
	for _, b := range p.activeBackends() {
		o, ok := p.observation(b)
		switch {
		case !ok:
			p.wait("not all backends have been probed: %s", p.describeBackends())
		case p.startsUp(b):
			p.wait("a backend is starting up: %s", p.describeBackends())
		case !o.Alive && !p.views[b.Name].down:
			p.wait("a backend may be down: %s", p.describeBackends())
		case o.Ready && o.SystemID != one.SystemID:
			p.wait("system identifiers differ: %s", p.describeBackends())
		case o.Ready && o.Timeline > one.Timeline:
			p.wait("the only primary is on an old timeline: %s", p.describeBackends())
		default:
			continue
		}
		return
	}
	if one.Timeline < p.state.Timeline {
		p.wait("the only primary is on a timeline older than %d: %s", p.state.Timeline, p.describeBackends())
		return
	}
	p.adopt(one, "the only primary")
}

// startsUp reports whether b responds without accepting logins, and has had its status for less than
// start_wait.
func (p *pass) startsUp(b *cluster.Backend) bool {
	o, ok := p.observation(b)
	refusesLogins := ok && o.Alive && !o.Ready
	return refusesLogins && p.timeInStatus(b) < p.in.StartWait
}

// quarantineForeignSystems quarantines each server whose system identifier is not the cluster's.
func quarantineForeignSystems(p *pass) {
	for _, b := range p.activeBackends() {
		if o, ok := p.readyObservation(b); ok && !p.sameCluster(o) {
			p.setStatus(b, cluster.StatusQuarantined, "its system identifier is %d, but the cluster's is %d", o.SystemID, p.state.SystemID)
		}
	}
}

// quarantineFalsePrimaries quarantines each server that runs as a primary but is not the recorded primary,
// unless the current failover or switchover expects that. It skips a DRBD host that does not own the disk. If
// agents may rebuild servers and another server was the primary of the server's timeline, the server is also
// marked to be rebuilt, because pg_rewind cannot detect that divergence (S6). A server on a newer timeline is
// left to the operator. A backend that leads to the primary's own server is unused, but is not quarantined.
func quarantineFalsePrimaries(p *pass) {
	if p.state.Primary == "" && p.state.Former == "" {
		return
	}
	for _, b := range p.activeBackends() {
		o, ok := p.readyObservation(b)
		runsAsPrimary := ok && o.Role == cluster.RolePrimary && !p.notRunningAsPrimary(b)
		legitimate := b.Name == p.state.Primary || p.expectedAsPrimary(b)
		if !runsAsPrimary || legitimate || p.state.Passive(b.Name) {
			continue
		}
		if o.NoPositions != "" && !p.isPrimaryAlias(o) { // followOnlyWriter still needs the earlier role
			p.setStatusFor(b, cluster.StatusQuarantined, &cause.Cause{Code: cause.NotRecordedPrimary})
			continue
		}
		p.setRole(b, cluster.RoleUnknown)
		if p.isPrimaryAlias(o) {
			p.setStatus(b, cluster.StatusWaiting, "it leads to the same server as %s", p.state.Primary)
			continue
		}
		if p.patroniDecides() && p.state.Primary == "" { // the probes often see a promotion before Patroni reports it
			p.setStatus(b, cluster.StatusWaiting, "it runs as a primary, but Patroni does not confirm it as the only leader")
			continue
		}
		p.setStatus(b, cluster.StatusQuarantined, "it runs as a primary on timeline %d, but is not the recorded primary; the cluster is on timeline %d", o.Timeline, p.state.Timeline)
		usurpsTimeline := o.Timeline == p.state.Timeline && b.Name != p.state.Former
		secondPrimary := usurpsTimeline || p.state.WasSplitBrain(o.Timeline, b.Name)
		if p.agentsMayWork() && p.sameCluster(o) && secondPrimary {
			p.propose(cluster.Command{Kind: cluster.KindMarkRebuild, Backend: b.Name, Reason: fmt.Sprintf("it ran as a second primary on timeline %d", o.Timeline)})
		}
	}
}

// markDivergedTimelines marks a server to be rebuilt if its timeline has the recorded number but a different
// history. That happens if the server was promoted by hand and stopped, and a later promotion chose the same
// number. If the server were started as a standby, it would mix the WAL of both timelines (S6).
func markDivergedTimelines(p *pass) {
	if !p.managed() || p.state.Primary == "" {
		return
	}
	for _, b := range p.activeBackends() {
		l := p.agentReport(b)
		sameNumber := l != nil && p.state.OnTimeline(l.SystemID, l.Timeline)
		if !sameNumber || b.Name == p.state.Primary || p.state.Passive(b.Name) {
			continue
		}
		// The pg_rewind of PostgreSQL 13 copies the primary's control file before it writes backup_label. The agent
		// rewinds no server that has itself been a primary on the recorded timeline.
		wasSecondPrimary := l.WasPrimary && l.Task != cluster.TaskRewind
		if wasSecondPrimary || p.state.Differs(l.History) {
			p.propose(cluster.Command{Kind: cluster.KindMarkRebuild, Backend: b.Name, Reason: fmt.Sprintf("its timeline %d has a different history from the cluster's", l.Timeline)})
		}
	}
}

// notRunningAsPrimary reports whether b's agent shows that the server is stopped, missing or a standby. A
// probe that found a primary is then outdated.
func (p *pass) notRunningAsPrimary(b *cluster.Backend) bool {
	return p.agentReport(b).ServerIs(cluster.ServerStopped, cluster.ServerStandby, cluster.ServerMissing)
}

// expectedAsPrimary reports whether the current failover or switchover expects b to run as a primary. That is
// true of the standby that is being promoted. It is also true of the old primary of a switchover, which may
// not have been stopped yet or may have been restarted.
func (p *pass) expectedAsPrimary(b *cluster.Backend) bool {
	o := p.state.Operation
	isCandidate := o != nil && o.Candidate == b.Name
	return isCandidate || o.ShutsDown(b.Name)
}

// quarantineStandbysAhead quarantines each standby whose timeline is newer than the recorded one. Such a
// standby follows a primary that is not the recorded primary.
func quarantineStandbysAhead(p *pass) {
	for _, b := range p.activeBackends() {
		if o, ok := p.readyObservation(b); ok && p.onNewerTimeline(o) && p.state.Operation == nil {
			p.setRole(b, cluster.RoleStandby)
			p.setStatus(b, cluster.StatusQuarantined, "it follows timeline %d, but the cluster is on timeline %d", o.Timeline, p.state.Timeline)
		}
	}
}

func (p *pass) onNewerTimeline(o cluster.Observation) bool {
	return o.Role == cluster.RoleStandby && p.state.Timeline != 0 && o.Timeline > p.state.Timeline
}

// markPrimaryUp sets the status of the recorded primary to up if it responds as a primary.
func markPrimaryUp(p *pass) {
	if b, o, ok := p.recordedPrimary(); ok && o.Role == cluster.RolePrimary {
		p.setStatus(b, cluster.StatusUp, "it responds")
	}
}

// markStandbysUp sets the status of a standby to up if it responds, belongs to this cluster, needs no rebuild
// and follows the primary (see followsPrimary). Until the first primary is recorded, all responding servers
// must have the same system identifier.
func markStandbysUp(p *pass) {
	if p.state.SystemID == 0 && !p.sameSystem() {
		return
	}
	for _, b := range p.activeBackends() {
		o, ok := p.readyObservation(b)
		if !ok || !p.seenAsStandby(o) || p.onNewerTimeline(o) {
			continue
		}
		p.setRole(b, cluster.RoleStandby)
		if l := p.in.Reports[b.Agent].Local; l.Describes(b) && l.Replaying {
			// An operator has canceled the rebuild of a restored server (S9).
			if b.Status == cluster.StatusUp {
				p.setStatus(b, cluster.StatusWaiting, "it is marked to be rebuilt")
			}
			continue
		}
		readByOperator := p.state.KeepsCommits(b.Name) && !streamsOn(o, p.state.Timeline)
		if b.Rebuild || p.state.Restarting(b.Name) || readByOperator {
			continue
		}
		if p.followsPrimary(b, o) {
			p.setStatus(b, cluster.StatusUp, "it responds")
		}
	}
}

// followsPrimary reports whether a returning standby streams on the recorded timeline, or there is no primary
// to follow. A standby that no agent manages may restore WAL from an archive instead of streaming. It must
// not have more WAL than the primary on the same timeline, which would prove that it has diverged.
func (p *pass) followsPrimary(b *cluster.Backend, o cluster.Observation) bool {
	if p.state.Primary == "" || streamsOn(o, p.state.Timeline) {
		return true
	}
	_, primary, ready := p.recordedPrimary()
	diverged := ready && o.Timeline == primary.Timeline && o.LSN > primary.LSN
	mustStream := p.managed() && b.Agent != ""
	return !mustStream && !diverged
}

// sameSystem reports whether all ready backends have the same system identifier.
func (p *pass) sameSystem() bool {
	var id uint64
	for _, b := range p.activeBackends() {
		if o, ok := p.readyObservation(b); ok {
			if id != 0 && o.SystemID != id {
				return false
			}
			id = o.SystemID
		}
	}
	return true
}
