package scenario

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// slotWatch holds the consumers of an installation with a subscriber, and records when the members show their slots as
// not ready.
type slotWatch struct {
	*Consumers
	stop     context.CancelFunc
	watching sync.WaitGroup

	mu struct {
		sync.Mutex
		warned map[string]warning // by slot, since it was last ready on all standbys
	}
}

// warning records the first times at which a member showed a slot as not ready, before it was lost.
type warning struct {
	ever time.Time
	// reported ignores the members that had no report from the primary. They show every slot as not ready if they are cut
	// off, which would excuse too much.
	reported time.Time
}

// prepareConsumers starts the consumers, if the installation has a subscriber.
func (c *Chaos) prepareConsumers(ctx context.Context, cluster *rig.Cluster) (err error) {
	if c.plan.Site.SubscriberVersion() == 0 {
		return nil
	}
	r := &Run{Cluster: cluster, Log: c.Log}
	r.operator = &operator{Run: r, chaos: c, noticed: map[string]time.Time{}}
	if err := c.settle(ctx, r); err != nil {
		return err
	}
	w := new(slotWatch)
	c.slots, w.mu.warned = w, map[string]warning{}
	ctx, w.stop = context.WithCancel(ctx)
	if w.Consumers, err = StartConsumers(ctx, cluster); err != nil {
		return fmt.Errorf("start the consumers: %w", err)
	}
	for _, h := range cluster.Hosts {
		client, err := pcp.NewClient(pcp.Target{Socket: h.PCPSocket()})
		if err != nil {
			return err
		}
		w.watching.Go(func() { w.watch(ctx, client) })
	}
	return r.operator.checkConsumers(ctx, nil) // waits for the subscription's initial copy
}

// Close stops what Prepare has started.
func (c *Chaos) Close() {
	if w := c.slots; w != nil {
		w.stop()
		w.watching.Wait()
		w.Stop()
	}
}

func (w *slotWatch) watch(ctx context.Context, client *pcp.Client) {
	defer client.Close()
	for ; ctx.Err() == nil; sleep.For(ctx, lookEvery) {
		asking, cancel := context.WithTimeout(ctx, lookTimeout)
		status, _ := client.Status(asking) // the member may be down
		cancel()
		w.note(status.Slots, time.Now())
	}
}

func (w *slotWatch) note(slots []pcp.Slot, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range slots {
		if s.State == "ready" || slices.Contains(lostSlots(slots), s.Name) {
			continue
		}
		seen := w.mu.warned[s.Name]
		if seen.ever.IsZero() {
			seen.ever = now
		}
		if seen.reported.IsZero() && s.Database != "" {
			seen.reported = now
		}
		w.mu.warned[s.Name] = seen
	}
}

func lostSlots(slots []pcp.Slot) (names []string) {
	for _, s := range slots {
		if s.State == pcp.SlotLost {
			names = append(names, s.Name)
		}
	}
	return names
}

// slotsOf runs pgproxy slots on h.
func slotsOf(ctx context.Context, h *rig.Host) (slots []pcp.Slot, err error) {
	text, err := h.PCP(ctx, "-o", "json", "slots")
	if err == nil {
		err = json.Unmarshal([]byte(text), &slots)
	}
	return slots, err
}

// awaitReadySlots waits until both slots are ready, so that the round's fault has no excuse to lose them. It does not
// wait on an installation on which they cannot become ready.
func (c *Chaos) awaitReadySlots(ctx context.Context, r *Run) error {
	s := c.plan
	if c.slots == nil || c.key.lacksAgent() || s.Site.Servers() == 2 && s.Site[site.Priorities] == "excluded" {
		return nil
	}
	began := time.Now()
	err := await.Poll(ctx, "both slots are ready", func(ctx context.Context) error {
		slots, err := slotsOf(ctx, r.Primary)
		if err == nil && (len(slots) != 2 || slots[0].State != "ready" || slots[1].State != "ready") {
			sleep.For(ctx, lookEvery)
			err = fmt.Errorf("pgproxy slots shows %+v", slots)
		}
		return err
	}, await.Limit(waitTimeout))
	if err != nil {
		return err
	}
	c.Log("  the slots are ready after %.1f s", time.Since(began).Seconds())
	c.slots.mu.Lock()
	defer c.slots.mu.Unlock()
	clear(c.slots.mu.warned)
	return nil
}

// checkConsumers checks rules 15 and 16 after a round, and renews the consumers whose slots were lost.
func (o *operator) checkConsumers(ctx context.Context, injections []injection) error {
	w := o.chaos.slots
	if w == nil {
		return nil
	}
	primary, err := o.currentPrimary(ctx)
	if err != nil {
		return err
	}
	var unexcused error
	began := time.Now()
	err = await.Poll(ctx, "the consumers have the primary's rows", func(ctx context.Context) error {
		slots, err := slotsOf(ctx, primary)
		if err != nil && !o.chaos.key.lacksAgent() {
			return err
		}
		for _, slot := range lostSlots(slots) {
			if why := o.excuseLoss(slot, injections); why != "" {
				o.Log("  the slot %s is lost: %s", slot, why)
			} else {
				unexcused = errors.Join(unexcused, fmt.Errorf("rule 16: the slot %s is lost, although pgproxy has always shown it as ready", slot))
			}
			if err := w.Renew(ctx, primary, slot); err != nil {
				return err
			}
			if err := o.run(ctx, primary, "slots", "forget", slot); err != nil {
				return err
			}
		}
		if err = w.Compare(ctx, primary); err != nil {
			sleep.For(ctx, lookEvery)
		}
		return err
	}, await.Limit(waitTimeout))
	if err != nil {
		w.Stop()
		return errors.Join(unexcused, fmt.Errorf("rule 15: %w\nthe last exit of pg_recvlogical: %s", err, cmp.Or(w.streamExit, "none")))
	}
	o.Log("  the consumers have the primary's rows after %.1f s", time.Since(began).Seconds())
	return unexcused
}

// severalHosts lists the faults that affect more than one host.
var severalHosts = append([]string{"power-cut", "switch-rebooted", "second-failure", "takeover"}, wholeSite...)

// excuseLoss returns the reason why rule 16 allows the loss of a slot in this round, or "" if it does not.
func (o *operator) excuseLoss(slot string, injections []injection) string {
	w := o.chaos.slots
	w.mu.Lock()
	defer w.mu.Unlock()
	has := func(names ...string) bool {
		return slices.ContainsFunc(injections, func(s injection) bool { return slices.Contains(names, s.name) })
	}
	switch seen := w.mu.warned[slot]; {
	case o.acceptedLoss:
		return "the operator has accepted a loss"
	case has("disk-restored"):
		return "a disk was restored"
	case !seen.reported.IsZero():
		return "it was not ready at " + seen.reported.Format(stamp)
	case !seen.ever.IsZero() && (len(injections) > 1 || has(severalHosts...) || o.chaos.key.lacksAgent()):
		return "it was not ready at " + seen.ever.Format(stamp) + ", when the primary did not report"
	}
	return ""
}
