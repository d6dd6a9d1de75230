package watchdog

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/takeover"
)

// minSilence is how long the other of two members must fail to respond before watchdog.two_hosts applies. It
// covers a restart of that member's process.
const minSilence = 2 * time.Second

// partner holds this member's knowledge of the other of two members (S12).
type partner struct {
	// mode is the partner's watchdog.two_hosts. Each mode is safe only if both members use it.
	mode atomic.Pointer[takeover.Mode]
	// stopped is the ID of the partner's process if that process has stopped in order and kept its vote.
	stopped atomic.Pointer[string]
	// deviceFault is the result of the last check of the partner's fence device. It is empty after a success.
	deviceFault atomic.Pointer[string]
	leaving     atomic.Bool // this member is stopping and must not act anymore
}

// twoHosts returns the mode for an unplanned loss of the other member.
func (c *Config) twoHosts() takeover.Mode {
	return takeover.Mode(cmp.Or(c.TwoHosts, string(takeover.Wait)))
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
	if mode := valueOf(&w.partner.mode); mode != "" && mode != w.cfg.twoHosts() {
		return fmt.Sprintf("it is %s on this member, but %s on the other", w.cfg.twoHosts(), mode)
	}
	return valueOf(&w.partner.deviceFault)
}

// awaitPartner waits until there are exactly two members, and returns the other one. It returns nil if ctx ends.
func (w *Watchdog) awaitPartner(ctx context.Context) *Member {
	for ctx.Err() == nil {
		if other := w.config().partnerOf(w.deps.Name); other != nil {
			return other
		}
		w.partner.mode.Store(nil)
		w.partner.deviceFault.Store(nil)
		w.partner.stopped.Store(nil)
		sleep(ctx, discoverInterval)
	}
	return nil
}

// watchPartner applies watchdog.two_hosts when the other member is silent. It returns when ctx ends or it has
// requested a takeover.
func (w *Watchdog) watchPartner(ctx context.Context) {
	if w.cfg.twoHosts() == takeover.Wait {
		return
	}
	// Silence is counted from the first failed call, so that a pause of this process is no evidence.
	var silentSince time.Time
	var last string
	for {
		other := w.awaitPartner(ctx)
		if other == nil {
			return
		}
		if other.Name != last {
			last, silentSince = other.Name, time.Time{}
		}
		h, responded := w.discoverMembers(ctx, helloRequest{})[other.Name]
		switch {
		case responded:
			silentSince = time.Time{}
			w.partner.mode.Store(new(cmp.Or(h.TwoHosts, takeover.Wait)))
		case silentSince.IsZero():
			silentSince = time.Now()
		case ctx.Err() == nil && w.actAlone(ctx, other.Name, time.Since(silentSince)):
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(discoverInterval):
		}
		if stopped := w.partner.stopped.Load(); responded && stopped != nil && *stopped != h.Boot {
			w.partner.stopped.CompareAndSwap(stopped, nil)
		}
	}
}

// actAlone takes the step that is due after the partner has been silent for the given time. It returns true if it
// has requested a takeover.
func (w *Watchdog) actAlone(ctx context.Context, other string, silent time.Duration) bool {
	n := w.node.Load()
	if !w.paired.Load() || w.removed.Load() || w.partner.leaving.Load() || w.partner.stopped.Load() != nil || w.checkServing() != nil ||
		valueOf(&w.partner.mode) != w.cfg.twoHosts() || len(n.servers()) != 2 || time.Now().Before(w.LeaseEnd()) {
		return false
	}
	next := func(s takeover.Situation) takeover.Action {
		action := s.Next(silent, max(minSilence, w.cfg.Lease), w.cfg.Fence.Delay)
		if action == takeover.Continue && s.State.LastPrimary() != w.State().LastPrimary() {
			return takeover.None // the adoption of this server is not committed, so the partner may continue too
		}
		return action
	}
	s, err := w.situation(n)
	if err != nil {
		return false
	}
	reason, check := other+" does not respond", func(takeover.Situation) error { return nil }
	switch next(s) {
	case takeover.None:
		return false
	case takeover.Continue:
		check = func(s takeover.Situation) error {
			if next(s) != takeover.Continue {
				return fmt.Errorf("the cluster state has changed, and %s may not continue alone", s.Member)
			}
			return nil
		}
	case takeover.FenceFirst:
		if !w.fenceHost(ctx, other) {
			return false
		}
		reason = other + " was switched off"
	}
	w.requestRestart(ctx, w.takeoverChange(cluster.Takeover{}, reason, check))
	return true
}
