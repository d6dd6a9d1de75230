package watchdog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/suspend"
	"github.com/pgproxy/pgproxy/watchdog/lease"
)

// leaseRequest requests a lease from the leader and carries the member's report.
type leaseRequest struct {
	ID      string         `json:"id"`      // Raft server ID of the sender
	Address string         `json:"address"` // sender's listen address; empty if standalone
	Boot    string         `json:"boot"`    // random ID of the sender's process
	Seq     uint64         `json:"seq"`     // increases with each request of that process
	Nudge   bool           `json:"nudge,omitempty"`
	Report  cluster.Report `json:"report"`
	// Lapsed is true if the sender holds no lease on the primary.
	Lapsed bool `json:"lapsed,omitempty"`
	// Stranded lists the members that can reach the sender but have lost contact with the leader.
	Stranded []string `json:"stranded,omitempty"`
}

// leaseResponse is the leader's response to a leaseRequest.
type leaseResponse struct {
	Grant    lease.Grant `json:"grant"`
	Hardware []string    `json:"hardware,omitempty"` // MAC addresses of all members' virtual IP interfaces
	// WritesFail is true if some member reports that its test writes on the primary fail. Every member should
	// then run test writes of its own.
	WritesFail bool `json:"writes_fail,omitempty"`

	// Lease is the leader's watchdog.lease.
	Lease time.Duration `json:"lease,omitempty"`

	// InDoubt is true if Grant does not name the primary because of primaryInDoubt.
	InDoubt bool `json:"in_doubt,omitempty"`

	// Voter is true if the member has a vote in the leader's Raft configuration.
	Voter bool `json:"voter,omitempty"`

	// Primary is the newest successful probe of the primary that any member has reported. It is nil if there
	// is none.
	Primary *primaryProbe `json:"primary,omitempty"`
}

// requestLeases requests a lease from the leader every Timers.ReportInterval, until ctx ends. It sends a
// request at once after Nudge, and retries quickly after a failure, unless there is no leader.
func (w *Watchdog) requestLeases(ctx context.Context) {
	t := time.NewTimer(0)
	defer t.Stop()
	nudge := true
	for {
		asked := w.suspendClock.Now()
		err := w.requestLease(ctx, nudge, asked)
		interval := w.timers.UnderLeader(time.Duration(w.leaderLease.Load())).ReportInterval()
		next := interval
		if err == nil {
			nudge = false
		} else if !errors.Is(err, ErrNoLeader) {
			// Retry soon after a failure, unless there is no leader. In that case followLeader wakes this
			// loop once one is elected.
			next = interval / 8
		}
		t.Reset(max(next-time.Since(asked.Time), interval/16))
		select {
		case <-ctx.Done():
			return
		case <-w.nudged:
			nudge = true
		case <-t.C:
		}
	}
}

// requestLease sends one lease request. It times out after half a lease, which leaves time for a second
// attempt before the current lease expires. It is canceled if the leader changes.
func (w *Watchdog) requestLease(ctx context.Context, nudge bool, asked suspend.Instant) error {
	to := w.leaderAddress()
	if to == "" {
		return ErrNoLeader
	}
	ctx, cancel := context.WithTimeout(ctx, w.timers.Call())
	defer cancel()
	defer w.onNewLeader(ctx, to, cancel)()
	n := w.node.Load()
	q := leaseRequest{ID: n.id, Boot: w.bootID, Seq: w.seq.Add(1), Nudge: nudge, Report: w.report(), Stranded: w.strandedMembers()}
	q.Lapsed = w.Left(w.State().Primary) <= 0
	if m := w.config().member(w.deps.Name); m != nil {
		q.Address = m.Address
	}
	answer, err := callLeader(ctx, w, "lease", q, func(ctx context.Context, l *leadership) (leaseResponse, error) {
		return l.lease(ctx, w.deps.Name, q)
	})
	w.logRemoval(err)
	if err = cmp.Or(err, w.checkServing()); err != nil {
		return err
	}
	w.paired.Store(answer.Voter && n.voter())
	w.hardwareAddrs.Store(&answer.Hardware)
	w.leaderLease.Store(int64(answer.Lease))
	w.writesFail.Store(answer.WritesFail)
	w.notePrimaryProbe(answer.Primary, asked.Time)
	w.acceptGrant(answer.Grant, asked)
	if answer.InDoubt {
		return errors.New("the primary may have lost WAL")
	}
	return nil
}

// logRemoval logs one warning when the leader starts to reject this member with ErrNotMember.
func (w *Watchdog) logRemoval(err error) {
	if err == nil {
		w.removed.Store(false)
		return
	}
	if errors.Is(err, ErrNotMember) && !w.removed.Swap(true) && !w.node.Load().empty() {
		w.log.Warn("watchdog: this member was removed from the cluster; to rejoin, delete its data_dir and add it again")
	}
}

// report builds this member's report for the leader.
func (w *Watchdog) report() cluster.Report {
	var r cluster.Report
	// Read the epoch (the version of the cluster state) before building the report, so that the report never
	// claims a newer state than the one it is based on.
	epoch := w.State().Epoch
	if w.deps.Report != nil {
		r = w.deps.Report()
	}
	r.Member, r.Witness, r.Format, r.Epoch = w.deps.Name, w.deps.Witness, cluster.Format, epoch
	if r.Leaderless = r.Up; w.readyAt.Load() != nil {
		r.Leaderless = max(r.Up-time.Since(*w.readyAt.Load()), 0)
	}
	w.suspectHosts(&r)
	r.MemberLinks, r.Silences = w.Links(), w.reportedSilences()
	keys := map[string]string{"watchdog.lease": w.timers.Lease().String()}
	if w.config().partnerOf(w.deps.Name) != nil {
		keys["watchdog.two_hosts"] = string(w.cfg.twoHosts())
	}
	maps.Copy(keys, r.Keys)
	r.Keys = keys
	r.TwoHostsFault = w.twoHostsFault()
	r.Fault = cmp.Or(w.DiskFault(), r.Fault)
	return r
}

// acceptGrant extends this member's lease with a grant from the leader. If the grant is based on a cluster
// state that this member has not applied yet, it is kept until that state is applied. A grant is ignored if
// the machine was suspended after the request was sent.
func (w *Watchdog) acceptGrant(g lease.Grant, asked suspend.Instant) {
	if w.suspendClock.SuspendedSince(asked, time.Now()) {
		return
	}
	w.mu.Lock()
	s := w.state.Load()
	before := *w.holder.Load()
	after := before
	if w.suspendClock.SuspendedSince(*w.grantRequestedAt.Load(), time.Now()) {
		after = after.Expire()
	}
	after = after.Accept(g, asked.Time, s)
	w.noteRenewal(before, after)
	w.holder.Store(&after)
	w.grantRequestedAt.Store(&asked)
	known := s.Epoch >= g.Epoch
	if known {
		w.mu.pending = nil
	} else {
		w.mu.pending = &pendingGrant{g, asked.Time}
		// The grant cannot be used yet, but it may confirm that the primary is unchanged. A member that
		// cannot store the Raft log never catches up, and this confirmation keeps it from fencing a valid
		// primary (S7).
		if g.Primary != "" && g.Primary == s.Primary && g.Timeline == s.Timeline {
			w.confirmedByPeer.Store(&asked.Time)
		}
	}
	w.mu.Unlock()
	if known {
		w.readyOnce.Do(func() {
			w.readyAt.Store(new(time.Now()))
			close(w.ready)
		})
	}
	if after != before {
		w.leaseChanged.Notify()
	}
}

// Left returns how much longer this member may use the backend as the primary. A result of zero or less means
// that it must not. The caller must check this before each send to the primary and after each receive (rule
// S1 in docs/dev/safety.md).
func (w *Watchdog) Left(backend string) time.Duration {
	// Load the request time before the lease. In the other order, a grant that arrives in between could pair
	// an old lease with a newer request time and hide a suspend of the machine.
	asked := w.grantRequestedAt.Load()
	h := w.holder.Load()
	primary, timeline := h.Primary()
	// Read the clock last, and only once, because Left runs for every statement.
	now := time.Now()
	if primary != backend || w.suspendClock.SuspendedSince(*asked, now) {
		return 0
	}
	return h.Until(backend, timeline).Sub(now)
}

// LeaseEnd returns when this member's lease ends. The member may hold virtual IPs until then. Unlike Left,
// LeaseEnd also applies while the cluster has no primary.
func (w *Watchdog) LeaseEnd() time.Time {
	// Load the request time before the lease, so that a concurrent grant cannot hide a suspend of the
	// machine.
	asked := w.grantRequestedAt.Load()
	end := w.holder.Load().End()
	if w.suspendClock.SuspendedSince(*asked, time.Now()) && end.After(asked.Time) {
		return asked.Time // a suspend of the machine invalidates the lease
	}
	return end
}

// LeaseChanged returns a channel that is closed when the lease is extended or revoked. The channel is not
// closed when the lease merely expires.
func (w *Watchdog) LeaseChanged() <-chan struct{} { return w.leaseChanged.Next() }

// Nudge makes this member send its report to the leader immediately. It does not block.
func (w *Watchdog) Nudge() { wake(w.nudged) }

// Hardware returns the MAC addresses of the interfaces that the members use for virtual IPs, as last received
// from the leader.
func (w *Watchdog) Hardware() []string {
	if p := w.hardwareAddrs.Load(); p != nil {
		return *p
	}
	return nil
}

// lease handles a member's lease request. It first waits until a majority has confirmed this leader after the
// request arrived, so that a deposed leader grants nothing (S1). It then grants a lease based on the current
// cluster state.
func (l *leadership) lease(ctx context.Context, member string, q leaseRequest) (leaseResponse, error) {
	if err := l.acceptLeaseRequest(member, q); err != nil {
		return leaseResponse{}, err
	}
	if len(q.Stranded) > 0 && member != l.w.deps.Name { // the leader cannot hand over to itself
		select {
		case l.handoverCandidate <- member:
		default:
		}
	}
	r, err := l.confirmQuorum(ctx)
	if err != nil {
		return leaseResponse{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if h := l.mu.members[member]; h == nil || h.bootID != q.Boot || h.seq != q.Seq {
		return leaseResponse{}, fmt.Errorf("a newer request from %s has already arrived", member)
	}
	if recorded := l.w.State().Marks.Lease; recorded != 0 && recorded < l.w.timers.Lease() {
		return leaseResponse{}, errLeaseNotRecorded
	}
	g, err := l.mu.grantor.Grant(member, l.w.State(), r.sent, time.Now())
	if err != nil {
		return leaseResponse{}, err
	}
	doubt := l.primaryInDoubt(q)
	if doubt {
		g.Primary, g.Timeline, g.Holding = "", 0, 0
	}
	return leaseResponse{Grant: g, InDoubt: doubt, Lease: l.w.timers.Lease(), Hardware: l.mu.hardware, Primary: l.latestPrimaryProbe(l.w.State()), WritesFail: l.writesFail(), Voter: l.n.votes(q.ID)}, nil
}

// primaryInDoubt reports whether the sender of q must not use the primary, because the primary has lost WAL or that
// is still being checked. The check alone ends no lease on a working primary. The caller holds l.mu.
func (l *leadership) primaryInDoubt(q leaseRequest) bool {
	s := l.w.State()
	b := s.Backend(s.Primary)
	if b == nil || b.Agent == "" || !q.Report.Managed {
		return false
	}
	unused := q.Lapsed || b.Status == cluster.StatusDown
	probe := probeOfPrimary(s, l.connectedReports())
	if s.AheadAtStart(probe) != "" || unused && !probe.Ready && s.Marks.Replicated > 0 && time.Since(l.since) < l.w.timers.FirstPrimaryProbe() {
		return true
	}
	h := l.mu.members[b.Agent]
	if h == nil {
		return unused && time.Since(l.since) < l.w.timers.FirstPrimaryReport()
	}
	local := h.report.Local
	return local != nil && (local.Comparison.Ahead != "" || unused && local.Comparison.Pending && time.Since(h.report.At) < l.w.timers.Disconnected())
}

// writesFail reports whether a connected member has reported that its test writes on the primary fail. The
// caller holds l.mu.
func (l *leadership) writesFail() bool {
	for _, h := range l.mu.members {
		if f := h.report.Outcome.Failing(); f != nil && f.Step.Probed() && time.Since(h.lastRequestAt) < l.w.timers.Disconnected() {
			return true
		}
	}
	return false
}

// WritesFail reports whether some member's test writes on the primary are failing, according to the leader's
// last lease response.
func (w *Watchdog) WritesFail() bool { return w.writesFail.Load() }

// acceptLeaseRequest stores the report in a lease request. It returns an error if the sender is not a member,
// or if a newer request from that member has already arrived.
func (l *leadership) acceptLeaseRequest(member string, q leaseRequest) error {
	if l.n.server(q.ID) == nil || nameOf(q.ID) != member && !l.w.cfg.standalone() {
		return fmt.Errorf("%s: %w", q.ID, ErrNotMember)
	}
	q.Report.Member = member
	l.mu.Lock()
	h := l.mu.members[member]
	if h == nil {
		h = &memberContact{bootID: q.Boot}
		l.mu.members[member] = h
	}
	// A delayed request of an ended process can arrive after the first request of its successor. Nothing in the requests
	// shows which process is newer, but only the running one keeps sending them.
	if h.bootID != q.Boot && (q.Boot != h.previousBootID || time.Since(h.lastRequestAt) > l.w.timers.ProcessEnded()) {
		h.previousBootID, h.bootID, h.seq, h.reportSeq = h.bootID, q.Boot, 0, 0
	}
	if h.bootID != q.Boot || q.Seq <= h.seq {
		l.mu.Unlock()
		return fmt.Errorf("a newer request from %s has already arrived", member)
	}
	news := q.Nudge || reportChanged(h.report.Report, q.Report)
	moved := h.id != q.ID || h.address != q.Address
	now := time.Now()
	if now.Sub(h.lastRequestAt) > l.w.timers.RequestGap() {
		h.steadySince = now
	}
	h.seq, h.id, h.address, h.lastRequestAt = q.Seq, q.ID, q.Address, now
	if q.Seq > h.reportSeq {
		h.reportSeq = q.Seq
		h.report = cluster.Reported{Report: q.Report, At: now}
	}
	l.mu.grantor.Acknowledge(member, q.Report.BarrierAcknowledged)
	l.addHardware(q.Report.Links)
	l.mu.Unlock()
	if news {
		l.w.reportsChanged.Notify()
	}
	if moved || !l.n.votes(q.ID) {
		wake(l.membershipWake)
	}
	return nil
}

// addHardware records the MAC addresses of a member's virtual IP interfaces. The caller holds l.mu. The slice
// is copied before a change, because lease responses share it.
func (l *leadership) addHardware(links []cluster.Link) {
	for _, link := range links {
		if at, known := slices.BinarySearch(l.mu.hardware, link.Hardware); !known && link.Hardware != "" {
			l.mu.hardware = slices.Insert(slices.Clone(l.mu.hardware), at, link.Hardware)
		}
	}
}

// BarrierPassed reports whether all leases on the primary that op replaces have expired or been given up, so
// that no member can still write to it (S2). If not, wait is the longest time to wait before calling again.
// done is always false if this member is not the leader.
//
// op must come from this member's State, and must have reached cluster.PhaseBarrier or a later phase.
func (w *Watchdog) BarrierPassed(op *cluster.Operation) (done bool, wait time.Duration) {
	l := w.leader.Load()
	if l == nil {
		return false, lease.Stretched(w.timers.Lease())
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.grantor.BarrierPassed(op, time.Now())
}

// Missing returns the members that may still hold a lease on the primary that op replaces. It is meant for
// log messages, and returns nil if this member is not the leader.
func (w *Watchdog) Missing(op *cluster.Operation) []string {
	l := w.leader.Load()
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.grantor.Missing(op, time.Now())
}
