package failover

import (
	"cmp"
	"slices"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/failover/internal/evidence"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// repeatWindow prevents repeated failovers. After a primary was replaced because it could not write or was
// unreachable, its successor is not replaced for such a failure that begins within this time. The cause may
// have followed the primary to its new host, like a workload that fills the disk.
const repeatWindow = 10 * time.Minute

// whyUnusable returns the reason why the recorded primary should be replaced although it is not down, or nil
// if there is none.
func (p *pass) whyUnusable(old *cluster.Backend) *cause.Cause {
	// A primary on a DRBD disk is exempt, because DRBD has its own timeouts and both hosts share the disk.
	if old.Name != p.state.Primary || p.state.OnDisk(old.Name) {
		return nil
	}
	if why := p.whyCannotWrite(old, p.in.timers().DiskWait()); why != nil && p.in.timers().DiskWait() > 0 {
		return &cause.Cause{Code: cause.CannotWrite, Inner: why}
	}
	if slices.ContainsFunc(p.in.Voters, p.silent) {
		return nil // the silent member may be the agent, or the only one that reaches the primary
	}
	if p.awaitsStandbyWithoutAgent(old) {
		return &cause.Cause{Code: cause.CannotWrite, Inner: &cause.Cause{Code: cause.NoAgentForStandby}}
	}
	if cut := p.cutFromClients(old, p.in.timers().Tolerating(p.evidence(old, nil).Timers.HungAfter())); cut != nil {
		return &cause.Cause{Code: cause.Unreachable, Members: cut}
	}
	return p.whyBlockedPrimary(old)
}

// whyCannotWrite returns the reason why the primary has been unable to write its files for at least the
// duration wait, or nil if there is no such failure. A member's write probes must have failed for that long,
// there must be evidence of a storage failure, and no member's probe may have committed in the meantime.
func (p *pass) whyCannotWrite(old *cluster.Backend, wait time.Duration) (why *cause.Cause) {
	l := p.agentReport(old)
	// Continue without an agent's report, because the server's own errors are evidence too.
	if l == nil {
		l = &cluster.Local{}
	}
	var began time.Time
	hangs := wait
	if wait > 0 {
		hangs = p.in.timers().DiskHangs()
	}
	for _, m := range p.members() {
		r := p.in.Reports[m]
		f := r.Outcome.Failing()
		if !p.failsOn(f, old) || !p.available(m) || f.Probed < wait {
			continue
		}
		mayBeBriefStall := f.Hangs && !f.Storage && max(min(l.WALStalled, f.Stuck), l.WriteHangs) < hangs
		if p.showsFailingStorage(l, f) && !mayBeBriefStall {
			why, began = storageCause(l, f), later(began, r.At.Add(-max(wait, time.Second)))
		}
	}
	if slices.ContainsFunc(p.members(), func(m string) bool { return p.in.Reports[m].ProvesCommitAfter(began) }) {
		return nil
	}
	return why
}

// failsOn reports whether f is a failure of write probes on b as the primary of the cluster's timeline. f may be nil.
func (p *pass) failsOn(f *cluster.Failure, b *cluster.Backend) bool {
	return f != nil && f.Backend == b.Name && f.Timeline == p.state.Timeline
}

// awaitsStandbyWithoutAgent reports whether commits have waited for a synchronous standby for disk_wait while
// the primary's agent is unavailable. Only that agent can change synchronous_standby_names, so the commits
// stay blocked. Whether a standby can be promoted safely is checked separately (S5).
func (p *pass) awaitsStandbyWithoutAgent(old *cluster.Backend) bool {
	waits := func(s *memberProbe) bool { return s.CommitWaits }
	agentAvailable := p.agentReport(old) != nil && p.memberError(old.Name) == ""
	ruleEnabled := p.state.Guarantee != nil && p.in.timers().DiskWait() != 0
	if !ruleEnabled || agentAvailable || !slices.ContainsFunc(p.views[old.Name].probes, waits) {
		return false
	}
	stuck := false
	for _, m := range p.members() {
		r := p.in.Reports[m]
		if r.ProvesCommitAfter(p.in.Now.Add(-p.in.timers().DiskWait())) {
			return false
		}
		f := r.Outcome.Failing()
		commitFails := f != nil && f.Backend == old.Name && f.Step == cluster.StepCommit
		if commitFails && p.available(m) && f.Stuck >= p.in.timers().DiskWait() {
			stuck = true
		}
	}
	return stuck
}

// showsFailingStorage reports whether a failed write probe and the agent's report indicate a failure of the
// primary's storage. A probe that is held up by a lock, by load or by a synchronous standby is not mistaken
// for such a failure. A wait for a lock ends with an error, and in the other two cases the server keeps
// flushing WAL.
func (p *pass) showsFailingStorage(l *cluster.Local, f *cluster.Failure) bool {
	switch {
	case !f.Step.Probed():
		return false
	case f.Storage && l.Storage != "":
		return true
	case f.Storage:
		// The server reported a storage error that the agent does not see. The error may affect only the
		// probe, for example if a library of its role is missing or the disk for temporary files is full. It
		// therefore counts only if no client can write either.
		concernsWrites := f.Step != cluster.StepLogin || f.SQLState == pgerrcode.DiskFull
		return concernsWrites && !p.clientsWrite()
	case f.Hangs && l.WriteHangs >= timing.OutageAfter:
		return !p.clientsWrite()
	case f.Hangs:
		flushesHang := l.Server == cluster.ServerPrimary && l.WALStalled >= timing.OutageAfter
		probeFlushed := f.LSN != 0 && l.End >= f.LSN
		return f.Step != cluster.StepLogin && flushesHang && !probeFlushed
	}
	// A server that keeps crashing and restarting because of a disk error rejects logins with "cannot connect
	// now".
	return l.Storage != "" && f.SQLState == pgerrcode.CannotConnectNow
}

// clientsWrite reports whether a client of any reachable voter has completed a write within disk_wait.
func (p *pass) clientsWrite() bool {
	return slices.ContainsFunc(p.members(), func(m string) bool {
		o := p.in.Reports[m].Outcome
		wroteRecently := o != nil && o.Wrote > 0 && o.Wrote < p.in.timers().DiskWait()
		return p.available(m) && wroteRecently
	})
}

func storageCause(l *cluster.Local, f *cluster.Failure) *cause.Cause {
	if f.Hangs && !f.Storage && l.WriteHangs >= timing.OutageAfter {
		return &cause.Cause{Code: cause.DiskSilent}
	}
	if f.Hangs && !f.Storage {
		return &cause.Cause{Code: cause.WALStalled}
	}
	return cmp.Or(cause.Quote(l.Storage), &cause.Cause{Code: cause.WriteError, SQLState: f.SQLState})
}

// cutFromClients detects a primary that is running but that clients cannot reach through any member. It
// returns the members that can serve clients if none of them has reached the primary for the duration wait,
// and nil otherwise. A majority must also reach a standby, so that a network failure of all hosts does not
// cause a failover.
func (p *pass) cutFromClients(old *cluster.Backend, wait time.Duration) []string {
	cut := p.membersCutFrom(old, wait)
	if !slices.ContainsFunc(p.standbysReachedBy(cut), p.reachedByMajority) {
		return nil
	}
	return cut
}

// membersCutFrom returns the members that can serve clients if none of them has reached the running primary for
// the duration wait, and nil otherwise.
func (p *pass) membersCutFrom(old *cluster.Backend, wait time.Duration) (cut []string) {
	e := p.evidence(old, p.views[old.Name].probes)
	failing := e.CutOff(wait, wait)
	if !e.Local.ServerIs(cluster.ServerPrimary) {
		return nil
	}
	addresses := p.writeAddresses()
	for _, m := range p.in.Voters {
		r, reported := p.in.Reports[m]
		switch {
		case !p.in.present(m) || r.Witness:
		case !reported:
			return nil
		case len(addresses) == 0 && m == old.Agent && len(failing) >= p.majority():
			// Skip the member on the primary's own host. If a majority cannot reach that host, the clients'
			// load balancer probably cannot either.
		case len(addresses) > 0 && !slices.ContainsFunc(addresses, func(a cluster.Address) bool { return p.whyCannotHold(m, a.Address, 0) == "" }):
		case !slices.Contains(failing, m):
			return nil
		default:
			cut = append(cut, m)
		}
	}
	return cut
}

// standbysReachedBy returns the promotable standbys that one of the given members reaches.
func (p *pass) standbysReachedBy(members []string) (standbys []*cluster.Backend) {
	reaches := func(s *memberProbe) bool { return s.Alive && slices.Contains(members, s.member) }
	for _, b := range p.activeBackends() {
		if b.Name != p.state.Primary && p.mayBecomePrimary(b) && slices.ContainsFunc(p.views[b.Name].probes, reaches) {
			standbys = append(standbys, b)
		}
	}
	return standbys
}

// reachedByMajority reports whether a majority of the voters reaches b. Of two voters, one is enough if the other
// has lost the clients' network, because that explains its failed probe.
func (p *pass) reachedByMajority(b *cluster.Backend) bool {
	v := p.views[b.Name]
	if len(p.in.Voters) != 2 || v.reached != 1 || len(v.failed) != 1 {
		return v.reached >= p.majority()
	}
	addresses := p.writeAddresses()
	return len(addresses) > 0 && !slices.ContainsFunc(addresses, func(a cluster.Address) bool {
		l := p.in.Reports[v.failed[0]].Link(a.Address)
		return l == nil || l.Online()
	})
}

// whyNotReplaced returns the reason why an unusable primary should not be replaced by the best standby, or nil
// if there is none. best is nil if no standby can be promoted.
func (p *pass) whyNotReplaced(old *cluster.Backend, best *candidate, candidates []candidate) *cause.Cause {
	// An operator has asked for the replacement, with promote --accept-loss or by detaching the primary.
	if p.acceptedStandby() != "" || old.Status == cluster.StatusDetached {
		return nil
	}
	unusable := p.whyUnusable(old) != nil && !p.views[old.Name].down && !p.diskHangs(old)
	mayRecur := unusable || p.storageErrorWhileDown(old) != ""
	if c := p.repeatedFailover(); c != nil && mayRecur {
		command := "promote NODE"
		// The primary is down, so suggest detach. The promote command starts a switchover, which needs a
		// running primary.
		if !unusable {
			command = "detach " + old.Name
		}
		return repeatRefusal(c, old, command)
	}
	if !unusable || best == nil {
		return nil
	}
	if best.unfit {
		return cause.Quote(best.name + " cannot write either, or a majority does not reach it")
	}
	lag, _ := p.excessiveLag(*best, candidates, old, false)
	return cause.Quote(lag)
}

// repeatRefusal returns the reason why old is not replaced after the change c. An operator can replace it with command.
func repeatRefusal(c *cluster.Change, old *cluster.Backend, command string) *cause.Cause {
	if c.From == c.To {
		return &cause.Cause{Code: cause.GivenUpTwice, Primary: old.Name}
	}
	return cause.Quote("it has just taken over from " + c.From + ", which failed in the same way; remove the cause, or use pgproxy " + command)
}

// repeatedFailover returns the recent failover that rules out another one for an unusable primary, or nil. A
// failover that was given up has replaced nothing, so it may be repeated. That is allowed only once, because each
// attempt stops the primary.
func (p *pass) repeatedFailover() *cluster.Change {
	givenUp := false
	for _, c := range slices.Backward(p.state.Changes) {
		switch {
		case c.OnlyOutage():
		case !p.repeatsFailure(&c):
			return nil
		case c.From != c.To || givenUp:
			return &c
		default:
			givenUp = true
		}
	}
	return nil
}

// repeatsFailure reports whether last has replaced a primary that could not write or was unreachable,
// and the current outage began within repeatWindow after that change.
func (p *pass) repeatsFailure(last *cluster.Change) bool {
	began := p.in.Now
	if o := p.state.Outage; o != nil {
		began = o.Since
	}
	unusable := cause.Of(last.Cause, last.Reason).Is(cause.CannotWrite, cause.DownAndCannotWrite, cause.Unreachable, cause.NoNewConnections, cause.NoLargePackets)
	byPromotion := last.Kind == cluster.Failover || last.Kind == cluster.Switchover
	return byPromotion && unusable && began.Sub(last.At) < repeatWindow
}

// storageErrorWhileDown returns the storage error of a primary that is down, or "" if there is none. For
// example, a full pg_wal stops the server immediately.
func (p *pass) storageErrorWhileDown(old *cluster.Backend) string {
	if l := p.agentReport(old); l != nil && p.views[old.Name].down {
		return l.Storage
	}
	return ""
}

// unfitAsPrimary reports whether a standby would be unusable as a primary, because it cannot write or a
// majority does not reach it.
func (p *pass) unfitAsPrimary(b *cluster.Backend, l *cluster.Local) bool {
	return l.Storage != "" || l.DiskHangs >= timing.OutageAfter || !p.reachedByMajority(b)
}

// aboutToBeReplaced reports whether the primary shows signs of being unusable and may soon be replaced. Its
// standbys must then stay synchronous even though they receive no WAL. If they were removed, none would be
// known to have all commits, and none could be promoted (S5).
func (p *pass) aboutToBeReplaced(primary *cluster.Backend) bool {
	if p.state.FailoverOff || p.state.OnDisk(primary.Name) {
		return false
	}
	if p.whyUnusable(primary) != nil {
		return p.whyNoFailover(primary) == nil
	}
	v := p.views[primary.Name]
	// A new leader has not yet observed the primary for long enough to find it cut off from the clients.
	if v.reached < p.majority() && p.evidence(primary, v.probes).RunningFor < p.in.timers().PathLost() {
		return true
	}
	// A leader on the primary's host may have lost a voter with the clients' network. It then cannot see that a
	// majority reaches the standby, but the next leader will. With a long lease, that voter's probes expire while
	// it still counts as present.
	unheard := v.reached+len(v.failed) < len(p.in.Voters)
	if unheard && p.standbysReachedBy(p.membersCutFrom(primary, p.in.timers().PathLost())) != nil {
		return true
	}
	if p.cutFromClients(primary, p.in.timers().PathLost()) != nil || v.finding.Verdict == evidence.Blocked || p.mayBeLosingPackets(primary) {
		return true
	}
	return p.watchesWrites() && p.whyCannotWrite(primary, 0) != nil
}

// mayBeLosingPackets reports whether a voter has just begun to lose large packets on its way to b. That also stalls the
// standbys of a primary.
func (p *pass) mayBeLosingPackets(b *cluster.Backend) bool {
	return p.managed() && len(p.availableVoters(func(r cluster.Report) bool {
		blockage := r.BlockageToServer(b)
		return blockage.Of == cluster.LargePackets && blockage.Within(p.in.timers().BlockageJudged())
	})) > 0
}

// storageFails reports whether the old primary of a switchover cannot write its files, and so cannot be
// expected to shut down cleanly.
func (p *pass) storageFails(o *cluster.Operation) bool {
	if o.Forced {
		return true
	}
	old := p.state.Backend(o.Old)
	return !p.state.OnDisk(old.Name) && p.whyCannotWrite(old, 0) != nil
}
