package scenario

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/internal/site"
)

// drawSilence returns the injection for a round with a silence.
func (c *Chaos) drawSilence(t target, planned site.Silence) injection {
	s := silence{event: planned.Event, hosts: t.silentHosts(planned.Hosts), lasts: planned.Lasts}
	what := s.event + " of " + names(s.hosts)
	if s.event == site.OneWayLoss {
		i := t.random.IntN(2)
		s.way, what = []netlab.Way{netlab.In, netlab.Out}[i], []string{"inbound ", "outbound "}[i]+what
	}
	limit := c.harmlessBelow(s)
	switch beyond := limit + giveUpMargin + time.Second; planned.Class {
	case site.Short:
		s.lasts = t.between(limit*3/10, limit*9/10)
	case site.Threshold:
		s.lasts = t.between(limit, beyond)
	case site.Crash:
		s.lasts = t.between(limit/2, beyond)
	}
	s.lasts = max(s.lasts, shortest)
	what += fmt.Sprint(" for ", s.lasts)
	if planned.Class == site.Crash {
		i := t.random.IntN(3)
		s.crash, s.crashAfter = []func() error{t.Primary.KillServer, t.Holder.KillMember, t.Primary.SwitchOff}[i], t.between(0, min(limit, s.lasts))
		what += fmt.Sprintf("; %s crashes after %v", []string{"the primary", "the holder's pgproxy", "the primary's host"}[i], s.crashAfter)
	}
	host := s.hosts[0]
	if s.crash != nil || slices.Contains(s.hosts, t.Primary) {
		host = t.Primary
	}
	in := injection{
		name: s.event, what: what, part: "network", host: host,
		begin: func(ctx context.Context) error { return c.runSilence(ctx, t.Run, s, what) },
	}
	// The primary also loses its office if the other hosts are silent for long enough.
	if host == t.Primary || 2*len(s.hosts) >= len(t.Hosts) {
		in.mayReplace = t.Primary.Name
	}
	return in
}

// silentHosts resolves site.Silence.Hosts. t.other must be a standby's host.
func (t target) silentHosts(name string) []*rig.Host {
	ofSite := t.Hosts
	if h := t.Hosts[t.random.IntN(len(t.Hosts))]; h.Site != nil {
		ofSite = h.Site.Hosts
	}
	return map[string][]*rig.Host{
		"primary": {t.Primary}, "standby": {t.other}, "standbys": except(t.Servers(), t.Primary),
		"holder": {t.Holder}, "leader": {t.Leader}, "site": ofSite, "all": t.Hosts,
	}[name]
}

func (c *Chaos) harmlessBelow(s silence) time.Duration {
	if s.event == site.DiskStall {
		return diskWait
	}
	return c.tolerance
}

// runSilence injects a silence while longSessions work, and checks rule 20 if the silence was harmless. The cluster
// stays usable after a violation, so the run continues, and End reports it.
func (c *Chaos) runSilence(ctx context.Context, r *Run, s silence, what string) error {
	unmoved, err := r.watchRoles()
	if err != nil {
		return err
	}
	sessions, err := r.startLongSessions(ctx)
	if err != nil {
		return err
	}
	defer sessions.cancel()
	began := time.Now()
	if err := s.run(ctx, r); err != nil {
		return err
	}
	lasted := time.Since(began)
	r.operator.dueFrom = time.Now()
	c.Log("  the silence began at %s and lasted %.2f s", began.Format(stamp), lasted.Seconds())
	// A member that does not recover from the silence gives up only some time after its end.
	if err := r.superviseUntil(ctx, began.Add(max(lasted, c.tolerance)+giveUpMargin+time.Second), nil); err != nil {
		return err
	}
	if why := c.exemption(ctx, r, s, began, lasted); why != "" {
		c.Log("  rule 20 does not apply, because %s", why)
		return nil
	}
	if harm := errors.Join(append(sessions.finish(), unmoved(ctx))...); harm != nil {
		c.Log("  FAIL rule 20: %v", harm)
		c.harm = errors.Join(c.harm, fmt.Errorf("rule 20: the %s did harm at %s", what, began.Format(stamp)))
	} else {
		c.Log("  the silence did no harm")
	}
	return nil
}

// exemption returns the reason why a silence may do harm, or "". It uses the measured length, because a busy machine
// can prolong a silence.
func (c *Chaos) exemption(ctx context.Context, r *Run, s silence, began time.Time, lasted time.Duration) string {
	switch {
	case s.crash != nil:
		return "there was a crash"
	case lasted >= c.harmlessBelow(s):
		return fmt.Sprint("the silence was not shorter than ", c.harmlessBelow(s))
	case c.key.lacksAgent():
		return "a member is in external mode"
	case lasted < c.tolerance, 2*len(s.hosts) >= len(r.Hosts), !slices.Contains(s.hosts, r.Holder):
		return ""
	}
	// The disks of a minority have stalled, so the others could commit an entry. It costs the stalled holder its lease.
	events, _ := r.events(ctx) // without events, there is no exemption
	for _, e := range events {
		if e.At.After(began) && e.At.Before(began.Add(lasted-c.tolerance)) {
			return fmt.Sprintf("a stalled member could not apply %q for longer than the tolerance", e.Text)
		}
	}
	return ""
}

// slowerBy returns how much longer than with the default tolerance a lost host may interrupt writes.
func (c *Chaos) slowerBy() time.Duration { return max(0, c.tolerance-site.DefaultTolerance) }
