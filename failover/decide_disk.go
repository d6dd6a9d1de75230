package failover

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover/internal/evidence"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// otherHost returns the backend with which b shares a DRBD disk, or nil if b is not on a DRBD disk.
func (p *pass) otherHost(b *cluster.Backend) *cluster.Backend {
	if !p.state.OnDisk(b.Name) {
		return nil
	}
	return p.state.Backend(p.state.Disk.Other(b.Name))
}

// whyRuledOut returns the reason why the State forbids a host to take over the DRBD disk, or "" if it does
// not.
func (p *pass) whyRuledOut(b *cluster.Backend) string {
	if b.Status == cluster.StatusDetached {
		return b.Name + " is detached"
	}
	return p.state.Disk.MayHold(b.Name)
}

// whyCannotOwnDisk returns the reason why a host cannot take over the DRBD disk now, or "" if it can.
func (p *pass) whyCannotOwnDisk(b *cluster.Backend) string {
	if why := p.whyRuledOut(b); why != "" || p.agentReport(b) != nil {
		return why
	}
	return "the agent of " + b.Name + " does not report"
}

// whyNotMoved returns the reason why the other DRBD host should not take over from a lost server now, or ""
// if it should.
func (p *pass) whyNotMoved(old, other *cluster.Backend) string {
	lost := p.lostFor(old)
	// If the host has been restarted, count the wait from the start of its pgproxy, which could not restart
	// the server earlier.
	back := min(lost, p.in.Reports[old.Agent].Up)
	hung := p.views[old.Name].finding.Verdict == evidence.Hung && back == lost
	l := p.agentReport(old)
	agentRestarts := l != nil && !hung && !l.CrashedAgain
	switch {
	case p.whyFullDiskStays(old) != "":
		return p.whyFullDiskStays(old)
	case agentRestarts && back < p.in.RestartWait+timing.AgentStart:
		return "it is being started again on the same host"
	case p.mayBeBooting(old) && lost < p.in.StartWait:
		return fmt.Sprintf("it has not been seen since the members started, and has %v to come up", p.in.StartWait)
	}
	if p.fallbackStandby() != nil {
		return ""
	}
	return p.whyNoTakeover(other)
}

// whyFullDiskStays returns the reason why the server stays on b although it is down, or "" unless the cause is a full
// DRBD disk. An operator can override that by choosing a standby.
func (p *pass) whyFullDiskStays(b *cluster.Backend) string {
	switch l := p.agentReport(b); {
	case l == nil || !l.RecentlyFull || p.fallbackStandby() != nil:
		return ""
	case l.Storage != "":
		return l.Storage + ", and the other host would get the same disk"
	}
	return "it is being started again on the same host"
}

// sharedDiskStillFull reports whether the primary's DRBD disk is full and no client writes. A write probe proves nothing
// then, because it fits into the space that crash recovery has freed.
func (p *pass) sharedDiskStillFull() bool {
	if !p.state.OnDisk(p.state.Primary) {
		return false
	}
	l := p.agentReport(p.state.Backend(p.state.Primary))
	full := l != nil && l.RecentlyFull && l.Storage != ""
	return full && !p.clientsWrite()
}

// fallbackStandby returns the streaming standby that an operator has chosen, with promote --accept-loss, to
// replace the server on the DRBD disk. It returns nil if there is none or it cannot be promoted.
func (p *pass) fallbackStandby() *cluster.Backend {
	if b := p.state.Backend(p.state.Disk.Standby); b != nil && p.mayBecomePrimary(b) {
		return b
	}
	return nil
}

// nextDiskOwner returns a host that can take over a DRBD disk that has no owner, or nil if there is none.
func (p *pass) nextDiskOwner() *cluster.Backend {
	for _, host := range p.state.Disk.Hosts {
		if b := p.state.Backend(host); p.whyCannotOwnDisk(b) == "" {
			return b
		}
	}
	return nil
}

// whyNoTakeover returns the reason why a host cannot take over the DRBD disk now, followed by any commands
// with which an operator can proceed. It returns "" if the host can take over.
func (p *pass) whyNoTakeover(b *cluster.Backend) string {
	why := p.whyCannotOwnDisk(b)
	if why != "" && why == p.state.Disk.MayHold(b.Name) {
		why += ": bring the other host back, or give up those commits with pgproxy promote " + b.Name + " --accept-loss"
	}
	mostWAL := func(a, b *cluster.Backend) int { return cmp.Compare(p.knownWALEnd(b.Name), p.knownWALEnd(a.Name)) }
	for _, s := range slices.SortedStableFunc(slices.Values(p.activeBackends()), mostWAL) {
		if why != "" && !p.state.OnDisk(s.Name) && p.mayBecomePrimary(s) {
			return why + "; standby " + s.Name + " can take over with pgproxy promote " + s.Name + " --accept-loss"
		}
	}
	return why
}

// chooseDiskOwner chooses the successor of a primary on a DRBD disk during a failover. Normally that is the
// DRBD host that did not own the disk last. A streaming standby that an operator has chosen takes precedence,
// because both hosts may be reachable and still be unable to start the server.
func (p *pass) chooseDiskOwner(o *cluster.Operation) {
	if b := p.fallbackStandby(); b != nil {
		if l := p.agentReport(b); l.Operation == o.ID && l.Detached {
			p.advance(cluster.PhasePromote, b.Name, fmt.Sprintf("chosen by an operator; it has WAL up to %v on timeline %d", l.End, l.Timeline))
		} else {
			p.wait("%s: %s has not reported its WAL position", o.Kind, b.Name)
		}
		return
	}
	// The disk has no owner, because a streaming standby was to replace both hosts. That standby's promotion
	// has since been given up.
	if p.state.Disk.Aside() {
		if next := p.nextDiskOwner(); next != nil {
			p.advance(cluster.PhasePromote, next.Name, "it takes over the DRBD disk")
		} else {
			p.wait("%s: neither host can take the disk over", o.Kind)
		}
		return
	}
	last := p.state.Backend(p.state.Disk.Holder)
	if last == nil {
		p.wait("%s: the DRBD disk has no owner yet", o.Kind)
		return
	}
	next := p.otherHost(last)
	why := p.whyNoTakeover(next)
	if why == "" {
		p.advance(cluster.PhasePromote, next.Name, "it takes over the DRBD disk")
		return
	}
	if last.Name == o.Old && p.whyCannotOwnDisk(last) == "" {
		p.endFor(cause.PrimaryCanRestart, last, cause.Quote(why))
		return
	}
	p.wait("%s: %s", o.Kind, why)
	p.setNotReplaced(p.state.Backend(o.Old), cause.NotReplaced, cause.Quote(why))
}

// whyNoDiskSwitchover returns the reason to abort a switchover between DRBD hosts before the server is
// stopped, or "" if it can continue.
func (p *pass) whyNoDiskSwitchover(o *cluster.Operation, agents time.Duration) string {
	if p.views[o.Old].down {
		return o.Old + " is lost"
	}
	if users := p.diskReport(p.state.Backend(o.Old)).Users; users != "" {
		return "other processes use the DRBD disk of " + o.Old + ": " + users + "; end them, and try again"
	}
	if why := p.whyRuledOut(p.state.Backend(o.Target)); why != "" || p.timeInPhase() < agents {
		return why
	}
	if p.agentReport(p.state.Backend(o.Old)) == nil {
		return "the agent of " + o.Old + " does not report"
	}
	return p.whyCannotOwnDisk(p.state.Backend(o.Target))
}

// finishDiskStopPhase gives the DRBD disk to the target of a switchover when the old server has stopped. If
// that fails, it has the old server restarted. If the old server is down and its agent does not report, it
// ends the switchover.
func (p *pass) finishDiskStopPhase(o *cluster.Operation) {
	l := p.agentReport(p.state.Backend(o.Old))
	mine := l != nil && l.Operation == o.ID
	switch {
	case mine && l.Failed != "":
		p.advance(cluster.PhaseRestart, "", l.Failed)
	case p.whyRuledOut(p.state.Backend(o.Target)) != "":
		p.advance(cluster.PhaseRestart, "", p.whyRuledOut(p.state.Backend(o.Target)))
	case mine && l.Stopped:
		p.advance(cluster.PhasePromote, o.Target, "it takes over the DRBD disk")
	case l == nil && p.views[o.Old].down:
		// End the switchover. beginFailover then replaces the lost primary.
		p.end("%s is lost", o.Old)
	case p.stopOverdue(o):
		p.advance(cluster.PhaseRestart, "", o.Old+" did not stop in time")
	default:
		p.wait("%s: %s is being stopped", o.Kind, o.Old)
	}
}

// abandonDiskCandidate gives up on a DRBD host that has not taken over within promote_wait, if another server
// can take over. A server that is still starting is not given up, so crash recovery has no time limit.
func (p *pass) abandonDiskCandidate(o *cluster.Operation) {
	b := p.state.Backend(o.Candidate)
	l := p.agentReport(b)
	overdue := p.withoutProgress(b.Name, p.timeInPhase()) >= p.in.PromoteWait
	tookOver := l != nil && l.Promoted
	if !overdue || l.ServerIs(cluster.ServerStarting) || tookOver {
		return
	}
	if why := p.whyFullDiskStays(b); why != "" {
		p.wait("%s: %s does not take over: %s", o.Kind, b.Name, why)
		p.setNotReplaced(p.state.Backend(o.Old), cause.NotReplacedYet, cause.Quote(why))
		return
	}
	if why := p.whyCannotOwnDisk(p.otherHost(b)); why != "" && p.fallbackStandby() == nil {
		p.wait("%s: %s does not take over, and %s", o.Kind, b.Name, why)
		return
	}
	p.propose(cluster.Command{Kind: cluster.KindAbandon, Backend: b.Name, Reason: fmt.Sprintf("it has not taken over within %v", p.in.PromoteWait)})
}

// abandonFallbackStandby handles a standby that should replace the server on the DRBD disk but cannot be
// promoted. Giving up on the standby discards its data. That may be the only good copy, because even a
// reachable DRBD host may be unable to start the server. The standby is therefore given up only in two cases:
//   - An operator has chosen another standby.
//   - A DRBD host can take over. Even then, the failover waits while the standby is replaying WAL (slow is
//     true) or has been down for less than start_wait.
func (p *pass) abandonFallbackStandby(b *cluster.Backend, why string, slow bool) {
	kind := p.state.Operation.Kind
	switch next := p.fallbackStandby(); {
	case next != nil && next.Name != b.Name:
	case slow:
		p.wait("%s: %s is replaying WAL", kind, b.Name)
		return
	case p.nextDiskOwner() == nil:
		p.wait("%s: %s cannot be promoted (%s), and neither host can take the disk over", kind, b.Name, why)
		return
	case p.views[b.Name].down && p.timeInStatus(b) < p.in.StartWait:
		p.wait("%s: %s is lost, and has %v to come back", kind, b.Name, p.in.StartWait)
		return
	}
	p.propose(cluster.Command{Kind: cluster.KindAbandon, Backend: b.Name, Reason: why})
}

// hasNoServer reports whether b is a DRBD host on which PostgreSQL is not expected to run, because the other
// host runs it or b has yet to start it.
func (p *pass) hasNoServer(b *cluster.Backend) bool {
	return p.state.OnDisk(b.Name) && b.Name != p.state.LastPrimary()
}

// markPassiveHosts sets the status of a DRBD host that does not own the disk to waiting, because it has no
// server to probe.
func markPassiveHosts(p *pass) {
	if p.state.Operation != nil {
		return
	}
	for _, b := range p.activeBackends() {
		if p.state.Passive(b.Name) {
			p.setRole(b, cluster.RoleUnknown)
			p.setStatus(b, cluster.StatusWaiting, "%s", p.state.WhyPassive())
		}
	}
}

// splitBrain describes a split brain of the primary's DRBD disk and how to resolve it. It returns "" if b is
// not a primary on a DRBD disk, or if no split brain is known.
func (p *pass) splitBrain(b *cluster.Backend) string {
	other := p.otherHost(b)
	if other == nil || b.Name != p.state.Primary {
		return ""
	}
	known := slices.IndexFunc(p.state.Problems, cluster.Problem{Kind: cluster.ProblemSplitBrain, Backend: b.Name}.Same)
	own, its := p.diskReport(b), p.diskReport(other)
	unseen := func(d *cluster.LocalDisk) bool { return !d.Connected && len(d.Generations) == 0 }
	bothSeen := !unseen(own) && !unseen(its)
	switch {
	case !bothSeen && known >= 0:
		return p.state.Problems[known].Detail // keep the problem until both hosts report their disks again
	case !diskowner.Split(own.Generations, its.Generations):
		return ""
	}
	return fmt.Sprintf("%[1]s and %[2]s have both written while disconnected, up to %[3]s on %[1]s and %[4]s on %[2]s. Examine both. "+
		"To discard the writes of %[2]s, run on that host: drbdadm disconnect %[5]s; drbdadm connect --discard-my-data %[5]s",
		b.Name, other.Name, megabytes(own.Ahead), megabytes(its.Ahead), its.Resource)
}

// diskReport returns the state of b's DRBD disk, or an empty LocalDisk if its agent reports none.
func (p *pass) diskReport(b *cluster.Backend) *cluster.LocalDisk {
	if l := p.agentReport(b); l != nil && l.Disk != nil {
		return l.Disk
	}
	return new(cluster.LocalDisk)
}

func megabytes(bytes uint64) string { return fmt.Sprintf("%.1f MB", float64(bytes)/1e6) }
