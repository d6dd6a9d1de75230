package failover

import (
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// assignAddresses assigns each virtual IP to a member that is fit to hold it (S8). A virtual IP for writes
// moves only if its holder is unreachable or unfit beyond the tolerance, and another member is fit. If no member is fit and the
// holder is no longer a voter, the virtual IP is unassigned. A change of the leader or the loss of the
// primary does not move it.
func assignAddresses(p *pass) {
	for _, a := range p.state.Addresses {
		if p.isReadAddress(a.Address) {
			p.holdReadAddress(a)
			continue
		}
		if p.isReplicationAddress(a.Address) {
			p.holdReplicationAddress(a)
			continue
		}
		if next, why := p.nextHolder(a); next != a.Holder {
			p.propose(cluster.Command{Kind: cluster.KindHold, Address: a.Address, Member: next, Reason: why})
		}
	}
}

// nextHolder returns the member that should hold a virtual IP for writes, and the reason if that is not a.Holder.
func (p *pass) nextHolder(a cluster.Address) (next, why string) {
	why = p.whyUnfitFor(a.Holder, a.Address, p.in.timers().GiveUp(), p.patience())
	if why == "" || p.silent(a.Holder) {
		return a.Holder, ""
	}
	next = p.fittest(a.Address)
	gone := a.Holder != "" && !p.available(a.Holder)
	removed := gone && !slices.Contains(p.in.Voters, a.Holder)
	switch {
	case !gone && p.inSameCut(a, next):
	case next != "" || removed:
		return next, why
	}
	return a.Holder, ""
}

// available reports whether a member is a voter and is reachable.
func (p *pass) available(member string) bool {
	return p.in.present(member) && slices.Contains(p.in.Voters, member)
}

// whyUnfit returns the reason why a member should not hold a virtual IP, or "" if it is fit.
func (p *pass) whyUnfit(member, address string) string { return p.whyUnfitFor(member, address, 0, 0) }

// whyUnfitFor is like whyUnfit, but a failure of the network must have lasted for wait, and hanging writes for patience.
func (p *pass) whyUnfitFor(member, address string, wait, patience time.Duration) string {
	if why := p.whyCannotHold(member, address, wait); why != "" {
		return why
	}
	if p.cutFromPrimary(member, wait) {
		return member + " does not reach the primary"
	}
	if a := p.state.Address(address); a != nil {
		if why := p.whyBlockedHolder(member, a.Holder == member); why != "" {
			return why
		}
	}
	if why := cluster.Reports(p.in.Reports).CannotServe(member, p.in.Now, patience); why != "" {
		return member + " cannot serve: " + why
	}
	return ""
}

// whyCannotHold returns the reason why clients could not connect to a virtual IP if the given member held it,
// or "" if they could. It does not consider whether the member reaches the primary. A failure of the network
// must have lasted for wait.
func (p *pass) whyCannotHold(member, address string, wait time.Duration) string {
	if member == "" {
		return "it had no holder"
	}
	if !p.available(member) {
		return member + " is unreachable"
	}
	r, ok := p.in.Reports[member]
	if !ok {
		// The leader is new and has no report from the member yet, so assume that the member is fit.
		return ""
	}
	switch l := r.Link(address); {
	case r.Witness:
		return member + " is a witness"
	case r.Leaving:
		return member + " is stopping"
	case l == nil:
		return member + " has no such address in its configuration"
	case !l.Carrier && l.Offline >= wait:
		return member + " has no carrier on its interface"
	case !l.Gateway && l.Offline >= wait && p.anyGatewayReached(address):
		return member + " does not reach its gateway"
	case r.Fault != "":
		return member + " cannot serve: " + r.Fault
	case r.Closed:
		return member + " cannot serve: " + cluster.ClosedText
	case l.Failed:
		return member + " cannot add the virtual IP to its interface"
	}
	if a := p.state.Address(address); a != nil && a.Holder == member {
		if since, why := cluster.Reports(p.in.Reports).Unreached(*a, p.in.Now); why != nil && p.in.Now.Sub(since) >= max(timing.OutageAfter, wait) {
			return why.Sentence() // the move of a virtual IP stores its reason as text
		}
	}
	return ""
}

// missesPrimary reports whether a member's last probe of the primary has failed although other members reach
// the primary. Such a member is passed over when a virtual IP is assigned, but does not lose one that it
// holds.
func (p *pass) missesPrimary(member string) bool {
	b := p.state.Backend(p.state.Primary)
	return b.Up() && p.views[b.Name].reached > 0 && slices.Contains(p.views[b.Name].failed, member)
}

// anyGatewayReached reports whether any reachable member gets a response from a gateway that vip.check lists
// for the virtual IP. If none does, the gateway itself is assumed to be down, so the failed check does not
// count against a member.
func (p *pass) anyGatewayReached(address string) bool {
	for _, m := range p.members() {
		r := p.in.Reports[m]
		reachesGateway := func(l cluster.Link) bool { return l.Address == address && l.Online() }
		if p.available(m) && !r.Witness && slices.ContainsFunc(r.Links, reachesGateway) {
			return true
		}
	}
	return false
}

// cutFromPrimary reports whether a member cannot reach a primary that a majority reaches. A slow primary does
// not count, because it would be slow for the next holder too.
//
// The majority must have received responses during the period in which this member received none. Otherwise
// the probes may merely be out of step: after a restart of the primary this member may not have probed it
// yet, and after a crash the others may not have.
func (p *pass) cutFromPrimary(member string, wait time.Duration) bool {
	b := p.state.Backend(p.state.Primary)
	if b == nil || b.Status != cluster.StatusUp || p.timeInStatus(b) < p.in.timers().ProbeExpiry() {
		return false
	}
	l := p.views[b.Name]
	if !slices.Contains(l.failed, member) {
		return false
	}
	own := l.probes[slices.IndexFunc(l.probes, func(s *memberProbe) bool { return s.member == member })]
	reported := own.at.Add(own.Age)
	began, last := reported.Add(-own.Evidence.Unacknowledged), reported
	// Require a lasting silence, so that a single lost packet does not move a virtual IP.
	enough := own.Evidence.Unacknowledged >= max(p.in.timers().PathLost(), wait)
	if own.Refused {
		began, last = reported.Add(-own.Evidence.Unanswered), own.at
		enough = own.Failures > p.in.Retries
	}
	answered := 0 // number of voters that got a response while this member got none
	for _, s := range l.probes {
		meanwhile := s.at.After(began) && !s.at.Add(-s.Took).After(last)
		if s.voter && s.Alive && meanwhile {
			answered++
		}
	}
	return enough && answered >= p.majority()
}

// fittest returns the member that should get a virtual IP, or "" if none is fit. It prefers members that
// reach the primary. Among those it prefers the primary's site, then the successors of a stopping holder, then the leader,
// which is known to be running, and then the first by name.
func (p *pass) fittest(address string) string {
	fit := slices.DeleteFunc(slices.Clone(p.in.Voters), func(m string) bool {
		_, reported := p.in.Reports[m]
		return !reported || p.whyUnfit(m, address) != ""
	})
	if reach := slices.DeleteFunc(slices.Clone(fit), p.missesPrimary); len(reach) > 0 {
		fit = reach
	}
	fit = p.successors(address, p.nearPrimary(fit))
	if slices.Contains(fit, p.in.Self) {
		return p.in.Self
	}
	if len(fit) == 0 {
		return ""
	}
	return slices.MinFunc(fit, strings.Compare)
}

// whyBlockedHolder returns the reason why a blockage makes a member unfit for a virtual IP for writes, or "". It takes a
// lasting blockage to remove the holder, but only a sign of one to pass another member over.
func (p *pass) whyBlockedHolder(member string, holds bool) string {
	var wait time.Duration
	if holds {
		wait = p.in.timers().Blocked()
	}
	if b := p.state.UpPrimary(); b != nil && p.usableByMajority(b) && p.in.Reports[member].BlockageToServer(b).Lasted(wait) {
		return member + " does not reach the primary"
	}
	// Whether clients still reach the holder itself is for Reports.Unreached to say.
	cut := p.availableVoters(func(r cluster.Report) bool { return r.BlockageToMember(member).Lasted(0) })
	if !holds && len(cut) >= p.majority() && !p.blockedAlike(cut) {
		return "the network to " + member + " is partly blocked"
	}
	return ""
}

// blockedAlike reports whether some of the members have a blockage between them.
func (p *pass) blockedAlike(members []string) bool {
	return slices.ContainsFunc(members, func(from string) bool {
		return slices.ContainsFunc(members, func(to string) bool { return p.in.Reports[from].BlockageToMember(to).Lasted(0) })
	})
}
