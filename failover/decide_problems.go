package failover

import (
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

const (
	// calmWait is for how long a server must be without trouble until it has none any more. One that has too much to do answers
	// in time now and then, and would fill the events.
	calmWait = 30 * time.Second
	// streamWait is for how long a standby may get no log. Its agent waits as long for one that it has rewound, and has changed by
	// then what it can.
	streamWait = 2 * time.Minute
	// stalledWait is how long a standby's stream may stall before that is a problem. Commits cease to wait for it much earlier.
	stalledWait = 10 * time.Second
)

// troubled: something is wrong with a server that goes on being used, or is not any more. What keeps a former primary from
// being replaced stays although it answers.
func troubled(p *pass) {
	if p.state.Format < cluster.SecondRelease {
		return
	}
	for _, b := range p.backends() {
		found := p.problems(b)
		if p.state.Format < cluster.ThirdRelease { // earlier releases know one at a time
			found = found[:min(1, len(found))]
		}
		if b.Name == p.state.Former {
			continue
		}
		for _, f := range found {
			known := slices.IndexFunc(p.state.Problems, f.Same)
			seen := b.Status == cluster.StatusUp || b.Status == cluster.StatusWaiting && f.Kind == cluster.ProblemLoginRefused
			if seen && (known < 0 || p.restated(f, p.state.Problems[known])) {
				p.report(f, false)
			}
		}
		if v := p.views[b.Name]; !v.ok || v.finding.verdict != verdictAlive && v.finding.verdict != verdictSlow || b.Status == cluster.StatusDown || p.diskHangs(b) || p.unusable(b) != "" {
			continue
		}
		for _, known := range p.state.Problems {
			if known.Backend == b.Name && !slices.ContainsFunc(found, known.Same) && p.calm(known) >= calmFor(known.Kind) {
				p.report(known, true)
			}
		}
	}
}

// restated reports whether the agent says something else of a problem than before, or the standbys get no reads for another reason.
// What the members see otherwise changes all the time.
func (p *pass) restated(now, before cluster.Problem) bool {
	l := p.local(p.state.Backend(now.Backend))
	lasts := now.Kind == cluster.ProblemNoReaders || l != nil && slices.Contains(l.Known(), now)
	return p.state.Format >= cluster.ThirdRelease && lasts && now.Detail != before.Detail
}

// calmFor returns how long a problem must have been absent before it is over. That writes fail must not be said for longer than
// it takes the agent to look again, and a problem that an operator ends by a command does not come back by itself.
func calmFor(kind cluster.ProblemKind) time.Duration {
	if slices.Contains([]cluster.ProblemKind{
		cluster.ProblemWritesFail, cluster.ProblemGuaranteeVoid, cluster.ProblemDurability, cluster.ProblemCommandLine, cluster.ProblemArchiveHole,
	}, kind) {
		return time.Second
	}
	return calmWait
}

// calm returns for how long a problem has not been there, as far as this leader knows.
func (p *pass) calm(known cluster.Problem) time.Duration {
	return min(p.in.Now.Sub(p.in.Known.Troubled[known.Key()]), p.in.Now.Sub(p.in.Since))
}

// report proposes to note a problem, or that it is over.
func (p *pass) report(problem cluster.Problem, over bool) {
	c := cluster.Command{Kind: cluster.KindTrouble, Backend: problem.Backend, Problem: problem.Kind, Reason: problem.Detail, Off: over}
	if p.state.Format < cluster.ThirdRelease {
		c.Problem, c.Reason, c.Off = cluster.ProblemUnknown, problem.LegacyText(), false
		if over {
			c.Reason = ""
		}
	}
	p.propose(c)
}

// problems returns what is wrong with a server that is no reason to replace it, what lasts longest first.
func (p *pass) problems(b *cluster.Backend) (all []cluster.Problem) {
	add := func(kind cluster.ProblemKind, detail string) {
		all = append(all, cluster.Problem{Kind: kind, Backend: b.Name, Detail: detail})
	}
	v := p.views[b.Name]
	var refused []string // members may have different passwords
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
	if p.state.Format >= cluster.ThirdRelease { // earlier releases have no such kinds
		if l := p.local(b); l != nil {
			all = append(all, slices.DeleteFunc(l.Known(), func(f cluster.Problem) bool { return !cluster.Command{Problem: f.Kind}.Known(&p.state) })...)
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
	}
	if v.finding.verdict == verdictSlow {
		add(cluster.ProblemSlow, v.finding.String())
	}
	return all
}

// noReaders returns why no member sends reads to a standby; "" one does.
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

// recoveryWaits: an order to copy a server anew stays in force until it is done.
func recoveryWaits(p *pass) {
	if p.state.Format < cluster.ThirdRelease || p.state.Operation != nil {
		return
	}
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		if b.Status != cluster.StatusRecovering {
			continue
		}
		why := b.Recovery.Failed
		if b.Agent != "" && p.in.Now.Sub(p.in.goneAt(b.Agent)) >= detachWait {
			why = "the pgproxy of its host does not answer"
		}
		now := cluster.Problem{Kind: cluster.ProblemRecoveryWaits, Backend: b.Name, Detail: why}
		if known := slices.ContainsFunc(p.state.Problems, now.Same); why != "" || known {
			p.report(now, why == "")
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

// notStreaming reports whether a standby has got no log for streamWait, or gets none yet.
func (p *pass) notStreaming(b *cluster.Backend) bool {
	known := p.in.Known.Idle[b.Name]
	end, idle := p.idle(b)
	if slices.ContainsFunc(p.state.Problems, cluster.Problem{Kind: cluster.ProblemNotStreaming, Backend: b.Name}.Same) {
		return idle && (known.Since.IsZero() || end == known.End) // a new leader does not know since when
	}
	return idle && !known.Since.IsZero() && end == known.End && p.in.Now.Sub(known.Since) >= streamWait
}

// idle reports whether b is up and does not stream from the primary, though there is one, and where its log ends. One that
// follows an old timeline streams from another server.
func (p *pass) idle(b *cluster.Backend) (end cluster.LSN, idle bool) {
	primary := p.state.Backend(p.state.Primary)
	if primary == nil || primary.Status != cluster.StatusUp || p.state.Operation != nil || b.Status != cluster.StatusUp {
		return 0, false
	}
	o, ok := p.ready(b)
	switch {
	case !ok || o.Role != cluster.RoleStandby || o.Streaming && o.Timeline == p.state.Timeline:
		return 0, false
	case o.Streaming:
		return 0, true
	}
	return o.LSN, p.managed() && b.Agent != "" // else it may have its log from an archive
}

// notReplaced: the primary is lost, and stays the primary. Operators find the reason in the events.
func notReplaced(p *pass) {
	old := p.state.Backend(p.state.Primary)
	if old == nil || p.state.Operation != nil || !p.managed() || old.Status != cluster.StatusDown && !p.diskHangs(old) && p.unusable(old) == "" || p.inStatus(old) < detachWait {
		return
	}
	if why := p.whyNoFailover(old); why != "" {
		p.setTrouble(old, "it is not replaced: "+why)
	}
}

// setTrouble records what keeps a lost primary from being replaced. Each change of that is an event.
func (p *pass) setTrouble(old *cluster.Backend, why string) {
	problem := cluster.Problem{Kind: cluster.ProblemNotReplaced, Backend: old.Name, Detail: why}
	if p.state.Format >= cluster.SecondRelease && !slices.ContainsFunc(p.state.Problems, func(q cluster.Problem) bool { return q.Same(problem) && q.Detail == why }) {
		p.report(problem, false)
	}
}
