package failover

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover/internal/evidence"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

const (
	// problemClearDelay is how long a problem must be absent before it is recorded as resolved, unless its end is
	// proven. An overloaded server responds in time now and then, and without the delay each such moment would add events.
	problemClearDelay = 30 * time.Second
	// streamWait is how long a standby may receive no WAL before that is reported as a problem. An agent
	// waits equally long for a rewound standby to stream, so by then it has tried its own repairs.
	streamWait = 2 * time.Minute
	// stalledWait is how long a connected standby may confirm no WAL before that is reported as a problem.
	// Commits stop waiting for the standby much earlier.
	stalledWait = 10 * time.Second
)

// updateProblems records the new problems of servers that remain in use, and ends those that are resolved. It
// skips a lost primary that has no successor yet, because the problem that explains why it is not replaced
// must stay even if the server responds.
func updateProblems(p *pass) {
	if slices.ContainsFunc(p.in.Voters, p.settling) {
		return // a silence makes servers look slow or stalled
	}
	for _, b := range p.activeBackends() {
		found := p.problems(b)
		if b.Name == p.state.Former {
			continue
		}
		for _, f := range found {
			known := slices.IndexFunc(p.state.Problems, f.Same)
			explainsWait := b.Status == cluster.StatusWaiting && f.Kind == cluster.ProblemLoginRefused
			if b.Status != cluster.StatusUp && !explainsWait {
				continue
			}
			if known < 0 || p.detailChanged(f, p.state.Problems[known]) {
				p.proposeProblem(f, false)
			}
		}
		if !p.seenWorking(b) {
			continue
		}
		// An agent checks nothing while its server starts. Reports.HaveAllCommits needs the problems from before the crash.
		if l := p.agentReport(b); l != nil && l.Server == cluster.ServerStarting && b.Name == p.state.Primary {
			continue
		}
		for _, known := range p.state.Problems {
			if known.Backend != b.Name || known.Kind == cluster.ProblemNotAdopted || known.Kind == cluster.ProblemCommitsKept {
				continue
			}
			// Only the agent sees these. The history and the limit on loss still need them if the server fails after its member.
			weakens := known.Kind == cluster.ProblemDurability || known.Kind == cluster.ProblemGuaranteeVoid
			if weakens && b.Agent != "" && p.agentReport(b) == nil {
				continue
			}
			over := p.provenOver(b, known) || p.absentFor(known) >= clearDelayFor(known.Kind)
			if over && !slices.ContainsFunc(found, known.Same) {
				p.proposeProblem(known, true)
			}
		}
	}
}

// seenWorking reports whether b has been probed and matches no row of the table of evidence (S4).
func (p *pass) seenWorking(b *cluster.Backend) bool {
	v := p.views[b.Name]
	alive := v.probed && !v.finding.Down() && b.Status != cluster.StatusDown
	return alive && !p.cannotServeWrites(b) && !p.refusesLogins(b)
}

// detailChanged reports whether the description of a recorded problem has changed and should be updated in
// the State. Only problems that an agent reports, ProblemNotReady and ProblemNoReaders are updated. The
// descriptions of other problems change constantly.
func (p *pass) detailChanged(now, before cluster.Problem) bool {
	l := p.agentReport(p.state.Backend(now.Backend))
	fromAgent := l != nil && slices.Contains(l.Known(), now)
	lasts := now.Kind == cluster.ProblemNoReaders || now.Kind == cluster.ProblemNotReady || fromAgent
	return lasts && now.Detail != before.Detail
}

// provenOver reports whether the reports show that the action has succeeded whose failure is a problem of b. The
// caller must also check that no report shows the problem.
func (p *pass) provenOver(b *cluster.Backend, known cluster.Problem) bool {
	l := p.agentReport(b)
	switch known.Kind {
	case cluster.ProblemLoginRefused: // The members may have different passwords.
		return !slices.ContainsFunc(p.in.Voters, func(member string) bool {
			loggedIn := slices.ContainsFunc(p.views[b.Name].probes, func(s *memberProbe) bool { return s.member == member && s.Ready })
			return !loggedIn && (p.in.present(member) || p.in.yetToReport(member))
		})
	case cluster.ProblemAgentLockedOut:
		return l.ServerIs(cluster.ServerPrimary, cluster.ServerStandby)
	case cluster.ProblemNotStreaming:
		o, ready := p.readyObservation(b)
		return ready && streamsOn(o, p.state.Timeline) && !p.stalled(b) && p.state.UpPrimary() != nil
	case cluster.ProblemServerRestart: // The agent reports the settings a moment before the problems of the same check.
		return l != nil && l.Settings != nil && p.absentFor(known) >= time.Second
	default:
		return false
	}
}

// clearDelayFor returns how long a problem must be absent before it is ended. The delay is short for
// ProblemWritesFail, which must not outlast the agent's next inspection. It is also short for problems that
// an operator fixes with a command, because those do not recur by themselves, and for ProblemNoReaders and
// ProblemNotReady, which the members report only after they have lasted for some time.
func clearDelayFor(kind cluster.ProblemKind) time.Duration {
	if slices.Contains([]cluster.ProblemKind{
		cluster.ProblemWritesFail, cluster.ProblemGuaranteeVoid, cluster.ProblemDurability, cluster.ProblemCommandLine, cluster.ProblemArchiveHole,
		cluster.ProblemNoReaders, cluster.ProblemNotReady,
	}, kind) {
		return time.Second
	}
	return problemClearDelay
}

// absentFor returns the time since this leader last observed a problem that is in the State. It never exceeds
// the time since the leader was elected.
func (p *pass) absentFor(known cluster.Problem) time.Duration {
	return min(p.in.Now.Sub(p.in.Known.Troubled[known.Key()]), p.in.Now.Sub(p.in.Since))
}

// proposeProblem proposes to record a problem, or to end it if over is true.
func (p *pass) proposeProblem(problem cluster.Problem, over bool) {
	p.propose(cluster.Command{Kind: cluster.KindTrouble, Backend: problem.Backend, Problem: problem.Kind, Reason: problem.Detail, Cause: problem.Cause, Off: over})
}

// problems returns the problems that are currently observed on a server. Those that tend to last longest come
// first.
func (p *pass) problems(b *cluster.Backend) (all []cluster.Problem) {
	add := func(kind cluster.ProblemKind, detail string) {
		all = append(all, cluster.Problem{Kind: kind, Backend: b.Name, Detail: detail})
	}
	v := p.views[b.Name]
	var refused []string // members whose login is refused; they may have different passwords
	why := ""
	for _, m := range v.probes {
		if m.LoginRefused != "" {
			refused, why = append(refused, m.member), m.LoginRefused
		}
	}
	if why != "" {
		add(cluster.ProblemLoginRefused, strings.Join(refused, ", ")+": "+why)
	}
	if p.notStreaming(b) || p.stalledFor(b) >= stalledWait {
		add(cluster.ProblemNotStreaming, p.state.Primary)
	}
	if l := p.agentReport(b); l != nil {
		all = append(all, l.Known()...)
		if l.Server == cluster.ServerUnknown && l.Postmaster == cluster.PostmasterRunning && l.Trouble != "" {
			add(cluster.ProblemAgentLockedOut, l.Trouble)
		}
	}
	if why := p.noReaders(); why != "" && b.Name == p.state.Primary {
		add(cluster.ProblemNoReaders, why)
	}
	if why := p.splitBrain(b); why != "" {
		add(cluster.ProblemSplitBrain, why)
	}
	if why := p.notReady(b); why != "" {
		add(cluster.ProblemNotReady, why)
	}
	if v.finding.Verdict == evidence.Slow {
		all = append(all, cluster.Problem{Kind: cluster.ProblemSlow, Backend: b.Name, Cause: v.finding.Cause})
	}
	return all
}

// notReady returns the detail of cluster.ProblemNotReady for b, or "". A defect's text may quote a changing error, so
// the recorded detail stays while its advice applies.
func (p *pass) notReady(b *cluster.Backend) string {
	dangers := cluster.Reports(p.in.Reports).Dangers(&p.state, b.Name)
	if len(dangers) == 0 {
		return ""
	}
	if i := slices.IndexFunc(p.state.Problems, cluster.Problem{Kind: cluster.ProblemNotReady, Backend: b.Name}.Same); i >= 0 {
		recorded := p.state.Problems[i].Detail
		if slices.ContainsFunc(dangers, func(d cluster.Defect) bool { return strings.HasSuffix(recorded, cmp.Or(d.Advice, d.Text)) }) {
			return recorded
		}
	}
	return p.state.DescribeDanger(b.Name, dangers[0])
}

// noReaders returns a member's reason for sending all reads to the primary, if every reachable member other
// than a witness reports such a reason. Otherwise it returns "".
func (p *pass) noReaders() (why string) {
	for _, member := range p.members() {
		r := p.in.Reports[member]
		switch {
		case r.Witness || !p.in.present(member):
		case r.NoReaders == "":
			return ""
		case why == "":
			why = r.NoReaders
		}
	}
	return why
}

// reportStuckRebuilds records a problem for each rebuild that has failed or stalls, or whose agent is unreachable. The
// rebuild stays pending until it succeeds.
func reportStuckRebuilds(p *pass) {
	if p.state.Operation != nil {
		return
	}
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		if b.Status != cluster.StatusRecovering {
			continue
		}
		why := b.Recovery.Failed
		if l := p.agentReport(b); l != nil {
			for _, reported := range l.Known() {
				if reported.Kind == cluster.ProblemRecoveryWaits {
					why = reported.Detail
				}
			}
		}
		if b.Agent != "" && p.in.agentGone(b.Agent) && !p.silent(b.Agent) {
			why = "the agent on its host does not report"
		}
		now := cluster.Problem{Kind: cluster.ProblemRecoveryWaits, Backend: b.Name, Detail: why}
		if known := slices.ContainsFunc(p.state.Problems, now.Same); why != "" || known {
			p.proposeProblem(now, why == "")
		}
	}
}

// stalledFor returns how long the primary's agent has been reporting that a standby confirms no WAL.
func (p *pass) stalledFor(b *cluster.Backend) time.Duration {
	if since := p.in.Known.Stalled[b.Name]; !since.IsZero() && p.stalled(b) {
		return p.in.Now.Sub(since)
	}
	return 0
}

// notStreaming reports whether a standby has been idle (see idleStandby) and its WAL has not grown for
// streamWait. If the problem is already recorded, it reports whether that is still so, regardless of the
// duration.
func (p *pass) notStreaming(b *cluster.Backend) bool {
	known := p.in.Known.Idle[b.Name]
	end, idle := p.idleStandby(b)
	if !idle {
		return false
	}
	if slices.ContainsFunc(p.state.Problems, cluster.Problem{Kind: cluster.ProblemNotStreaming, Backend: b.Name}.Same) {
		// The problem continues as long as the standby's WAL does not grow. A new leader has no earlier
		// position to compare with, so it assumes that the problem continues.
		return known.Since.IsZero() || end == known.End
	}
	return !known.Since.IsZero() && end == known.End && p.in.Now.Sub(known.Since) >= streamWait
}

// idleStandby reports whether b is a standby that is up but does not stream from a working primary, and
// returns the end of its WAL. A standby that streams on an old timeline counts as idle, because its source is
// another server.
func (p *pass) idleStandby(b *cluster.Backend) (end cluster.LSN, idle bool) {
	primary := p.state.Backend(p.state.Primary)
	if !primary.Up() || p.state.Operation != nil || b.Status != cluster.StatusUp {
		return 0, false
	}
	o, ok := p.readyObservation(b)
	switch {
	case !ok || o.Role != cluster.RoleStandby || streamsOn(o, p.state.Timeline):
		return 0, false
	case o.Streaming:
		return 0, true
	}
	// A standby without an agent does not count as idle, because it may be meant to restore WAL from an
	// archive.
	return o.LSN, p.managed() && b.Agent != ""
}

// reportBlockedFailover records a problem that explains why a lost primary is not being replaced.
func reportBlockedFailover(p *pass) {
	if old := p.state.RestoredPrimary(); old != nil && p.state.Operation == nil {
		if why := p.whyNoFailover(old); why != nil {
			p.setNotReplaced(old, cause.NotReplaced, &cause.Cause{Code: cause.Both, Inner: &cause.Cause{Code: cause.Restored}, Next: why})
		}
	}
	old := p.state.Backend(p.state.LastPrimary())
	if old == nil || !p.mayIntervene() {
		return
	}
	if old.Name == p.state.Former { // Only this obstacle lasts after a failover was given up, or the server was detached.
		if why := p.whyNoFailover(old); old.DownOrDetached() && why.Is(cause.BeyondMaxLoss, cause.BeyondRecord) {
			p.setNotReplaced(old, cause.NotReplaced, why)
		}
		return
	}
	lost := old.Status == cluster.StatusDown || p.cannotServeWrites(old)
	if !lost || p.timeInStatus(old) < detachWait {
		return
	}
	if why := p.whyNoFailover(old); why != nil {
		p.setNotReplaced(old, cause.NotReplaced, why)
	}
}

// setNotReplaced records why a lost primary is not being replaced. The code is cause.NotReplaced or
// cause.NotReplacedYet. Each change of the cause creates an event.
func (p *pass) setNotReplaced(old *cluster.Backend, code cause.Code, why *cause.Cause) {
	p.proposeProblem(cluster.Problem{Kind: cluster.ProblemNotReplaced, Backend: old.Name, Cause: &cause.Cause{Code: code, Inner: why}}, false)
}
