package patroni

import (
	"context"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/suspend"
)

// checkTimeout limits each request of Check, which sends them in four steps.
const checkTimeout = time.Second

// Checked is the result of Check.
type Checked struct {
	Backends     []cluster.Spec // the configured backends, or Patroni's members if there are none
	FailoverTime time.Duration  // see Tracker.FailoverTime
	Troubles     []string       // everything that would keep a Tracker from following Patroni
	Unbalanced   []string       // the backends with the tag noloadbalance
}

// Check asks Patroni once, for pgproxy check --servers.
func (c *Client) Check(ctx context.Context, backends []cluster.Spec) Checked {
	return c.check(ctx, checkTimeout, backends)
}

func (c *Client) check(ctx context.Context, timeout time.Duration, backends []cluster.Spec) Checked {
	var troubles []string
	k := knowledge{servers: make(map[string]*server), configured: timers(c.cfg.Timers)}
	seeds := c.askAll(ctx, timeout, c.seeds)
	var err error
	if k.Scope, err = chooseScope("", seeds); err != nil {
		return Checked{Troubles: []string{err.Error()}}
	}
	var failed []string
	for _, a := range seeds {
		if a.err != nil {
			failed, troubles = append(failed, a.url), append(troubles, a.err.Error())
		}
	}
	if seeds = slices.DeleteFunc(seeds, func(a answer) bool { return a.err != nil }); len(seeds) == 0 {
		return Checked{Troubles: troubles}
	}
	if slices.ContainsFunc(seeds, func(a answer) bool { return a.status.Failsafe }) {
		return Checked{Troubles: append(troubles, errNoStore.Error())}
	}
	k.Adjusts = seeds[0].status.adjustsTimers()
	l, err := c.list(ctx, timeout, k.Scope, seeds)
	if err != nil {
		return Checked{Troubles: append(troubles, err.Error())}
	}
	k.Members, k.Timers = l.members, l.timers
	if len(backends) == 0 {
		for _, m := range l.members {
			backends = append(backends, m.Spec())
		}
	}
	var names, urls, unbalanced []string
	for _, b := range backends {
		if m := k.memberOf(b); m != nil && m.NoLoadBalance {
			unbalanced = append(unbalanced, b.Name)
		}
		if url := k.urlOf(b, &c.cfg); url != "" && !slices.Contains(failed, url) {
			names, urls = append(names, b.Name), append(urls, url)
		}
	}
	sent := suspend.Instant{Time: time.Now()}
	for i, a := range c.askAll(ctx, timeout, urls) {
		k.servers[names[i]] = &server{url: a.url}
		k.hear(k.servers[names[i]], sent, a.status, a.err)
	}
	return Checked{backends, k.currentTimers().failoverTime(), slices.Concat(troubles, k.mismatches(backends, &c.cfg), k.troubles(sent.Time)), unbalanced}
}
