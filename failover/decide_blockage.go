package failover

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// A host can answer every probe and still be useless to a new client, because its network admits no new connection or no
// large packet. These rules take its roles away (S4).

// switchoverChance is how long a failover waits for the switchover from a primary that admits no new connection.
const switchoverChance = 5 * time.Second

// availableVoters returns the reachable voters that have reported, and whose report satisfies is.
func (p *pass) availableVoters(is func(member string, r cluster.Report) bool) []string {
	return slices.DeleteFunc(p.members(), func(m string) bool {
		return !p.available(m) || !is(m, p.in.Reports[m].Report)
	})
}

// whyBlocked returns the evidence that the network has kept a majority from using the server b for the duration wait, or
// nil. That same majority must be able to use another server, so that a fault of all hosts moves nothing.
func (p *pass) whyBlocked(b *cluster.Backend, wait time.Duration) *cause.Cause {
	why := &cause.Cause{Code: cause.NoNewConnections}
	why.Members = p.availableVoters(func(member string, r cluster.Report) bool {
		blockage := r.BlockageToServer(b)
		blamesServer := blockage.Of != cluster.LocalPorts && (blockage.Of != cluster.SilentConnection || !p.mayOverflow(b))
		if member == b.Agent || !blockage.Lasted(wait) || !blamesServer {
			return false
		}
		if blockage.Of == cluster.LargePackets {
			why.Code = cause.NoLargePackets
		}
		return true
	})
	isUsable := func(other *cluster.Backend) bool {
		users := p.availableVoters(func(member string, r cluster.Report) bool {
			return slices.Contains(why.Members, member) && canUse(r, other)
		})
		return other.Name != b.Name && other.Up() && len(users) >= p.majority()
	}
	if !p.managed() || len(why.Members) < p.majority() || !slices.ContainsFunc(p.activeBackends(), isUsable) {
		return nil
	}
	return why
}

// mayOverflow reports whether b may be dropping new connections because it is too busy to accept them. The member on
// its host would then have trouble too.
func (p *pass) mayOverflow(b *cluster.Backend) bool {
	return b.Agent == "" || slices.ContainsFunc(p.memberProbes(b), func(s *memberProbe) bool {
		e := s.Evidence
		return s.member == b.Agent && (e.NoLogin > 0 || e.Blockage.Of == cluster.SilentConnection)
	})
}

// canUse reports whether a member has no blockage on its way to b, and has had no long one lately. A member cannot know that
// before its first checks have ended, or while b does not respond to it.
func canUse(r cluster.Report, b *cluster.Backend) bool {
	blockage := r.BlockageToServer(b)
	hasChecked := r.Up >= timing.PathCheckInterval+timing.PathCheckTimeout
	responds := slices.ContainsFunc(r.Probes, func(s cluster.ProbeResult) bool { return s.Backend == b.Name && s.Alive })
	return hasChecked && responds && !blockage.Lasted(0) && blockage.For < timing.OutageAfter
}

// usableByMajority reports whether canUse holds for a majority.
func (p *pass) usableByMajority(b *cluster.Backend) bool {
	return len(p.availableVoters(func(_ string, r cluster.Report) bool { return canUse(r, b) })) >= p.majority()
}

// whyBlockedPrimary returns the reason for a failover from the primary b because of a blockage, or nil.
func (p *pass) whyBlockedPrimary(b *cluster.Backend) *cause.Cause {
	wait := p.in.timers().Blocked()
	if why := p.whyBlocked(b, wait); !why.Is(cause.NoNewConnections) || p.agentReport(b) == nil {
		return why
	}
	return p.whyBlocked(b, wait+switchoverChance)
}

// replaceBlockedPrimary switches over from a primary that admits no new connection. Its standbys still stream on their
// open connections, so no commit is lost.
func replaceBlockedPrimary(p *pass) {
	old := p.state.UpPrimary()
	if old == nil || p.state.Operation != nil || p.state.OnDisk(old.Name) || p.agentReport(old) == nil {
		return
	}
	why := p.whyBlocked(old, p.in.timers().Blocked())
	if !why.Is(cause.NoNewConnections) || p.in.Now.Sub(p.in.Known.Began) < switchoverPause {
		return
	}
	usable := func(s planned.Standby) bool { return p.keepsUp(s) && p.usableByMajority(p.state.Backend(s.Name)) }
	if target, _ := p.handoverTarget(old, usable); target != "" {
		p.propose(cluster.Command{Kind: cluster.KindBegin, Backend: old.Name, Operation: cluster.Switchover, Target: target, Cause: why})
	}
}

// mayBeLosingPackets reports whether a voter has just begun to lose large packets on its way to b. That also stalls the
// standbys of a primary.
func (p *pass) mayBeLosingPackets(b *cluster.Backend) bool {
	return p.managed() && len(p.availableVoters(func(_ string, r cluster.Report) bool {
		blockage := r.BlockageToServer(b)
		return blockage.Of == cluster.LargePackets && blockage.Lasted(0) && blockage.For < p.in.timers().Blocked()+timing.PathCheckTimeout
	})) > 0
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
	cut := p.availableVoters(func(_ string, r cluster.Report) bool { return r.BlockageToMember(member).Lasted(0) })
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

// newBlockage reports whether a member has just found a blockage of new connections. All members should then test their
// logins, so that the leader learns which hosts it affects.
func (in *Input) newBlockage() bool {
	isNew := func(b cluster.Blockage) bool {
		return b.Of != cluster.LargePackets && b.Lasted(0) && b.For < in.timers().Blocked()
	}
	for member, r := range in.Reports {
		toMember := slices.ContainsFunc(r.MemberLinks, func(l cluster.MemberLink) bool { return isNew(l.Blockage) })
		toServer := slices.ContainsFunc(r.Probes, func(s cluster.ProbeResult) bool { return isNew(s.Evidence.Blockage) })
		if in.present(member) && (toMember || toServer) {
			return true
		}
	}
	return false
}

// blockedFor returns how long the blockage that removes the primary b has kept new clients from working, or 0. It leaves
// out the part that an outage in the history covers.
func (p *pass) blockedFor(b *cluster.Backend) (blocked time.Duration) {
	if why := p.whyBlockedPrimary(b); why != nil {
		for _, member := range why.Members {
			blocked = max(blocked, p.in.Reports[member].BlockageToServer(b).For)
		}
	}
	if ended, ok := p.state.LastOutageEnd(p.in.Now); ok {
		blocked = min(blocked, p.in.Now.Sub(ended))
	}
	return blocked
}

// recentBlockage returns how long a majority has had a blockage to the host of the primary or of a virtual IP for writes,
// or 0. An outage has begun then, even if small write probes have succeeded since. A much older blockage explains nothing.
func (p *pass) recentBlockage() (longest time.Duration) {
	var hosts []string
	if b := p.state.Backend(p.state.LastPrimary()); b != nil {
		hosts = append(hosts, b.Agent)
	}
	for _, a := range p.writeAddresses() {
		hosts = append(hosts, a.Holder)
	}
	for _, host := range hosts {
		cut := p.availableVoters(func(_ string, r cluster.Report) bool {
			b := r.BlockageToMember(host)
			return b.Lasted(0) && b.For < 3*p.in.timers().Blocked()
		})
		if len(cut) >= p.majority() {
			longest = max(longest, p.in.Reports[cut[0]].BlockageToMember(host).For)
		}
	}
	return longest
}
