package failover

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover/internal/evidence"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// backendView merges the reports of all members on one backend.
type backendView struct {
	obs    cluster.Observation
	probed bool // obs is valid, because a member has probed the backend recently
	// down is true if there is enough evidence of a failure to replace the server (S4).
	down bool
	// finding is the verdict on the server and the evidence for it. It is set only if pgproxy manages
	// failover.
	finding evidence.Finding
	failed  []string // voters whose last probe got no response
	reached int      // number of voters whose last probe got a response
	seen    int      // number of voters that have had a response since they started
	probes  []*memberProbe
}

// present reports whether a member's last report is recent enough to consider the member reachable.
func (in *Input) present(member string) bool { return in.Now.Before(in.goneAt(member)) }

// awaitsFirstReport reports whether a member has not reported to this leader, and still has time to do so.
func (in *Input) awaitsFirstReport(member string) bool {
	_, reported := in.Reports[member]
	return !reported && in.present(member)
}

// justElected reports whether the leader has led for less time than a member may take between two reports. The lack of
// a report means little then.
func (in *Input) justElected() bool { return in.Now.Sub(in.Since) < in.timers().Absent() }

// yetToReport reports whether a member has not reported to a leader that was just elected. It allows more time than
// awaitsFirstReport, and suits a decision that would give up work in progress.
func (in *Input) yetToReport(member string) bool {
	_, reported := in.Reports[member]
	return member != "" && !reported && in.justElected()
}

// goneAt returns the time at which a member counts as unreachable unless it reports again.
func (in *Input) goneAt(member string) time.Time {
	if r, ok := in.Reports[member]; ok {
		return r.At.Add(in.timers().Absent())
	}
	return in.Since.Add(in.timers().FirstReport(in.State.MemberSite(member) != in.State.MemberSite(in.Self)))
}

// agentGone reports whether a member has been unreachable for so long that its agent's work counts as failed.
func (in *Input) agentGone(member string) bool {
	return in.Now.Sub(in.goneAt(member)) >= in.timers().AgentGone()
}

// mergeReports returns the merged view of each backend, by backend name.
func (p *pass) mergeReports() map[string]*backendView {
	all := make(map[string]*backendView, len(p.state.Backends))
	for i := range p.state.Backends {
		all[p.state.Backends[i].Name] = p.mergeProbes(&p.state.Backends[i])
	}
	return all
}

// mergeProbes merges the members' probes of b into one view. Unless b is down, the view shows the newest
// probe that ran its query, or else the newest that got any response. A backend is not down just because some
// members cannot reach it.
func (p *pass) mergeProbes(b *cluster.Backend) *backendView {
	l := &backendView{probes: p.memberProbes(b)}
	failures, refused := 0, 0
	var worst, alive, ready *memberProbe
	for _, s := range l.probes {
		l.probed = true
		switch {
		case s.Ready:
			ready = newer(ready, s)
		case s.Alive:
			alive = newer(alive, s)
		}
		if !s.voter {
			continue
		}
		if s.Seen {
			l.seen++
		}
		if s.Alive {
			l.reached++
			continue
		}
		l.failed = append(l.failed, s.member)
		failures = max(failures, s.Failures)
		worst = newer(worst, s)
		if s.Refused {
			refused++
		}
	}
	if p.managed() {
		l.finding = p.evidence(b, l.probes).Find()
		l.down = l.finding.Down()
	} else {
		// Another tool handles the failover and may already have performed it, so failed probes are enough.
		confirmed := failures > p.in.Retries || refused >= 2
		l.down = len(l.failed) >= p.majority() && confirmed
		if l.down && refused == 0 {
			e := p.evidence(b, l.probes)
			l.down = e.UnansweredByMajority(e.Timers.GiveUp())
		}
	}
	responds := ready != nil || alive != nil
	switch {
	case l.down || !responds:
		if worst != nil {
			l.obs = worst.observation()
		} else {
			l.probed = false
		}
	case ready != nil:
		l.obs = ready.observation()
	default:
		l.obs = alive.observation()
	}
	return l
}

// evidence collects what the members and b's agent know about b, in order to decide whether b has failed
// (docs/dev/safety.md, S4).
func (p *pass) evidence(b *cluster.Backend, probes []*memberProbe) *evidence.Server {
	e := &evidence.Server{
		Voters: len(p.in.Voters), Timers: p.in.timers(), Retries: p.in.Retries,
		SinceWALMessage: p.sinceLastWALMessage(b), SinceStandbyResponse: p.sinceStandbysResponded(b), Primary: b.Name == p.in.State.Primary, Agent: b.Agent, Local: p.agentReport(b),
	}
	e.LastPrimary = b.Name == p.in.State.LastPrimary()
	lostPrimary := e.LastPrimary && b.Status == cluster.StatusDown
	e.AwaitsReplacement = lostPrimary && p.someStandbyAdmits(b)
	if p.voter(b.Agent) && !p.in.present(b.Agent) {
		e.AgentSilent = p.absence(b.Agent)
	}
	if e.LeftBehind, e.Awake = p.leftBehind(b), evidence.Forever; p.settling(b.Agent) {
		e.Awake = p.awakeFor(b.Agent)
	}
	// Waiting for a standby would block reads and commits. A server that is already down has had its time.
	if !e.Primary || e.LeftBehind || b.Status == cluster.StatusDown {
		e.Timers = e.Timers.WithTolerance(0)
	}
	_, met := p.in.Reports[b.Agent]
	e.AgentNotSeenYet = !met && p.voter(b.Agent) && p.in.Now.Sub(p.in.Since) < e.Timers.FirstAgentReport()
	if b.Name == p.in.State.Primary && !p.in.Known.Promoted.IsZero() {
		e.Timers = e.Timers.AfterPromotion(p.in.Now.Sub(p.in.Known.Promoted))
	}
	if e.Local != nil {
		e.InspectionAge = p.in.Now.Sub(p.in.Reports[b.Agent].At) + e.Local.Age
		if since := p.in.Known.Runs[b.Name]; !since.IsZero() {
			// The postmaster is not known to have run for longer than its agent has, because the host may
			// have been powered off.
			r := p.in.Reports[b.Agent]
			e.RunningFor = min(p.in.Now.Sub(since), r.Up+p.in.Now.Sub(r.At))
		}
	}
	for _, s := range probes {
		if s.voter {
			v := s.view(p.in.Now)
			distrusted := slices.ContainsFunc(p.in.Reports[s.member].Certificates, func(f cluster.CertificateFault) bool { return f.Rejected && f.Backend == b.Name })
			v.Rejected = s.Alive && !s.Ready && !s.StartsOrStops && (s.LoginRefused != "" || distrusted)
			if v.Blockage = p.in.Reports[s.member].BlockageToServer(b); v.Blockage.Lasted(0) {
				v.Usable = p.usableBy(s.member)
			}
			e.Views = append(e.Views, v)
		}
	}
	return e
}

// usableBy returns the servers that are up, and that a member can use.
func (p *pass) usableBy(member string) (servers []string) {
	for _, b := range p.activeBackends() {
		if b.Up() && p.in.Reports[member].CanUse(b) {
			servers = append(servers, b.Name)
		}
	}
	return servers
}

// usableByMajority reports whether a majority can use b.
func (p *pass) usableByMajority(b *cluster.Backend) bool {
	return len(p.availableVoters(func(r cluster.Report) bool { return r.CanUse(b) })) >= p.majority()
}

// availableVoters returns the reachable voters that have reported, and whose report satisfies is.
func (p *pass) availableVoters(is func(cluster.Report) bool) []string {
	return slices.DeleteFunc(p.members(), func(m string) bool { return !p.available(m) || !is(p.in.Reports[m].Report) })
}

// someStandbyAdmits reports whether a server other than the primary runs the members' probes, and rejects no member. If
// none does, a role or a password is at fault, which a failover does not repair.
func (p *pass) someStandbyAdmits(primary *cluster.Backend) bool {
	return slices.ContainsFunc(p.activeBackends(), func(b *cluster.Backend) bool {
		probes := p.memberProbes(b)
		ready := slices.ContainsFunc(probes, func(s *memberProbe) bool { return s.Ready })
		return b.Name != primary.Name && ready && !slices.ContainsFunc(probes, func(s *memberProbe) bool { return s.LoginRefused != "" })
	})
}

// view converts a member's probe to an evidence.View whose ages are relative to now.
func (s *memberProbe) view(now time.Time) evidence.View {
	l := evidence.View{
		Member: s.member, Answers: s.Alive, Refused: s.Refused, ProbeAge: now.Sub(s.at), Failures: s.Failures, Err: s.Error,
		SinceResponse: evidence.Forever, Admitted: s.Ready,
	}
	e := s.Evidence
	// Add the time since the report to the age of the last response. Do not add it to the ages of pending
	// requests, because the server may have responded in the meantime.
	if e.Answered > 0 {
		l.SinceResponse = e.Answered + l.ProbeAge - s.Age
	}
	if l.Unanswered, l.Unacknowledged, l.NoLogin = e.Unanswered, e.Unacknowledged, e.NoLogin; s.Refused {
		l.Unanswered += l.ProbeAge - s.Age // a refused connection cannot get a response later
	}
	return l
}

// sinceLastWALMessage returns the time since any standby last received a message from the primary b, or
// evidence.Forever if that is unknown.
func (p *pass) sinceLastWALMessage(b *cluster.Backend) time.Duration {
	if b.Name != p.in.State.Primary || p.in.Known.Heard.IsZero() {
		return evidence.Forever
	}
	return p.in.Now.Sub(p.in.Known.Heard)
}

// sinceStandbysResponded finds, for each standby other than b whose status is up, the time since it last
// responded to any member. It returns the longest of these times.
func (p *pass) sinceStandbysResponded(b *cluster.Backend) (longest time.Duration) {
	for i := range p.in.State.Backends {
		standby, since := &p.in.State.Backends[i], evidence.Forever
		if standby.Name == b.Name || standby.Status != cluster.StatusUp {
			continue
		}
		for _, r := range p.in.Reports {
			for _, s := range r.Probes {
				if s.Backend == standby.Name && s.Evidence.Answered > 0 {
					since = min(since, p.in.Now.Sub(r.At)+s.Evidence.Answered)
				}
			}
		}
		longest = max(longest, since)
	}
	return longest
}

// lastReport returns the time of a member's last report. If the member has not reported to this leader, it
// returns the start of the leadership.
func (p *pass) lastReport(member string) time.Time {
	if r, ok := p.in.Reports[member]; ok {
		return r.At
	}
	return p.in.Since
}

// agentGone reports whether the member on b's host has stopped reporting, and since when. The host may have
// failed, so the leader has the other members probe a primary b immediately (S4). It always returns false
// with fewer than three voters.
func (p *pass) agentGone(b *cluster.Backend) (since time.Time, gone bool) {
	if b.Agent == "" || len(p.in.Voters) < 3 || p.in.present(b.Agent) {
		return time.Time{}, false
	}
	if r, ok := p.in.Reports[b.Agent]; ok {
		return r.At, true
	}
	return p.in.Since, true
}

// memberProbe is one member's latest probe of one backend.
type memberProbe struct {
	cluster.ProbeResult
	member string
	voter  bool
	at     time.Time // when the probe ended, on the leader's clock
}

func newer(a, b *memberProbe) *memberProbe {
	if a == nil || b.at.After(a.at) {
		return b
	}
	return a
}

// memberProbes returns the recent probes of b's current address by reachable members. If b is the primary, it
// skips reports that a member sent before it learned that b is the primary, because their probes may show b
// in its earlier role. A member omits such probes from its later reports.
func (p *pass) memberProbes(b *cluster.Backend) []*memberProbe {
	var all []*memberProbe
	for _, member := range p.members() {
		r := p.in.Reports[member]
		if !p.in.present(member) {
			continue
		}
		if b.Name == p.in.State.Primary && r.Epoch < p.in.Known.PrimaryEpoch {
			continue
		}
		for i := range r.Probes {
			s := &r.Probes[i]
			at := r.At.Add(-s.Age)
			if s.Backend == b.Name && s.Address == b.Address && p.in.Now.Sub(at) < p.in.timers().ProbeExpiry() {
				all = append(all, &memberProbe{ProbeResult: *s, member: member, voter: p.voter(member), at: at})
			}
		}
	}
	return all
}

func (s *memberProbe) observation() cluster.Observation { return s.Observation(s.at) }

// agentReport returns the report of b's agent. It returns nil if b has no agent or the agent is not
// reporting.
func (p *pass) agentReport(b *cluster.Backend) *cluster.Local {
	if b == nil || b.Agent == "" || !p.in.present(b.Agent) {
		return nil
	}
	if l := p.in.Reports[b.Agent].Local; l.Describes(b) {
		return l
	}
	return nil
}

// backendsToProbe returns the backends that all members should probe immediately:
//   - a backend that some member cannot reach and that is not down yet
//   - the primary, if the member on its host has just stopped reporting
//   - a lost primary, if its standbys may have more WAL than they have reported
//   - a primary that is down but responds to some members again
//   - the target of a switchover, while it receives the last WAL
func (p *pass) backendsToProbe() []string {
	var names []string
	for _, b := range p.activeBackends() {
		if p.suspected(b) || p.standbyReportsStale(b) || p.primaryComesUp(b) {
			names = append(names, b.Name)
		}
	}
	if o := p.state.Operation; o != nil && o.Phase == cluster.PhaseStop {
		names = append(names, o.Target)
	}
	return names
}

// suspected reports whether b shows a sign of failure, but is not down yet.
func (p *pass) suspected(b *cluster.Backend) bool {
	switch v := p.views[b.Name]; {
	case b.Status == cluster.StatusDown || v.down:
		return false
	case len(v.failed) > 0:
		return true
	}
	return b.Name == p.state.Primary && p.agentJustSilent(b)
}

// primaryComesUp reports whether b is the primary and is down, but responds to some of the members again.
func (p *pass) primaryComesUp(b *cluster.Backend) bool {
	v := p.views[b.Name]
	respondsToSome := v.reached > 0 && len(v.failed) > 0
	return b.Name == p.state.Primary && b.Status == cluster.StatusDown && respondsToSome
}

// standbyReportsStale reports whether the primary b has just gone down and some standby's agent has not
// inspected its server since. Under load that standby may have much more WAL than it reported, and so be
// wrongly judged too far behind for promotion.
func (p *pass) standbyReportsStale(b *cluster.Backend) bool {
	if b.Name != p.state.Primary || b.Status != cluster.StatusDown || p.timeInStatus(b) >= p.in.timers().ProbeExpiry() {
		return false
	}
	return slices.ContainsFunc(p.activeBackends(), func(s *cluster.Backend) bool {
		l := p.agentReport(s)
		return l != nil && l.Server == cluster.ServerStandby && p.in.Now.Sub(p.in.Reports[s.Agent].At)+l.Age > p.timeInStatus(b)
	})
}

// agentJustSilent reports whether the member on b's host has recently stopped reporting, or has not reported
// to a new leader yet.
func (p *pass) agentJustSilent(b *cluster.Backend) bool {
	if b.Agent == "" {
		return false
	}
	since, gone := p.agentGone(b)
	if _, ok := p.in.Reports[b.Agent]; !ok {
		since, gone = p.in.Since, true
	}
	return gone && p.in.Now.Sub(since) < p.in.timers().ProbeExpiry()
}
