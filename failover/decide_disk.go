package failover

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/diskowner"
)

// otherHost returns the backend that has the disk of b, too; nil: b has its disk to itself.
func (p *pass) otherHost(b *cluster.Backend) *cluster.Backend {
	if b == nil || !p.state.OnDisk(b.Name) {
		return nil
	}
	return p.state.Backend(p.state.Disk.Other(b.Name))
}

// specs returns the backends of the leader's file, as far as all members can read them.
func (p *pass) specs() []cluster.Spec {
	if p.state.Format >= cluster.ThirdRelease {
		return p.in.Backends
	}
	all := slices.Clone(p.in.Backends)
	for i := range all {
		all[i].Storage = ""
	}
	return all
}

// ruledOut returns why the State does not let a host take over the disk, or "".
func (p *pass) ruledOut(b *cluster.Backend) string {
	if b.Status == cluster.StatusDetached {
		return b.Name + " is detached"
	}
	return p.state.Disk.MayHold(b.Name)
}

// whyNotHold returns why a host cannot take over the disk now, or "".
func (p *pass) whyNotHold(b *cluster.Backend) string {
	if why := p.ruledOut(b); why != "" || p.local(b) != nil {
		return why
	}
	return "the pgproxy of " + b.Name + " does not answer"
}

// whyNotMoved returns what stands against having the other host take over the disk of a server that is lost.
func (p *pass) whyNotMoved(old, other *cluster.Backend) string {
	lost := p.lostFor(old)
	back := min(lost, p.in.Reports[old.Agent].Up) // one whose host was away has its time from then on, and is silent since before
	hung := p.views[old.Name].finding.verdict == verdictHung && back == lost
	switch {
	case p.local(old) != nil && !hung && !p.local(old).CrashedAgain && back < p.in.RestartWait+agentStartWait:
		return "it is being started again where it was"
	case p.views[old.Name].seen < p.majority() && p.allStartedLately() && lost < p.in.StartWait:
		return fmt.Sprintf("it has not been seen since the start and has %v to come up", p.in.StartWait)
	}
	if p.secondLine() != nil {
		return ""
	}
	return p.whyNotReplacedBy(other)
}

// secondLine returns the standby that an operator has ordered to take the place of the server on two hosts, if it could; else nil.
func (p *pass) secondLine() *cluster.Backend {
	if b := p.state.Backend(p.state.Disk.Standby); b != nil && p.mayBecomePrimary(b) {
		return b
	}
	return nil
}

// nextHolder returns a host that can take over a disk that was set aside, or nil.
func (p *pass) nextHolder() *cluster.Backend {
	for _, host := range p.state.Disk.Hosts {
		if b := p.state.Backend(host); p.whyNotHold(b) == "" {
			return b
		}
	}
	return nil
}

// whyNotReplacedBy is whyNotHold of the host that is to take the place of a lost one, with the way out.
func (p *pass) whyNotReplacedBy(b *cluster.Backend) string {
	why := p.whyNotHold(b)
	if why != "" && why == p.state.Disk.MayHold(b.Name) {
		why += ": bring the other host back, or give them up by pgproxy promote " + b.Name + " --accept-loss"
	}
	for _, s := range p.backends() {
		if why != "" && !p.state.OnDisk(s.Name) && p.mayBecomePrimary(s) {
			return why + "; standby " + s.Name + " takes over by pgproxy promote " + s.Name + " --accept-loss"
		}
	}
	return why
}

// diskGiven: nobody uses the old server any more, and the disk goes to the host that did not have it last. An operator's order for a
// standby comes first: the hosts may answer, and have nothing on their disks that starts.
func (p *pass) diskGiven(o *cluster.Operation) {
	if b := p.secondLine(); b != nil {
		if l := p.local(b); l.Operation == o.ID && l.Detached {
			p.advance(cluster.PhasePromote, b.Name, fmt.Sprintf("by order of an operator; it has the log up to %v on timeline %d", l.End, l.Timeline))
		} else {
			p.wait("%s: %s has not said how far it got", o.Kind, b.Name)
		}
		return
	}
	if p.state.Disk.Aside() { // for a standby that was given up
		if next := p.nextHolder(); next != nil {
			p.advance(cluster.PhasePromote, next.Name, "it has the disk")
		} else {
			p.wait("%s: neither host can take the disk over", o.Kind)
		}
		return
	}
	last := p.state.Backend(p.state.Disk.Holder)
	if last == nil {
		p.wait("%s: nobody holds the disk yet", o.Kind)
		return
	}
	next := p.otherHost(last)
	why := p.whyNotReplacedBy(next)
	if why == "" {
		p.advance(cluster.PhasePromote, next.Name, "it has the disk")
		return
	}
	if last.Name == o.Old && p.whyNotHold(last) == "" {
		p.end("%s; %s can be started again", why, last.Name)
		return
	}
	p.wait("%s: %s", o.Kind, why)
	p.setTrouble(p.state.Backend(o.Old), "nobody takes its place: "+why)
}

// cannotMove returns why a move by order ends before anything was stopped; "" it goes on.
func (p *pass) cannotMove(o *cluster.Operation, agents time.Duration) string {
	if p.views[o.Old].down {
		return o.Old + " is lost"
	}
	if why := p.ruledOut(p.state.Backend(o.Target)); why != "" || p.inPhase() < agents {
		return why
	}
	return p.whyNotHold(p.state.Backend(o.Target))
}

// diskReleased: the old server of a move has stopped, and its disk has all that it wrote.
func (p *pass) diskReleased(o *cluster.Operation) {
	l := p.local(p.state.Backend(o.Old))
	mine := l != nil && l.Operation == o.ID
	switch {
	case mine && l.Failed != "":
		p.advance(cluster.PhaseRestart, "", l.Failed)
	case p.ruledOut(p.state.Backend(o.Target)) != "":
		p.advance(cluster.PhaseRestart, "", p.ruledOut(p.state.Backend(o.Target)))
	case mine && l.Stopped:
		p.advance(cluster.PhasePromote, o.Target, "it has the disk")
	case l == nil && p.views[o.Old].down:
		p.end("%s is lost", o.Old) // and then fail over
	case p.inPhase() >= p.in.StopWait:
		p.advance(cluster.PhaseRestart, "", o.Old+" did not stop in time")
	default:
		p.wait("%s: %s is being stopped", o.Kind, o.Old)
	}
}

// diskNotTaken: a host does not manage to take over, and the other one could. Recovery takes what it takes.
func (p *pass) diskNotTaken(o *cluster.Operation) {
	b := p.state.Backend(o.Candidate)
	l := p.local(b)
	if p.inPhase() < p.in.PromoteWait || l != nil && l.Server == cluster.ServerStarting || l != nil && l.Promoted {
		return
	}
	if why := p.whyNotHold(p.otherHost(b)); why != "" && p.secondLine() == nil {
		p.wait("%s: %s does not take over, and %s", o.Kind, b.Name, why)
		return
	}
	p.propose(cluster.Command{Kind: cluster.KindAbandon, Backend: b.Name, Reason: fmt.Sprintf("it has not taken over within %v", p.in.PromoteWait)})
}

// secondLineLost: the standby that was to take the place of the server on two hosts cannot be promoted. To give it up costs its data,
// which may be the only good copy: a host that answers may have nothing that starts. So that is done when an operator has chosen another
// standby, or for a host when the standby neither replays its log nor has come back in its time to start.
func (p *pass) secondLineLost(b *cluster.Backend, why string, slow bool) {
	kind := p.state.Operation.Kind
	switch next := p.secondLine(); {
	case next != nil && next.Name != b.Name:
	case slow:
		p.wait("%s: %s replays its log", kind, b.Name)
		return
	case p.nextHolder() == nil:
		p.wait("%s: %s cannot be promoted (%s), and neither host can take the disk over", kind, b.Name, why)
		return
	case p.views[b.Name].down && p.inStatus(b) < p.in.StartWait:
		p.wait("%s: %s is lost, and has %v to come back", kind, b.Name, p.in.StartWait)
		return
	}
	p.propose(cluster.Command{Kind: cluster.KindAbandon, Backend: b.Name, Reason: why})
}

// hasNoServer: the other host has it, or this one is about to start it.
func (p *pass) hasNoServer(b *cluster.Backend) bool {
	return p.state.OnDisk(b.Name) && b.Name != p.state.LastPrimary()
}

// passive: a host that does not hold the disk has no server to look at.
func passive(p *pass) {
	if p.state.Operation != nil || p.state.Disk == nil {
		return
	}
	for _, b := range p.backends() {
		if p.state.Passive(b.Name) {
			p.setRole(b, cluster.RoleUnknown)
			p.setStatus(b, cluster.StatusWaiting, "%s", p.state.WhyPassive())
		}
	}
}

// splitBrain says what the two copies of the primary's disk have that the other one lacks, and how to end that; "" they can be made the
// same.
func (p *pass) splitBrain(b *cluster.Backend) string {
	other := p.otherHost(b)
	if other == nil || b.Name != p.state.Primary {
		return ""
	}
	known := slices.IndexFunc(p.state.Problems, cluster.Problem{Kind: cluster.ProblemSplitBrain, Backend: b.Name}.Same)
	own, its := p.disk(b), p.disk(other)
	unseen := func(d *cluster.LocalDisk) bool { return !d.Connected && len(d.Generations) == 0 }
	switch {
	case (unseen(own) || unseen(its)) && known >= 0:
		return p.state.Problems[known].Detail // until both are seen again
	case !diskowner.Split(own.Generations, its.Generations):
		return ""
	}
	return fmt.Sprintf("%[1]s and %[2]s have written without each other, up to %[3]s on %[1]s and %[4]s on %[2]s. Look at both. "+
		"To throw away what %[2]s wrote, run there: drbdadm disconnect %[5]s; drbdadm connect --discard-my-data %[5]s",
		b.Name, other.Name, megabytes(own.Ahead), megabytes(its.Ahead), its.Resource)
}

// disk returns what a host says of its copy, which may be nothing.
func (p *pass) disk(b *cluster.Backend) *cluster.LocalDisk {
	if l := p.local(b); l != nil && l.Disk != nil {
		return l.Disk
	}
	return new(cluster.LocalDisk)
}

func megabytes(bytes uint64) string { return fmt.Sprintf("%.1f MB", float64(bytes)/1e6) }
