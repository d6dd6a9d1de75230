package failover

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover/internal/evidence"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// A member that is not present has no valid report, but may merely be silent. It keeps its connections to the primary
// and its virtual IPs for Timers.GiveUp, and the leader takes neither from it before then (S4, S8).

// absence returns how long a member has not reported. A new leader counts from its own start, because the member may
// be returning from a blackout of all hosts. Repeated elections must not prolong the wait forever, so it also ends when a
// majority has not reached the member for twice its length.
func (p *pass) absence(member string) time.Duration {
	absence, giveUp, unreached := p.in.Now.Sub(p.lastReport(member)), p.in.timers().GiveUp(), 0
	for _, v := range p.in.Voters {
		links := slices.DeleteFunc(slices.Clone(p.in.Reports[v].MemberLinks), func(l cluster.MemberLink) bool {
			return l.To != member || l.State == cluster.LinkUnused
		})
		if len(links) > 0 && p.in.present(v) && !slices.ContainsFunc(links, func(l cluster.MemberLink) bool { return l.For < 2*giveUp }) {
			unreached++
		}
	}
	if unreached >= p.majority() {
		return max(absence, giveUp)
	}
	return absence
}

// silent reports whether a voter is not present, but is not given up yet.
func (p *pass) silent(member string) bool {
	if !p.voter(member) || p.in.present(member) {
		return false
	}
	return p.absence(member) < p.in.timers().GiveUp() && !cluster.Reports(p.in.Reports).ProcessEnded(member, p.in.Now)
}

// reportsSilence reports whether a present member reports a silence for which is returns true.
func (p *pass) reportsSilence(member string, is func(cluster.ReportedSilence) bool) bool {
	return p.in.present(member) && slices.ContainsFunc(p.in.Reports[member].Silences, is)
}

// interrupted reports whether a member is in a silence of any kind. A new cluster state would delay its next lease.
func (p *pass) interrupted(member string) bool {
	return p.silent(member) || p.reportsSilence(member, func(s cluster.ReportedSilence) bool { return s.Ago == 0 })
}

// settling reports whether a silence of the member lasts, or may still stall its host's connections. That is no excuse
// for a member that keeps falling silent.
func (p *pass) settling(member string) bool {
	if !p.silent(member) && !p.reportsSilence(member, func(s cluster.ReportedSilence) bool { return s.Ago < p.in.timers().Aftermath(s.For) }) {
		return false
	}
	_, frequent := p.state.KeepsFallingSilent(member, p.in.Now)
	return !frequent
}

// patience returns how long writes may hang before that counts as a failure.
func (p *pass) patience() time.Duration {
	t := p.in.timers()
	if slices.ContainsFunc(p.in.Voters, p.settling) {
		return max(2*t.GiveUp(), t.DiskStall())
	}
	return t.GiveUp()
}

// awakeFor returns the time since a member's host may last have been paused. Its agent's earlier observations prove nothing.
func (p *pass) awakeFor(member string) time.Duration {
	awake := evidence.Forever
	for _, s := range p.in.Reports[member].Silences {
		if s.Kind == cluster.SilenceContact {
			awake = min(awake, s.Ago)
		}
	}
	return awake
}

// recordTolerance copies the leader's failover.tolerance into the State. It waits for silent members, which count on
// the recorded value. Where another tool promotes servers at any time, nothing may wait, and the tolerance is 0.
func recordTolerance(p *pass) {
	c := cluster.Command{Kind: cluster.KindTolerance}
	if p.managed() || p.in.Mode == ModePatroni || p.in.Mode == ModeOff {
		c.Tolerance = p.in.Tolerance
	}
	if c.Tolerance != p.state.Tolerance && !slices.ContainsFunc(p.in.Voters, p.interrupted) {
		p.propose(c)
	}
}

// recordSilences records the silences that have ended. It waits for the other members' reports, so that a failure of the
// whole network gives one event.
func recordSilences(p *pass) {
	c, oldest := cluster.Command{Kind: cluster.KindSilences}, time.Duration(0)
	for _, member := range p.members() {
		for _, s := range p.in.Reports[member].Silences {
			if s.Ago > 0 && p.in.present(member) && !p.state.HasSilence(s.Silence) {
				c.Silences, oldest = append(c.Silences, s.Silence), max(oldest, s.Ago)
			}
		}
	}
	if oldest < timing.ReturnMargin {
		return
	}
	if p.state.Operation == nil && !slices.ContainsFunc(p.in.Voters, p.interrupted) {
		p.propose(c)
	}
}
