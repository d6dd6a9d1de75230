package failover

import "github.com/pgproxy/pgproxy/internal/cluster"

// beginRebuilds starts a rebuild from a new base backup for each server that is marked as needing one and
// whose agent is reporting, or whose agent asks for one. It waits until the primary is up and no failover or switchover is in progress.
func beginRebuilds(p *pass) {
	primary := p.state.Backend(p.state.Primary)
	if !p.mayIntervene() || !primary.Up() {
		return
	}
	for _, b := range p.activeBackends() {
		switch l := p.agentReport(b); {
		case l == nil || b.Name == p.state.Primary || p.state.Forsaken(b.Name):
		case p.mayHaveKeptCommits(b, l):
		case b.Rebuild && !p.awaitsFirstRebuild(b):
			p.propose(cluster.Command{Kind: cluster.KindRecover, Backend: b.Name, Reason: "it is marked to be rebuilt"})
		case !b.Rebuild && l.WantsRebuild != "" && l.Recovery == 0:
			p.propose(cluster.Command{Kind: cluster.KindRecover, Backend: b.Name, Reason: l.WantsRebuild})
		}
	}
}

// recordTimelineHistory copies the timeline history from the report of the primary's agent into the State, if
// the State has none. That happens when the primary was recorded on the basis of probes alone.
func recordTimelineHistory(p *pass) {
	b := p.state.Backend(p.state.Primary)
	l := p.agentReport(b)
	if len(p.state.History) > 0 || p.state.Operation != nil {
		return
	}
	if !l.IsPrimaryOn(p.state.Timeline) || len(l.History) == 0 || b.Status != cluster.StatusUp {
		return
	}
	p.propose(cluster.Command{
		Kind: cluster.KindAdoptPrimary, Backend: b.Name, Timeline: l.Timeline, SystemID: p.state.SystemID, History: l.History,
	})
}

// finishRebuilds records the success or failure of each rebuild that has ended, and its fallback to pg_basebackup.
func finishRebuilds(p *pass) {
	for i := range p.state.Backends {
		b := &p.state.Backends[i]
		l := p.agentReport(b)
		if b.Status != cluster.StatusRecovering || l == nil || l.Recovery != b.Recovery.ID {
			continue
		}
		o, ok := p.readyObservation(b)
		dataComplete := l.Rebuilt && !l.Replaying
		streams := ok && p.seenAsStandby(o) && o.Streaming
		switch {
		case l.WantsRebuild != "":
			if !b.Recovery.FromPrimary && p.state.Primary != "" {
				p.propose(cluster.Command{
					Kind: cluster.KindRecover, Backend: b.Name, InPlace: b.Recovery.InPlace, FromPrimary: true,
					Reason: "it falls back to pg_basebackup: " + l.WantsRebuild,
				})
			}
		case dataComplete && streams:
			p.propose(cluster.Command{Kind: cluster.KindRecovered, Backend: b.Name, Reason: "it streams"})
		case !dataComplete && l.Task == "" && l.Trouble != "":
			p.propose(cluster.Command{Kind: cluster.KindRecoverFailed, Backend: b.Name, Reason: l.Trouble})
		}
	}
}

// raiseFormat raises the State's format level, which is the version of its encoding, to the highest level
// that every voter can read. It does nothing while a voter is unreachable or has not reported.
func raiseFormat(p *pass) {
	level := cluster.Format
	for _, v := range p.in.Voters {
		r, ok := p.in.Reports[v]
		if !ok || !p.in.present(v) {
			return
		}
		level = min(level, r.Format)
	}
	if len(p.in.Voters) > 0 && level > p.state.Format {
		p.propose(cluster.Command{Kind: cluster.KindFormat, Format: level})
	}
}
