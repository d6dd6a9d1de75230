package watchdog

import (
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/watchdog/lease"
)

// This file has what a member keeps through a silence, and what it reports about that silence.

const (
	// silenceReportedFor is how long after its end a silence stays in the member's reports.
	silenceReportedFor = time.Minute
	// farewellTime is how much earlier a member gives up its connections than its virtual IPs, so that the errors can
	// still reach its clients.
	farewellTime = 30 * time.Millisecond
	// A write to the Raft log is reported as hanging after slowWrite, and is recorded as a silence after stalledWrite.
	slowWrite    = time.Second
	stalledWrite = 2 * time.Second
)

// silences remembers this member's last silences. In its entries, At is the end on this member's clock.
type silences struct {
	sync.Mutex
	ended []cluster.Silence
}

// tolerant returns the timers with the keys that can change while the member runs.
func (w *Watchdog) tolerant() timing.Timers {
	s := timing.Settings{Heartbeat: w.timers.Heartbeat(), Lease: w.timers.Lease(), Tolerance: w.State().Tolerance}
	if w.deps.DiskWait != nil {
		s.DiskWait = w.deps.DiskWait()
	}
	return timing.New(s)
}

// kept returns the current lease. ok is false if nothing is kept beyond it, because the machine was suspended for an
// unknown time, or because the leader need not wait for a member with a broken disk.
func (w *Watchdog) kept() (h *lease.Holder, ok bool) {
	asked := w.grantRequestedAt.Load() // see Left for the order
	return w.holder.Load(), !w.suspendClock.SuspendedSince(*asked, time.Now()) && w.disk.fault(w.tolerant().DiskStall()) == ""
}

// Kept returns how much longer the connections to the backend may stay open. While Left is not positive, they must
// carry nothing (S1).
func (w *Watchdog) Kept(backend string) time.Duration {
	h, ok := w.kept()
	_, until := h.Kept()
	if primary, _ := h.Primary(); !ok || primary != backend || until.IsZero() {
		return w.Left(backend)
	}
	return max(time.Until(until)-farewellTime, w.Left(backend))
}

// Tenure returns a number that changes when the lease on the primary is revoked, but not when it merely expires. A
// connection may be used only in the tenure in which it was opened (S2). Call Tenure after Left.
func (w *Watchdog) Tenure() uint64 { return w.holder.Load().Tenure() }

// AddressesKept returns until when this member may keep a virtual IP without a lease (S8), or the zero time.
func (w *Watchdog) AddressesKept() (until time.Time) {
	if h, ok := w.kept(); ok {
		until, _ = h.Kept()
	}
	return until
}

// revoke ends the tenure, before a snapshot replaces the cluster state.
func (w *Watchdog) revoke() {
	w.mu.Lock()
	w.holder.Store(new(w.holder.Load().Revoke()))
	w.mu.Unlock()
	w.leaseChanged.Notify()
}

// lapse returns the time since the first missed renewal of an expired lease. It returns 0 if the lease is valid, or if
// the member has given up.
func (w *Watchdog) lapse(h lease.Holder) time.Duration {
	now := time.Now()
	if kept, _ := h.Kept(); now.Before(h.End()) || !now.Before(kept) {
		return 0
	}
	return now.Sub(h.End()) + w.timers.Lease() - w.timers.ReportInterval()
}

// noteRenewal records a silence if the lease has changed from an expired to a valid one in time.
func (w *Watchdog) noteRenewal(before, after lease.Holder) {
	if d := w.lapse(before); d > 0 && time.Now().Before(after.End()) && before.Tenure() == after.Tenure() {
		w.NoteSilence(cluster.SilenceContact, d)
	}
}

// noteWrite records a silence if a successful write to the Raft log has stalled for a tolerated time.
func (w *Watchdog) noteWrite(took time.Duration) {
	if took >= stalledWrite && took < w.tolerant().DiskStall() {
		w.NoteSilence(cluster.SilenceDisk, took)
	}
}

// NoteSilence adds a silence that has just ended to this member's reports.
func (w *Watchdog) NoteSilence(kind cluster.SilenceKind, length time.Duration) {
	s, now := &w.silences, time.Now()
	s.Lock()
	defer s.Unlock()
	s.ended = append(s.ended, cluster.Silence{Member: w.deps.Name, ID: now.UnixMicro(), Kind: kind, For: length.Round(time.Millisecond), At: now})
	s.ended = s.ended[max(len(s.ended)-cluster.ReportedSilences, 0):]
}

// reportedSilences returns the value of cluster.Report.Silences.
func (w *Watchdog) reportedSilences() (all []cluster.ReportedSilence) {
	if d := w.lapse(*w.holder.Load()); d > 0 {
		all = append(all, cluster.ReportedSilence{Silence: cluster.Silence{Kind: cluster.SilenceContact, For: d}})
	}
	if d := w.disk.hanging(); d >= slowWrite && w.DiskFault() == "" {
		all = append(all, cluster.ReportedSilence{Silence: cluster.Silence{Kind: cluster.SilenceDisk, For: d}})
	}
	w.silences.Lock()
	defer w.silences.Unlock()
	w.silences.ended = slices.DeleteFunc(w.silences.ended, func(s cluster.Silence) bool { return time.Since(s.At) >= silenceReportedFor })
	for _, s := range w.silences.ended {
		ago := max(time.Since(s.At), 1)
		s.At = time.Time{}
		all = append(all, cluster.ReportedSilence{Silence: s, Ago: ago})
	}
	return all
}
