package watchdog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog/lease"
)

// leaseRequest asks for a lease and tells what the member sees.
type leaseRequest struct {
	ID      string         `json:"id"`      // of the server
	Address string         `json:"address"` // where it listens; "" alone
	Boot    string         `json:"boot"`    // of the process
	Seq     uint64         `json:"seq"`     // rises with each request of the process
	Nudge   bool           `json:"nudge,omitempty"`
	Report  cluster.Report `json:"report"`
	// Stranded are members that reach this one and know no leader.
	Stranded []string `json:"stranded,omitempty"`
}

// leaseAnswer grants one.
type leaseResponse struct {
	Grant    lease.Grant `json:"grant"`
	Hardware []string    `json:"hardware,omitempty"` // addresses of all members' links
	// WritesFail says that a member reports failing writes, so that every member should try for itself.
	WritesFail bool `json:"writes_fail,omitempty"`

	Primary *primaryProbe `json:"primary,omitempty"` // nil if no member reaches the primary, or the leader's program is older
}

// requestLeases asks the leader for a lease four times in L, at once when something
// is new, and soon again after a failure.
func (w *Watchdog) requestLeases(ctx context.Context) {
	interval := w.cfg.Lease / 4
	t := time.NewTimer(0)
	defer t.Stop()
	nudge := true
	for {
		asked := w.suspendClock.now()
		err := w.requestLease(ctx, nudge, asked)
		next := interval
		if err == nil {
			nudge = false
		} else if !errors.Is(err, ErrNoLeader) { // a new leader is a nudge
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

// requestLease makes one request. It has a timeout that leaves time for a second one
// within L, and is given up when another member leads.
func (w *Watchdog) requestLease(ctx context.Context, nudge bool, asked instant) error {
	to := w.leaderAddress()
	if to == "" {
		return ErrNoLeader
	}
	ctx, cancel := context.WithTimeout(ctx, w.cfg.Lease/2)
	var watch sync.WaitGroup
	defer watch.Wait()
	defer cancel()
	watch.Go(func() { w.cancelOnNewLeader(ctx, cancel, to) })
	n := w.node.Load()
	q := leaseRequest{ID: n.id, Boot: w.bootID, Seq: w.seq.Add(1), Nudge: nudge, Report: w.report(), Stranded: w.strandedMembers()}
	if m := w.cfg.member(w.deps.Name); m != nil {
		q.Address = m.Address
	}
	answer, err := callLeader(ctx, w, "lease", q, func(ctx context.Context, l *leadership) (leaseResponse, error) {
		return l.lease(ctx, w.deps.Name, q)
	})
	w.logRemoval(err)
	if err != nil {
		return err
	}
	w.hardwareAddrs.Store(&answer.Hardware)
	w.writesFail.Store(answer.WritesFail)
	w.notePrimaryProbe(answer.Primary, asked.Time)
	w.acceptGrant(answer.Grant, asked)
	return nil
}

// cancelOnNewLeader cancels when another server than that leads. It ends with ctx.
func (w *Watchdog) cancelOnNewLeader(ctx context.Context, cancel context.CancelFunc, leader raft.ServerAddress) {
	for {
		changed := w.leaderChanged.Next()
		if w.leaderAddress() != leader {
			cancel()
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// logRemoval says once that the leader knows this member no more.
func (w *Watchdog) logRemoval(err error) {
	if err == nil {
		w.removed.Store(false)
		return
	}
	if errors.Is(err, ErrNotMember) && !w.removed.Swap(true) && !w.node.Load().empty() {
		w.log.Warn("watchdog: the leader does not know this member: it was removed; remove its data_dir and add it again")
	}
}

// report makes this member's report.
func (w *Watchdog) report() cluster.Report {
	var r cluster.Report
	epoch := w.State().Epoch // before: what the report says is not older than that
	if w.deps.Report != nil {
		r = w.deps.Report()
	}
	r.Member, r.Witness, r.Format, r.Epoch = w.deps.Name, w.deps.Witness, cluster.Format, epoch
	r.Fault = cmp.Or(w.DiskFault(), r.Fault)
	return r
}

// acceptGrant takes a grant. One whose epoch is not applied yet gives the right to hold
// addresses now, and the primary when the epoch comes.
func (w *Watchdog) acceptGrant(g lease.Grant, asked instant) {
	if w.suspendClock.suspendedSince(asked, time.Now()) {
		return
	}
	w.mu.Lock()
	s := w.state.Load()
	before := *w.holder.Load()
	after := before
	if w.suspendClock.suspendedSince(*w.grantRequestedAt.Load(), time.Now()) {
		after = after.Expire()
	}
	after = after.Accept(g, asked.Time, s)
	w.holder.Store(&after)
	w.grantRequestedAt.Store(&asked)
	known := s.Epoch >= g.Epoch
	if known {
		w.mu.pending = nil
	} else {
		w.mu.pending = &pendingGrant{g, asked.Time}
		// A member that cannot store the Raft log gets no lease, but need not fence a primary that the leader still names (S7).
		if g.Primary != "" && g.Primary == s.Primary && g.Timeline == s.Timeline {
			w.confirmedByPeer.Store(&asked.Time)
		}
	}
	w.mu.Unlock()
	if known {
		w.readyOnce.Do(func() { close(w.ready) })
	}
	if after != before {
		w.leaseChanged.Notify()
	}
}

// Left returns how long this member may still use that backend as the primary; none, if it is
// not positive. It is to be asked each time bytes are handed over, and after each receive (S1).
func (w *Watchdog) Left(backend string) time.Duration {
	asked := w.grantRequestedAt.Load() // before holder: a grant that comes in between is the newer one
	h := w.holder.Load()
	primary, timeline := h.Primary()
	now := time.Now() // once, and after all else: it is asked for each statement
	if primary != backend || w.suspendClock.suspendedSince(*asked, now) {
		return 0
	}
	return h.Until(backend, timeline).Sub(now)
}

// LeaseEnd returns when this member's lease itself ends, with or without a primary. Until then it may
// hold virtual addresses.
func (w *Watchdog) LeaseEnd() time.Time {
	asked := w.grantRequestedAt.Load() // as in Left
	end := w.holder.Load().End()
	if w.suspendClock.suspendedSince(*asked, time.Now()) && end.After(asked.Time) {
		return asked.Time // it has ended while the machine slept
	}
	return end
}

// LeaseChanged returns a channel that is closed when Left or LeaseEnd have changed. That
// they have passed is for the clock to say.
func (w *Watchdog) LeaseChanged() <-chan struct{} { return w.leaseChanged.Next() }

// Nudge sends a report to the leader now.
func (w *Watchdog) Nudge() { wake(w.nudged) }

// Hardware returns the hardware addresses of all members' links, as the leader knows
// them.
func (w *Watchdog) Hardware() []string {
	if p := w.hardwareAddrs.Load(); p != nil {
		return *p
	}
	return nil
}

// lease answers a member's request (S1): after a round that began after the request
// came in, and with the State that is applied after it.
func (l *leadership) lease(ctx context.Context, member string, q leaseRequest) (leaseResponse, error) {
	if err := l.acceptLeaseRequest(member, q); err != nil {
		return leaseResponse{}, err
	}
	if len(q.Stranded) > 0 && member != l.w.deps.Name { // it hears no more than itself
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
		return leaseResponse{}, fmt.Errorf("a later request of %s has come", member)
	}
	g, err := l.mu.grantor.Grant(member, l.w.State(), r.sent, time.Now())
	if err != nil {
		return leaseResponse{}, err
	}
	return leaseResponse{Grant: g, Hardware: l.mu.hardware, Primary: l.latestPrimaryProbe(l.w.State()), WritesFail: l.writesFail()}, nil
}

// writesFail reports whether the write probes of a connected member fail. The caller holds l.mu.
func (l *leadership) writesFail() bool {
	for _, h := range l.mu.members {
		if f := h.report.Outcome.Failing(); f != nil && f.Step.Probed() && time.Since(h.lastRequestAt) < l.w.cfg.Lease {
			return true
		}
	}
	return false
}

// WritesFail reports whether the leader last said that the write probes of some member fail.
func (w *Watchdog) WritesFail() bool { return w.writesFail.Load() }

// admit takes the report of a request, unless it is no member's or a later one came
// before it.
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
	if h.bootID != q.Boot && q.Boot != h.previousBootID {
		h.previousBootID, h.bootID, h.seq, h.reportSeq = h.bootID, q.Boot, 0, 0
	}
	if h.bootID != q.Boot || q.Seq <= h.seq {
		l.mu.Unlock()
		return fmt.Errorf("a later request of %s has come", member)
	}
	news := q.Nudge || reportChanged(h.report.Report, q.Report)
	moved := h.id != q.ID || h.address != q.Address
	now := time.Now()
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
	if moved {
		wake(l.membershipWake)
	}
	return nil
}

// addHardware remembers the addresses of links; l.mu is held. The slice is shared
// with answers and never changed in place.
func (l *leadership) addHardware(links []cluster.Link) {
	for _, link := range links {
		if at, known := slices.BinarySearch(l.mu.hardware, link.Hardware); !known && link.Hardware != "" {
			l.mu.hardware = slices.Insert(slices.Clone(l.mu.hardware), at, link.Hardware)
		}
	}
}

// BarrierPassed reports whether no member can hold a lease on the primary that op replaces
// (S2), and if not, when to ask again at the latest. op must be of this member's State
// and its barrier must have begun. While this member does not lead it is never done.
func (w *Watchdog) BarrierPassed(op *cluster.Operation) (done bool, wait time.Duration) {
	l := w.leader.Load()
	if l == nil {
		return false, lease.Stretched(w.cfg.Lease)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.grantor.BarrierPassed(op, time.Now())
}

// Missing returns the members that BarrierPassed still waits for, for logs.
func (w *Watchdog) Missing(op *cluster.Operation) []string {
	l := w.leader.Load()
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.grantor.Missing(op, time.Now())
}
