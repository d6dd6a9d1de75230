package failover

import (
	"slices"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/failover/internal/evidence"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
)

// A primary that new clients cannot use may still have its sessions and send its WAL. The leader then begins a
// switchover, which loses no commit (S4).

const (
	// switchoverPause is the time from the end of an operation to a switchover that the leader begins. It keeps a
	// switchover that is canceled from being repeated at once.
	switchoverPause = 10 * time.Second
	// switchoverChance is how long the failover from a blocked primary waits for a switchover to get under way.
	switchoverChance = 5 * time.Second
)

// replaceBlockedPrimary switches over from a primary that admits no new connection or no large packet.
func replaceBlockedPrimary(p *pass) {
	old := p.state.UpPrimary()
	if old == nil || p.state.Operation != nil || p.state.OnDisk(old.Name) || p.agentReport(old) == nil {
		return
	}
	f := p.views[old.Name].finding
	if f.Verdict != evidence.Blocked || p.in.Now.Sub(p.in.Known.Began) < switchoverPause {
		return
	}
	usable := func(s planned.Standby) bool {
		b := p.state.Backend(s.Name)
		return p.keepsUp(s) && !p.stalled(b) && p.usableByMajority(b)
	}
	if target, _ := p.handoverTarget(old, usable); target != "" {
		p.propose(cluster.Command{Kind: cluster.KindBegin, Backend: old.Name, Operation: cluster.Switchover, Target: target, Cause: f.Cause})
	}
}

// whyBlockedPrimary returns the reason for a failover from the primary b because of a blockage, or nil. A switchover needs
// the primary's agent.
func (p *pass) whyBlockedPrimary(b *cluster.Backend) *cause.Cause {
	f := p.views[b.Name].finding
	maySwitchOver := p.agentReport(b) != nil && f.For < p.in.timers().Blocked()+switchoverChance
	if f.Verdict != evidence.Blocked || maySwitchOver {
		return nil
	}
	return f.Cause
}

// forBlockage reports whether an operation replaces a blocked primary.
func forBlockage(o *cluster.Operation) bool {
	return o.Cause.Is(cause.NoNewConnections, cause.NoLargePackets)
}

// missesSwitchover reports whether a blockage has kept the old primary's member from taking part in the switchover o.
func (p *pass) missesSwitchover(o *cluster.Operation) bool {
	old := p.state.Backend(o.Old)
	takesPart := p.agentReport(old) != nil && p.in.Reports[old.Agent].Epoch >= o.ID
	return forBlockage(o) && !takesPart && p.timeInPhase() >= switchoverChance
}

// replaceRefusingPrimary switches over from a primary that refuses every login because of its own host.
func replaceRefusingPrimary(p *pass) {
	old := p.state.UpPrimary()
	if old == nil || p.state.Operation != nil || !p.refusesLogins(old) {
		return
	}
	target, why := p.handoverTarget(old, func(s planned.Standby) bool { return p.keepsUp(s) && p.acceptsLogins(p.state.Backend(s.Name)) })
	if why == nil && p.in.Now.Sub(p.in.Known.Began) < switchoverPause {
		return
	} else if why != nil {
		p.wait("%s refuses logins; %s", old.Name, why)
		p.setNotReplaced(old, cause.NotReplaced, why)
		return
	}
	refusal := &cause.Cause{Code: cause.RefusesLogins, SQLState: p.agentReport(old).NewLogin}
	p.propose(cluster.Command{
		Kind: cluster.KindBegin, Backend: old.Name, Operation: cluster.Switchover, Target: target, Cause: &cause.Cause{Code: cause.CannotWrite, Inner: refusal},
	})
}

// refusesLogins reports whether the write probes of all members have got a system error (class 58) at their login
// to the primary b for disk_wait. The error must not be one of the monitor role alone, so the agent's login as a
// superuser must get one too.
func (p *pass) refusesLogins(b *cluster.Backend) bool {
	ruleEnabled := p.managed() && p.in.timers().DiskWait() != 0
	if !ruleEnabled || b.Name != p.state.Primary || p.state.OnDisk(b.Name) {
		return false
	}
	l := p.agentReport(b)
	refusesAgent := l.ServerIs(cluster.ServerPrimary) && pgerrcode.IsSystemError(l.NewLogin)
	if !refusesAgent {
		return false
	}
	refused := false
	for _, m := range p.members() {
		r := p.in.Reports[m]
		if r.Witness || !p.available(m) {
			continue
		}
		f := r.Outcome.Failing()
		if refused = p.failsOn(f, b) && systemErrorAtLogin(f) && f.Probed >= p.in.timers().DiskWait(); !refused {
			break
		}
	}
	return refused
}

func systemErrorAtLogin(f *cluster.Failure) bool {
	return f.Step == cluster.StepLogin && !f.Hangs && pgerrcode.IsSystemError(f.SQLState)
}

// acceptsLogins reports whether b has just accepted its agent's login, and refuses that of no member.
func (p *pass) acceptsLogins(b *cluster.Backend) bool {
	refused := func(s *memberProbe) bool { return s.LoginRefused != "" }
	return p.agentReport(b).NewLogin == pgerrcode.SuccessfulCompletion && !slices.ContainsFunc(p.views[b.Name].probes, refused)
}

// keepsUp reports whether a ready standby keeps up with the primary, and is reachable.
func (p *pass) keepsUp(s planned.Standby) bool {
	b := p.state.Backend(s.Name)
	l := p.agentReport(b)
	seen, _ := p.readyObservation(b)
	return p.mayPromote(b) && !p.unfitAsPrimary(b, l) && seen.LagBytes <= maxLag
}

// handoverTarget returns the best standby that is fit to take over from old at once, or the reason why there must be no
// switchover.
func (p *pass) handoverTarget(old *cluster.Backend, fit func(planned.Standby) bool) (string, *cause.Cause) {
	reports := p.presentReports()
	v := planned.View{
		Now: p.in.Now, State: &p.state, Reports: reports, Observed: make(map[string]cluster.Observation), Slots: reports.SlotCopies(&p.state, reports.PrimarySlots(&p.state)),
	}
	if why := v.Obstacle(planned.Change{Kind: planned.Handover}); why != "" {
		return "", cause.Quote(why)
	}
	if c := p.repeatedFailover(); c != nil {
		return "", repeatRefusal(c, old, "promote NODE")
	}
	for i := range p.state.Backends {
		v.Observed[p.state.Backends[i].Name], _ = p.readyObservation(&p.state.Backends[i])
	}
	if name := v.Successor(fit); name != "" {
		return name, nil
	}
	return "", &cause.Cause{Code: cause.NoStandbyAdmits}
}
