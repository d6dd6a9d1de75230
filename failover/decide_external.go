package failover

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// This file has the steps for a cluster whose servers another tool or an operator promotes. They rely on
// probes alone. Once exactly one primary runs, they either adopt it or report that an operator must.

// unadoptedWait is how long a cluster that has never had a primary may take to adopt one by itself before the
// operator is asked to.
const unadoptedWait = 3 * time.Second

// releaseAgentWork cancels everything in the State that only an agent could finish: a failover or switchover,
// a rebuild, and the mark that a server needs a rebuild. Such entries remain from a time when
// failover.mode was managed.
func releaseAgentWork(p *pass) {
	if p.agentsMayWork() {
		return
	}
	const why = "pgproxy does not manage the servers"
	if o := p.state.Operation; o != nil {
		if o.Phase == cluster.PhasePromote {
			p.propose(cluster.Command{Kind: cluster.KindAbandon, Backend: o.Candidate, Reason: why})
		}
		p.end(why)
	}
	for _, b := range p.state.Backends {
		if b.Rebuild || b.Recovery != nil {
			p.propose(cluster.Command{Kind: cluster.KindMarkRebuild, Backend: b.Name, Off: true, Reason: why})
		}
	}
}

// agentsMayWork reports whether agents may rebuild servers, now or later. It is false if no backend has an
// agent, or if the reachable voters form a majority and all leave the servers to another tool. The leader's
// mode is not enough, because one member with another configuration must not erase the rebuild marks (S6).
func (p *pass) agentsMayWork() bool {
	if !p.state.HasAgents() {
		return false
	}
	return p.in.Mode == ModeManaged || p.in.Mode == ModeOff || p.memberMayManage()
}

// memberMayManage reports whether a voter may run with failover.mode managed. It is false only if the reachable
// voters form a majority and have all reported another mode.
func (p *pass) memberMayManage() bool {
	agreeing := 0
	for _, member := range p.in.Voters {
		r, reported := p.in.Reports[member]
		if r.Managed || p.in.awaitsFirstReport(member) {
			return true
		}
		if reported {
			agreeing++
		}
	}
	return agreeing < p.majority()
}

// followsPromotions reports whether pgproxy moves to a primary that another tool has promoted. If pgproxy
// manages failover itself, it leaves such a server to the operator (S6).
func (p *pass) followsPromotions() bool {
	otherToolPromotes := p.in.Mode != ModeOff && !p.managed()
	return otherToolPromotes && p.state.Operation == nil && p.state.LastPrimary() != ""
}

// leaveDesertedPrimary stops using a primary that is still running, if another server is a primary on a newer
// timeline and no standby follows the recorded one. The other tool has then probably replaced the primary
// without being able to stop it, and will discard its further commits.
//
// The standbys do not count if the primary is shutting down, because they stream from it until it exits. Its
// remaining sessions are no risk: a member closes its connections to one primary when it moves to another.
func leaveDesertedPrimary(p *pass) {
	b := p.state.Backend(p.state.Primary)
	if !p.followsPromotions() || b == nil {
		return
	}
	o, probed := p.observation(b)
	stillRuns := b.Status != cluster.StatusDown || o.Ready
	if !probed || !stillRuns {
		return
	}
	if newer := p.newerPrimaries(b.Name); len(newer) > 0 && !p.hasFollower(p.state.Timeline) && !p.standbyUnknown() {
		p.clearPrimary(&cause.Cause{Code: cause.Deserted, Backend: newer[0].Backend, Timeline: newer[0].Timeline, Primary: b.Name})
	} else if len(newer) > 0 && o.StartsOrStops {
		p.clearPrimary(&cause.Cause{Code: cause.Superseded, Backend: newer[0].Backend, Timeline: newer[0].Timeline, Primary: b.Name})
	}
}

// hasFollower reports whether a standby of this cluster streams on the given timeline.
func (p *pass) hasFollower(timeline uint32) bool {
	return slices.ContainsFunc(p.activeBackends(), func(b *cluster.Backend) bool {
		o, ok := p.readyObservation(b)
		return ok && p.seenAsStandby(o) && streamsOn(o, timeline)
	})
}

// standbyUnknown reports whether a standby is in doubt. It may still follow the primary.
func (p *pass) standbyUnknown() bool {
	return slices.ContainsFunc(p.activeBackends(), func(b *cluster.Backend) bool { return b.Role == cluster.RoleStandby && p.inDoubt(b) })
}

// inDoubt reports whether b has not responded to a recent probe, but is neither down nor detached.
func (p *pass) inDoubt(b *cluster.Backend) bool {
	o, probed := p.observation(b)
	responds := probed && o.Alive
	return !responds && !b.DownOrDetached()
}

// adoptExternalPromotion adopts a server that another tool or an operator has promoted. The recorded primary
// must be down, demoted or deserted, and exactly one other primary must be on a newer timeline. A primary on
// the same or an older timeline cannot have all acknowledged commits.
//
// If the former primary still runs as a primary, a standby must follow the new one. Otherwise a failover
// cannot be distinguished from a standby that was promoted for a test, and neither server gets writes.
func adoptExternalPromotion(p *pass) {
	if !p.followsPromotions() || p.hasLivePrimary() {
		return
	}
	former, contested := p.formerPrimaryRuns()
	if b := p.state.Backend(p.state.Former); b != nil && b.Role != cluster.RoleStandby && p.inDoubt(b) {
		p.wait("%s may still be a primary: %s", b.Name, p.describeBackends())
		return
	}
	switch promoted := p.newerPrimaries(p.state.LastPrimary()); {
	case len(promoted) == 0:
		p.wait("no primary on a timeline newer than %d: %s", p.state.Timeline, p.describeBackends())
	case len(promoted) > 1:
		p.wait("%d primaries on a timeline newer than %d: %s", len(promoted), p.state.Timeline, p.describeBackends())
	case !contested || p.standbyPrefers(promoted[0], former):
		p.adopt(promoted[0], "promoted outside of pgproxy")
	}
}

// standbyPrefers reports whether a standby streams on the timeline of one primary, which is not that of its rival.
func (p *pass) standbyPrefers(primary, rival cluster.Observation) bool {
	return rival.Timeline != primary.Timeline && p.hasFollower(primary.Timeline)
}

// quarantineDivergedStandbys stops the reads on a standby that does not stream and has more WAL than the
// primary on the same timeline. That happens after the primary was replaced by restored data, or by another
// server with the same timeline number. Its WAL position would make such a standby look current.
func quarantineDivergedStandbys(p *pass) {
	_, primary, _ := p.recordedPrimary()
	for _, b := range p.activeBackends() {
		// The primary's probe may merely be older than the standby's, so a later one must confirm the finding.
		if since, ok := p.in.Known.Ahead[b.Name]; ok && p.aheadOfPrimary(b) && primary.At.Add(-primary.ProbeDuration).After(since) {
			p.setStatus(b, cluster.StatusQuarantined, "it has WAL that the primary %s lacks", p.state.Primary)
		}
	}
}

// aheadOfPrimary reports whether b is a standby that is in use, does not stream, and has more WAL than the
// primary on the same timeline. It returns false if pgproxy manages the servers.
func (p *pass) aheadOfPrimary(b *cluster.Backend) bool {
	o, ok := p.readyObservation(b)
	standbyInUse := ok && b.Status == cluster.StatusUp && o.Role == cluster.RoleStandby
	return !p.managed() && standbyInUse && !p.followsPrimary(b, o)
}

// A backend's address can lead to different servers over time, as a cloud's writer and reader endpoints do.
// Two backends can therefore be the same server. They are called aliases here.

// ServerIdentity identifies one run of a server on one timeline, regardless of the address that leads to it.
type ServerIdentity struct {
	SystemID uint64
	Timeline uint32 // 0 if the server provides no WAL positions
	Started  int64  // pg_postmaster_start_time() in microseconds since 1970
}

// identityOf returns the identity of the server that a successful probe has reached. It returns the zero
// value if the probe has no start time.
func identityOf(o cluster.Observation) ServerIdentity {
	if o.PostmasterAt.IsZero() {
		return ServerIdentity{}
	}
	return ServerIdentity{o.SystemID, o.Timeline, o.PostmasterAt.UnixMicro()}
}

// is reports whether the probe o has reached the server with this identity, running as a primary.
func (id ServerIdentity) is(o cluster.Observation) bool {
	return id != ServerIdentity{} && o.Role == cluster.RolePrimary && id == identityOf(o)
}

// primaryIdentity returns the identity of the server that was last seen as the recorded primary, or the zero
// value if it is unknown or pgproxy manages the servers.
func (p *pass) primaryIdentity() ServerIdentity {
	id := p.in.Known.trackPrimaryServer(&p.state, p.in.Reports).PrimaryServer
	otherTimeline := id.Timeline != 0 && id.Timeline != p.state.Timeline
	if p.managed() || id.SystemID != p.state.SystemID || otherTimeline {
		return ServerIdentity{}
	}
	return id
}

// followPrimaryAlias records another backend as the primary if that backend leads to the primary's server,
// and the recorded backend no longer does. It also returns to the backend that was the primary before the
// last promotion. That backend is the writer endpoint, and the promotion was merely seen through the reader
// endpoint first.
func followPrimaryAlias(p *pass) {
	ambiguous := p.lacksPositions() && len(p.observedPrimaries("")) > 1
	if p.state.Operation != nil || ambiguous {
		return
	}
	id, previous := p.primaryIdentity(), ""
	if terms := p.state.PrimaryTerms; len(terms) > 1 {
		previous = terms[len(terms)-2].Backend
	}
	next := ""
	for _, alias := range p.activeBackends() {
		if o, ok := p.readyObservation(alias); !ok || !id.is(o) {
			continue
		}
		needsAlias := !p.hasLivePrimary() && next == ""
		if alias.Name == previous || needsAlias {
			next = alias.Name
		}
	}
	if next != "" && next != p.state.LastPrimary() {
		p.propose(cluster.Command{
			Kind: cluster.KindAdoptPrimary, Backend: next, Timeline: p.state.Timeline, SystemID: id.SystemID, Override: true,
			Reason: "it leads to the same server as " + p.state.LastPrimary(),
		})
	}
}

// isPrimaryAlias reports whether the probe o of another backend has reached the recorded primary's server.
func (p *pass) isPrimaryAlias(o cluster.Observation) bool {
	return p.state.Primary != "" && p.primaryIdentity().is(o)
}

// reportUnadoptedPrimaries records a problem for each primary that gets no writes until an operator adopts
// it, and ends the problem when that is no longer so.
func reportUnadoptedPrimaries(p *pass) {
	for _, b := range p.activeBackends() {
		p.proposeProblem(cluster.Problem{Kind: cluster.ProblemNotAdopted, Backend: b.Name, Detail: b.Name}, !p.needsAdoption(b))
	}
}

// needsAdoption reports whether b runs as a primary while the cluster has no primary that accepts logins. It
// is false for a server that a running primary on a newer timeline supersedes.
func (p *pass) needsAdoption(b *cluster.Backend) bool {
	o, ok := p.readyObservation(b)
	unrecordedPrimary := ok && o.Role == cluster.RolePrimary && b.Name != p.state.Primary
	if p.managed() || p.patroniDecides() || !unrecordedPrimary {
		return false
	}
	_, recorded, ready := p.recordedPrimary()
	refusesLogins := recorded.Alive && !ready
	if p.hasLivePrimary() && !refusesLogins {
		return false
	}
	stillStarting := p.timeInStatus(b) < unadoptedWait || slices.ContainsFunc(p.activeBackends(), p.startsUp)
	if p.state.LastPrimary() == "" && stillStarting {
		return false
	}
	return !slices.ContainsFunc(p.activeBackends(), func(other *cluster.Backend) bool {
		newer, ok := p.readyObservation(other)
		return ok && newer.Supersedes(o)
	})
}
