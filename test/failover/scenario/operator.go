package scenario

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// operator does what status and the manual say during one round on a drawn installation. It takes over or accepts a
// loss only in a situation that the manual lists, so it cannot hide a failover that should have been automatic.
type operator struct {
	*Run
	chaos *Chaos

	limit   time.Duration // see outageLimit
	waits   wait          // the listed situation that the round's faults create, or ""
	dueFrom time.Time     // the time from which limit counts

	tookOver, acceptedLoss bool
	switchedOff            []*rig.Host          // by the operator or by a fence device
	noticed                map[string]time.Time // see hasLasted
}

// attend injects the faults, and returns when they have ended and writes have returned.
func (o *operator) attend(ctx context.Context, all []injection) error {
	all = slices.Clone(all)
	o.limit = o.chaos.outageLimit(all)
	var postponed []injection
	for i, s := range all {
		o.waits = cmp.Or(o.waits, o.chaos.waitWithSites(s, o.Hosts, o.Primary), o.chaos.allowedWait(s, o.Servers(), o.Primary))
		if s.end == nil && !s.persists {
			continue
		}
		all[i].end = func(ctx context.Context) (err error) {
			if s.persists {
				err = o.awaitWrites(ctx, all)
			} else {
				o.dueFrom = time.Now()
			}
			if s.host.IsOff() && strings.HasPrefix(s.part, "server of ") {
				postponed = append(postponed, s)
			} else if s.end != nil {
				err = errors.Join(err, unlessOff(s.end(ctx)))
			}
			return err
		}
	}
	o.dueFrom = time.Now()
	if err := o.chaos.inject(ctx, o.Run, all); err != nil {
		return err
	}
	clear(o.noticed)
	for _, s := range postponed {
		if err := errors.Join(s.host.SwitchOn(), s.end(ctx)); err != nil {
			return err
		}
	}
	// A lost data_dir outlasts its fault, so the writes that the last lease still allows prove nothing.
	if o.waits != "" && slices.ContainsFunc(all, func(s injection) bool { return s.wipesDataDir }) {
		sleep.For(ctx, longestLease)
	}
	return o.awaitWrites(ctx, nil)
}

// unlessOff returns err, unless it says that a host is switched off.
func unlessOff(err error) error {
	if errors.Is(err, rig.ErrOff) {
		return nil
	}
	return err
}

// awaitWrites waits until a new row is acknowledged, and intervenes where pgproxy waits for an operator. While a fault
// is active, it also returns if status suggests no command, because the remedy is then to repair the fault.
func (o *operator) awaitWrites(ctx context.Context, active []injection) error {
	began, limit := time.Now(), settleTime
	if o.waits != "" {
		limit *= 2
	}
	quietFrom, after := began, o.waits.operatorAfter()
	if after > 0 {
		after += o.chaos.slowerBy()
	}
	if active != nil {
		quietFrom = o.lastAcked().Done
	}
	for o.lastAcked().Sent.Before(began) {
		if time.Since(began) > limit {
			return fmt.Errorf("rule 12: no writes since %s\n%s", o.lastAcked().Done.Format(stamp), o.statusOfAll(ctx))
		}
		if err := o.superviseUntil(ctx, time.Now().Add(lookEvery), active); err != nil {
			return err
		}
		// A slow fence device can complete an earlier request after the takeover. The operator then switches both hosts on.
		o.tookOver = o.tookOver && slices.ContainsFunc(o.Hosts, func(h *rig.Host) bool { return !h.IsOff() })
		if active == nil {
			_ = o.tend(ctx) // settle reports what remains wrong
		}
		if after == 0 || time.Since(quietFrom) < after || o.lastAcked().Sent.After(began) {
			continue
		}
		advised, err := o.intervene(ctx, active)
		if err != nil {
			o.Log("  %v", err)
		}
		if advised {
			quietFrom = time.Now().Add(patience - after)
		} else if active != nil && !o.tookOver {
			o.Log("  the operator repairs the fault, because status suggests no command:\n%s", o.statusOfAll(ctx))
			return nil
		}
	}
	return nil
}

var promoteAdvice = regexp.MustCompile(`pgproxy promote (\w+)( --accept-loss)?`)

// intervene runs the command that status suggests on a healthy host, and reports whether there was one. It prefers the
// host of the last primary.
func (o *operator) intervene(ctx context.Context, active []injection) (advised bool, err error) {
	if k := o.chaos.key; k.host != nil && k.name == modeKey { // the key must be corrected first
		return false, nil
	}
	hosts := slices.DeleteFunc(slices.Clone(o.Servers()), func(h *rig.Host) bool { return h.IsOff() })
	if active != nil {
		hosts = active[0].unaffected(hosts)
	}
	last := o.lastAcked().Server
	wasPrimary := func(h *rig.Host) bool { return strings.HasPrefix(last, h.IP+"/") }
	if i := slices.IndexFunc(hosts, wasPrimary); i > 0 {
		hosts[0], hosts[i] = hosts[i], hosts[0]
	}
	for _, h := range hosts {
		status := statusOf(ctx, h)
		if strings.Contains(status, "run pgproxy takeover on "+h.Name) ||
			strings.Contains(status, "pgproxy takeover") && !slices.ContainsFunc(hosts, func(h *rig.Host) bool { return hasMajority(ctx, h) }) {
			return true, o.takeOver(ctx, h)
		}
		if m := promoteAdvice.FindStringSubmatch(status); m != nil && !wasPrimary(h) {
			node := cmp.Or(o.Host(m[1]), h) // the advice may leave the choice to the operator
			promote := strings.Fields("promote --yes " + node.Name + m[2])
			if err = o.run(ctx, h, promote...); err != nil && strings.Contains(err.Error(), "use --lose-slots") {
				err = o.run(ctx, h, append(promote, "--lose-slots")...)
			}
			return true, err
		}
	}
	return false, nil
}

// takeOver follows docs/two-hosts.md, "Taking over". It accepts a loss only if the command asks for that.
func (o *operator) takeOver(ctx context.Context, h *rig.Host) error {
	others := except(o.Hosts, h)
	o.Log("  the operator switches off %s", names(others))
	o.tookOver, o.switchedOff = true, append(o.switchedOff, others...)
	if err := each(others, (*rig.Host).SwitchOff); err != nil {
		return err
	}
	// If status never suggests the takeover, the command itself says why it refuses.
	_ = await.Poll(ctx, "status suggests a takeover", func(ctx context.Context) error {
		return await.Equal(strings.Contains(statusOf(ctx, h), "takeover here"), true)
	}, await.Limit(waitTimeout), await.Every(lookEvery))
	err := o.run(ctx, h, "takeover", "--yes")
	if err != nil && strings.Contains(err.Error(), "takeover --accept-loss") {
		err = o.run(ctx, h, "takeover", "--yes", "--accept-loss")
	}
	return err
}

// run runs a pgproxy command on h.
func (o *operator) run(ctx context.Context, h *rig.Host, args ...string) error {
	o.Log("  the operator runs on %s: pgproxy %s", h.Name, strings.Join(args, " "))
	o.acceptedLoss = o.acceptedLoss || slices.Contains(args, "--accept-loss")
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	_, err := h.PCP(ctx, args...)
	return err
}

// checkFences checks rule 13 for the hosts that were fenced since the last round.
func (o *operator) checkFences(injections []injection) error {
	if o.Fence == nil {
		return nil
	}
	fenced, err := o.Fence.TakeFenced()
	if len(fenced) > 0 {
		o.Log("  fenced: %s", names(fenced))
	}
	o.switchedOff = append(o.switchedOff, fenced...)
	return errors.Join(err, fencesJustified(fenced, injections))
}
