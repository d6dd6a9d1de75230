package watchdog

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

// partner holds this member's knowledge of the other of two members (S12).
type partner struct {
	// mode is the partner's watchdog.two_hosts. Each mode is safe only if both members use it.
	mode atomic.Pointer[takeover.Mode]
	// stopped is the ID of the partner's process if that process has stopped in order and kept its vote.
	stopped atomic.Pointer[string]
	// dropped is the ID of the partner's process that this member has last continued without.
	dropped    atomic.Pointer[string]
	device     atomic.Pointer[deviceCheck] // last check of the partner's fence device
	fenceError atomic.Pointer[string]      // why fencing has failed during the current failure of the partner
	diskFailed atomic.Bool                 // the partner has reported in its last response that it cannot store the Raft log
	leaving    atomic.Bool                 // this member is stopping and must not act anymore
}

// twoHosts returns the mode for an unplanned loss of the other member.
func (c *Config) twoHosts() takeover.Mode {
	return takeover.Mode(cmp.Or(c.TwoHosts, string(takeover.Wait)))
}

// partnerTimers returns this member's periods for watchdog.two_hosts.
func (w *Watchdog) partnerTimers() takeover.Timers {
	return takeover.Timers{Wait: w.timers.PartnerSilence(), Silence: w.tolerant().GiveUp(), Delay: w.cfg.Fence.Delay}
}

// TakesOver reports whether this member is one of two, and may continue without its partner by itself.
func (w *Watchdog) TakesOver() bool {
	return w.cfg.twoHosts() != takeover.Wait && w.config().partnerOf(w.deps.Name) != nil
}

// partnerOf returns the other member of a configuration of two members without a witness, or nil.
func (c *Config) partnerOf(name string) *Member {
	switch {
	case len(c.Members) != 2 || c.Members[0].Witness || c.Members[1].Witness:
		return nil
	case c.Members[0].Name == name:
		return &c.Members[1]
	}
	return &c.Members[0]
}

// twoHostsFault returns the reason why watchdog.two_hosts would not work, or "".
func (w *Watchdog) twoHostsFault() string {
	if w.config().partnerOf(w.deps.Name) == nil {
		return ""
	}
	if mode := valueOf(&w.partner.mode); mode != "" && mode != w.cfg.twoHosts() {
		return fmt.Sprintf("it is %s on this member, but %s on the other", w.cfg.twoHosts(), mode)
	}
	return valueOf(&w.partner.device).fault
}

// FenceError returns the reason why this member is failing to switch off its partner's host, or "".
func (w *Watchdog) FenceError() string { return valueOf(&w.partner.fenceError) }

// Stuck returns the one of two voters that cannot store the Raft log and the other one, or empty names. The cluster
// can then record no change, although it may still have a leader and leases.
func (w *Watchdog) Stuck() (broken, healthy string) {
	other := w.config().partnerOf(w.deps.Name)
	switch {
	case other == nil || len(w.Voters()) != 2:
	case w.DiskFault() != "":
		return w.deps.Name, other.Name
	case w.partner.diskFailed.Load():
		return other.Name, w.deps.Name
	}
	return "", ""
}

// Indispensable returns the sorted names of the members whose unplanned loss would stop writes. It returns nil
// unless the cluster has two members and no witness.
func (w *Watchdog) Indispensable() []string {
	other, mode := w.config().partnerOf(w.deps.Name), w.cfg.twoHosts()
	if n := w.node.Load(); other == nil || n == nil || len(n.servers()) != 2 {
		return nil
	}
	if theirs := valueOf(&w.partner.mode); theirs != "" && theirs != mode {
		mode = takeover.Wait
	}
	return takeover.Indispensable(w.State(), []string{min(w.deps.Name, other.Name), max(w.deps.Name, other.Name)}, w.Voters(), mode)
}

// SlowDevices returns a warning for each fence device that may need longer than the timers allow.
func (w *Watchdog) SlowDevices() []string {
	other := w.config().partnerOf(w.deps.Name)
	if other == nil || w.cfg.twoHosts() != takeover.Fence {
		return nil
	}
	all := []string{w.cfg.Fence.SlowDevice(w.deps.Name, 0), w.cfg.Fence.SlowDevice(other.Name, valueOf(&w.partner.device).took)}
	return slices.DeleteFunc(all, func(text string) bool { return text == "" })
}

// awaitPartner waits until there are exactly two members, and returns the other one. It returns nil if ctx ends.
func (w *Watchdog) awaitPartner(ctx context.Context) *Member {
	for ctx.Err() == nil {
		if other := w.config().partnerOf(w.deps.Name); other != nil {
			return other
		}
		w.partner.mode.Store(nil)
		w.partner.device.Store(nil)
		w.partner.stopped.Store(nil)
		sleep.For(ctx, discoverInterval)
	}
	return nil
}

// health describes this member for its partner.
func (w *Watchdog) health() takeover.Health {
	limit := w.tolerant().DiskStall()
	if w.cfg.twoHosts() == takeover.Fence {
		limit = max(limit, timing.PartnerPatience)
	}
	if w.disk.fault(limit) == "" {
		return takeover.Health{} // the partner needs to know about the server only after a failure
	}
	return takeover.Health{DiskFailed: true, PrimaryWorks: takeover.PrimaryWorks(w.report().Local)}
}

// partnerWatch is the state of watchPartner for one partner.
type partnerWatch struct {
	w     *Watchdog
	name  string
	boot  string // ID of the partner's process that has last responded
	last  takeover.Contact
	rules takeover.Watch
	fence fencer
}

// watchPartner applies watchdog.two_hosts when the other member fails. It returns when ctx ends or it has
// requested a takeover.
func (w *Watchdog) watchPartner(ctx context.Context) {
	if w.cfg.twoHosts() == takeover.Wait {
		return
	}
	p := &partnerWatch{w: w, rules: takeover.Watch{Timers: w.partnerTimers()}, fence: fencer{w: w}}
	defer p.fence.cancel()
	for {
		other := w.config().partnerOf(w.deps.Name)
		if other == nil || other.Name != p.name {
			p.fence.cancel()
			if other = w.awaitPartner(ctx); other == nil {
				return
			}
			p.name = other.Name
			p.reset()
		}
		if !p.fence.confirmed() {
			p.observe(ctx, other)
		}
		if ctx.Err() != nil || p.act(ctx) {
			return
		}
		sleep.For(ctx, discoverInterval)
		if stopped := w.partner.stopped.Load(); p.last.Responds && stopped != nil && *stopped != p.boot {
			w.partner.stopped.CompareAndSwap(stopped, nil)
		}
	}
}

// reset discards the evidence against the partner.
func (p *partnerWatch) reset() {
	p.fence.cancel()
	p.rules = takeover.Watch{Timers: p.rules.Timers}
	p.fence = fencer{w: p.w, member: p.name, rules: &p.rules}
}

// observe contacts the partner once and records the result.
func (p *partnerWatch) observe(ctx context.Context, other *Member) {
	w, c := p.w, takeover.Contact{Began: time.Now()}
	dialing, cancel := context.WithTimeout(ctx, discoverTimeout)
	defer cancel()
	var dials sync.WaitGroup
	var listens atomic.Bool
	if p.boot != "" && !p.last.Responds && w.cfg.twoHosts() == takeover.Fence {
		// The kernel completes a TCP handshake even for a process that gets no CPU time.
		for _, address := range other.Addresses() {
			dials.Go(func() {
				if conn, err := w.dialLink(dialing, address); err == nil {
					listens.Store(true)
					conn.Close()
				}
			})
		}
	}
	h, responded := w.discoverMembers(ctx, helloRequest{})[p.name]
	dials.Wait()
	n := w.node.Load()
	if responded {
		p.boot = h.Boot
		w.partner.mode.Store(new(cmp.Or(h.TwoHosts, takeover.Wait)))
		if p.rules.Timers = w.partnerTimers(); w.cfg.twoHosts() == takeover.Fence {
			p.rules.Timers = p.rules.Agreed(h.Timers)
		}
	}
	c.Ended, c.Responds, c.Listens, c.Empty, c.Health = time.Now(), responded, listens.Load(), h.Empty && !n.votes(h.ID), h.Health
	c.Late = w.cfg.twoHosts() == takeover.Fence && c.Ended.Sub(c.Began) > discoverTimeout+timing.ContactLateness
	c.ProcessEnded = !responded && cluster.ProcessEnded(w.Links(), p.name)
	p.last = c
	p.rules.Observe(c, c.Ended.Before(w.LeaseEnd()))
	// watchIdentities handles a partner in another cluster.
	if !w.mayActAlone(n) || responded && !h.Empty && h.Cluster != n.clusterID() {
		p.reset()
	}
}

// mayActAlone reports whether watchdog.two_hosts applies to this member now.
func (w *Watchdog) mayActAlone(n *node) bool {
	return w.paired.Load() && !w.removed.Load() && !w.partner.leaving.Load() && w.partner.stopped.Load() == nil && w.checkServing() == nil &&
		valueOf(&w.partner.mode) == w.cfg.twoHosts() && len(n.servers()) == 2 && len(w.Voters()) == 2
}

// act takes the step that is due. It returns true if it has requested a takeover.
func (p *partnerWatch) act(ctx context.Context) bool {
	w := p.w
	if p.fence.confirmed() {
		w.requestRestart(ctx, w.takeoverChange(cluster.Takeover{}, &cause.Cause{Code: cause.PartnerFenced, Member: p.name}, func(takeover.Situation) error { return nil }))
		return true
	}
	if !p.rules.Failed() {
		p.fence.cancel()
	}
	if p.rules.Idle() || p.fence.busy() || !w.paired.Load() {
		return false
	}
	s, err := w.situation(w.node.Load())
	if err != nil {
		return false
	}
	// A member without a leader writes nothing to its Raft log, so only a test shows whether its disk still works.
	action := p.next(s)
	if action == takeover.None || !w.disk.testWrite() {
		return false
	}
	if action != takeover.Continue {
		p.fence.start(ctx, action)
		return false
	}
	why := &cause.Cause{Code: cause.PartnerSilent, Member: p.name}
	if p.last.Responds {
		why.Code = cause.PartnerCannotVote
	}
	if !p.last.Empty {
		w.partner.dropped.Store(&p.boot)
	}
	w.requestRestart(ctx, w.takeoverChange(cluster.Takeover{}, why, func(s takeover.Situation) error {
		if p.next(s) != takeover.Continue {
			return fmt.Errorf("the cluster state has changed, and %s may not continue alone", s.Member)
		}
		return nil
	}))
	return true
}

func (p *partnerWatch) next(s takeover.Situation) takeover.Action {
	action := p.rules.Next(s)
	if action == takeover.Continue && s.State.LastPrimary() != p.w.State().LastPrimary() {
		return takeover.None // the adoption of this server is not committed, so the partner may continue too
	}
	return action
}

// reliable reports whether a member has passed its probation, or needs none.
func (w *Watchdog) reliable(h *memberContact) bool {
	return h.bootID != valueOf(&w.partner.dropped) || h.report.Fault == "" && h.lastRequestAt.Sub(h.steadySince) >= w.timers.Probation()
}
