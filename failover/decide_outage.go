package failover

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

const (
	// causeUpdateInterval is the minimum time between updates of an outage's cause, because each update
	// creates an event.
	causeUpdateInterval = 5 * time.Second
	// lookbackWindow is how long after its election a leader checks whether clients could not write before
	// the election. Without a leader, such an outage could not be recorded at the time.
	lookbackWindow = 10 * time.Second
)

// writeGap describes why and since when clients cannot write through one virtual IP or one member.
type writeGap struct {
	worked   time.Time    // last time at which writes were known to work
	began    time.Time    // when the failure was first seen
	cause    *cause.Cause // nil if unknown
	sqlState string
	silent   bool // a silence could explain the failure
}

// recordOutageStart records in the State that clients have been unable to write for timing.OutageAfter. It
// relies on the members' write probes and on the availability of the virtual IPs, even if the cause is
// unknown. It runs early in Decide, because a step that ends the outage also removes the evidence of its
// cause. It waits longer if the cause may be a tolerated silence.
func recordOutageStart(p *pass) {
	if p.state.LastPrimary() == "" || p.state.Outage != nil {
		return
	}
	if g, found := p.gapWithoutLeader(); found {
		p.proposeOutage(g)
	} else if g, failing, _ := p.writeStatus(); failing && p.isOutage(g) {
		p.proposeOutage(g)
	}
}

// isOutage reports whether writes have failed for long enough to record an outage.
func (p *pass) isOutage(g writeGap) bool {
	lasted := p.in.Now.Sub(g.began)
	tolerated := g.silent && lasted < p.patience()
	return lasted >= timing.OutageAfter && !tolerated
}

// updateOutage keeps the cause of an outage up to date, and ends the outage when writeStatus shows that
// writes work again.
func updateOutage(p *pass) {
	open := p.state.Outage
	if open == nil {
		return
	}
	switch g, failing, proven := p.writeStatus(); {
	case failing && p.in.Now.Sub(open.Stated).Abs() >= causeUpdateInterval:
		p.proposeOutage(g)
	case proven && !p.sharedDiskStillFull(), p.withoutBackends():
		p.propose(cluster.Command{Kind: cluster.KindOutage, Off: true, Cause: p.whyLossUnknown(open)})
	}
}

func (p *pass) proposeOutage(g writeGap) {
	silent := max(p.in.Now.Sub(g.worked), p.recentBlockage())
	p.propose(cluster.Command{Kind: cluster.KindOutage, Silent: silent.Round(time.Millisecond), Cause: g.cause, SQLState: g.sqlState})
}

// writeStatus checks every path through which clients write. The paths are the virtual IPs for writes, or the
// members if there is no such virtual IP. failing is true if no path works, and g then describes the path
// that failed last. proven is true if a commit has just succeeded on a working path, or if a path shows no
// failure but cannot be tested because the primary is paused.
func (p *pass) writeStatus() (g writeGap, failing, proven bool) {
	var gaps []writeGap
	paths := p.writeAddresses()
	if len(paths) == 0 {
		for _, m := range p.members() {
			if p.available(m) && !p.in.Reports[m].Witness {
				paths = append(paths, cluster.Address{Holder: m})
			}
		}
	}
	for _, a := range paths {
		if g, found := p.gapAt(a); found {
			// A silence that moves the virtual IP was not tolerated, and the move removes the evidence of it.
			if g.silent && a.Address != "" {
				next, _ := p.nextHolder(a)
				g.silent = next == a.Holder
			}
			gaps = append(gaps, g)
		} else if r, ok := p.in.Reports[a.Holder]; ok {
			// A recent commit proves nothing if the member's next write probe has been running for a whole
			// tick, because that probe may be hanging.
			committed := r.CommittedAfter(p.in.Now.Add(-timing.RecentCommit)) && r.Outcome.Probing < tick
			// Members run no write probes while the primary is paused, so no commit is required then.
			// A commit on a primary that is being replaced says nothing about the next one.
			proven = proven || committed && !p.state.Operation.BarrierBegun() || p.state.Paused != nil
		}
	}
	if len(gaps) == 0 || len(gaps) < len(paths) {
		return writeGap{}, false, proven
	}
	return slices.MaxFunc(gaps, func(a, b writeGap) int { return a.began.Compare(b.began) }), true, false
}

// writeAddresses returns the virtual IPs through which clients write.
func (p *pass) writeAddresses() []cluster.Address {
	return slices.DeleteFunc(slices.Clone(p.state.Addresses), func(a cluster.Address) bool {
		return p.isReadAddress(a.Address) || p.isReplicationAddress(a.Address)
	})
}

// gapAt describes why writes fail through a virtual IP, or through the member a.Holder if a.Address is empty.
// It returns false if they do not fail.
func (p *pass) gapAt(a cluster.Address) (g writeGap, found bool) {
	if a.Address != "" {
		since, why := cluster.Reports(p.in.Reports).Unavailable(a, p.in.Now)
		if a.Holder != "" && !p.in.present(a.Holder) {
			since, why = p.lastReport(a.Holder), &cause.Cause{Code: cause.HolderUnreachable, Member: a.Holder}
		}
		// A virtual IP without a holder is no failure if a member is fit to hold it, because a later step of
		// Decide assigns it.
		aboutToBeAssigned := a.Holder == "" && p.fittest(a.Address) != ""
		if why != nil && !aboutToBeAssigned {
			since = later(since, p.in.Since)
			return writeGap{
				worked: since, began: since, cause: &cause.Cause{Code: cause.AddressUnavailable, Address: a.Address, Inner: why},
				silent: p.silent(a.Holder) || why.Is(cause.AddressUnreached),
			}, true
		}
	}
	r := p.in.Reports[a.Holder]
	f := r.Outcome.Failing()
	if f == nil {
		return writeGap{}, false
	}
	g = writeGap{worked: r.At.Add(-f.Worked), began: r.At.Add(-f.Began), cause: p.causeOf(a.Holder, f), sqlState: f.SQLState, silent: f.Silent() && p.state.UpPrimary() != nil}
	// The member's writes may have been failing before it got the virtual IP, when the clients of that
	// address were not using it. Count at most timing.OutageAfter of that earlier time.
	if got := a.Since.Add(-timing.OutageAfter); got.After(g.began) && !a.Since.After(p.in.Now) {
		g.worked, g.began = got, got
	}
	return g, true
}

// gapWithoutLeader looks for an outage that lasted until this leader was elected. Without a leader, no member
// has the lease that it needs to use the primary, and the outage cannot be recorded. found is false if
// State.Changes already has the outage.
//
// The function needs reports from a majority, because any majority includes a member of the previous leader's
// majority. Witnesses do not count, because they do not observe writes.
func (p *pass) gapWithoutLeader() (g writeGap, found bool) {
	recorded := slices.ContainsFunc(p.state.Changes, func(c cluster.Change) bool {
		return c.Outage && !c.At.Before(p.in.Since) && !c.At.After(p.in.Now) // The clock of an earlier leader may have been ahead.
	})
	if recorded || p.in.Now.Sub(p.in.Since) >= lookbackWindow {
		return writeGap{}, false
	}
	heard := 0
	for _, r := range p.in.Reports {
		switch o := r.Outcome; {
		case r.Witness:
		case p.awakeFor(r.Member) <= p.in.Now.Sub(p.in.Since): // the member has kept its clients
			return writeGap{}, false
		case o == nil || o.Failure == nil:
			return writeGap{}, false
		case o.Failure.Ended > 0 && r.At.Add(-o.Failure.Ended).Before(p.in.Since): // writes resumed before the election
			return writeGap{}, false
		default:
			heard++
			g.worked = later(g.worked, r.At.Add(-o.Failure.Worked))
		}
	}
	g.cause = &cause.Cause{Code: cause.NoMajority}
	if len(p.in.Voters) == 1 && len(p.state.Takeovers) == 0 {
		g.cause = &cause.Cause{Code: cause.NotRunning}
	}
	return g, heard >= p.majority() && p.in.Since.Sub(g.worked) >= timing.OutageAfter
}

// causeOf returns the cause of a member's write failure, or nil if no evidence explains it.
func (p *pass) causeOf(member string, f *cluster.Failure) *cause.Cause {
	primary := p.state.Backend(p.state.Primary)
	l := p.agentReport(primary)
	switch o := p.state.Operation; {
	case f.Step == cluster.StepPaused:
		return &cause.Cause{Code: cause.Paused}
	case p.in.Reports[member].Fault != "":
		return &cause.Cause{Code: cause.MemberFault, Member: member, Quote: p.in.Reports[member].Fault}
	case o != nil && o.Phase != cluster.PhaseCheckpoint && o.Kind == cluster.MajorUpgrade:
		return &cause.Cause{Code: cause.OperationUnderWay, Operation: "major upgrade"}
	case o != nil && o.Phase != cluster.PhaseCheckpoint:
		return &cause.Cause{Code: cause.OperationUnderWay, Operation: o.Kind.String()}
	case primary == nil:
		return &cause.Cause{Code: cause.NoPrimary}
	case l != nil && l.Fenced:
		return &cause.Cause{Code: cause.PrimaryFenced, Primary: primary.Name}
	case primary.Status == cluster.StatusDown:
		return &cause.Cause{Code: cause.PrimaryDown, Primary: primary.Name}
	case f.Step == cluster.StepNoLease:
		return &cause.Cause{Code: cause.NoLease, Member: member}
	case f.Certificate:
		return &cause.Cause{Code: cause.CertificateRejected, Primary: primary.Name, Member: member}
	case f.LoginRefused():
		return &cause.Cause{Code: cause.MonitorRefused, Primary: primary.Name, Member: member}
	case slices.Contains(p.views[primary.Name].failed, member):
		return &cause.Cause{Code: cause.PrimarySilent, Primary: primary.Name, Member: member}
	case l == nil: // the remaining causes need the report of the agent
	case p.showsFailingStorage(l, f):
		return &cause.Cause{Code: cause.PrimaryCannotWrite, Primary: primary.Name, Inner: storageCause(l, f)}
	case l.ReadOnly && !f.Hangs:
		return &cause.Cause{Code: cause.ReadOnly}
	case hangsAfterFlush(l, f) && p.commitsWait():
		return &cause.Cause{Code: cause.CommitsWait}
	}
	return p.precedingOperation(member, f)
}

// hangsAfterFlush reports whether the commit of a write probe hangs although the primary has flushed its WAL.
func hangsAfterFlush(l *cluster.Local, f *cluster.Failure) bool {
	flushed := l.Server == cluster.ServerPrimary && l.End >= f.LSN
	return f.Step == cluster.StepCommit && f.Hangs && flushed
}

// precedingOperation returns a cause that names the last failover or switchover if the member's failure began
// before that ended. Writes resume a moment after the operation, so a leader can see the outage only then. It
// returns nil if the primary has refused a write probe with a SQLSTATE, which says more.
func (p *pass) precedingOperation(member string, f *cluster.Failure) *cause.Cause {
	last, began := p.state.LastChange(), p.in.Reports[member].At.Add(-f.Began)
	overlapsOperation := last != nil && last.Kind != cluster.OperationUnknown && !last.At.Before(began)
	refused := f.Step.Probed() && f.SQLState != ""
	if !overlapsOperation || refused {
		return nil
	}
	return &cause.Cause{Code: cause.AfterOperation, Operation: last.Kind.String()}
}

// commitsWait reports whether commits on the primary wait for a standby, that is, a member has seen
// synchronous_standby_names set there.
func (p *pass) commitsWait() bool {
	return slices.ContainsFunc(p.views[p.state.Primary].probes, func(s *memberProbe) bool { return s.SyncNames != "" })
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
		cut := p.availableVoters(func(r cluster.Report) bool {
			return r.BlockageToMember(host).Within(2 * p.in.timers().BlockageJudged())
		})
		if len(cut) >= p.majority() {
			longest = max(longest, p.in.Reports[cut[0]].BlockageToMember(host).For)
		}
	}
	return longest
}
