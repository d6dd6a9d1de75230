package configs

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/proxy"
)

// Timers returns the durations of leases, absence and evidence that follow from the configuration. It leaves out
// failover.tolerance, whose effective value is in the cluster state.
func (c *Config) Timers() timing.Timers {
	s := timing.Settings{
		ProbeInterval: c.Health.Interval, ProbeTimeout: c.Health.Timeout,
		HungAfter: c.Failover.HungAfter, DiskWait: c.Failover.DiskWait, FenceAfter: c.Failover.FenceAfter,
	}
	if w := c.Watchdog; w != nil {
		s.Heartbeat, s.LeaderLease, s.Lease = w.Heartbeat, w.LeaderLease, w.Lease
	}
	return timing.New(s)
}

// timers checks the durations of the watchdog section, and warns if valid ones do not fit together.
func (v validator) timers() {
	timers, valid := v.Timers(), true
	for _, r := range timers.Ranges() {
		v.duration("watchdog."+r.Key, r.Value, r.Min, r.Max)
		valid = valid && r.Holds()
	}
	if err := timers.Check(); err != nil && valid {
		v.warning("watchdog.heartbeat", "%v", err)
	}
}

// tolerance checks failover.tolerance, and warns if a chosen value has no effect.
func (v validator) tolerance() {
	f := v.Failover
	v.duration("failover.tolerance", f.Tolerance, 0, timing.MaxTolerance)
	agents := v.Partial() || slices.ContainsFunc(v.Backends, func(b proxy.BackendConfig) bool { return b.Agent != "" })
	if f.Tolerance > 0 && f.Tolerance != timing.DefaultTolerance && (f.Mode == failover.ModeExternal || f.Mode == failover.ModeManaged && !agents) {
		v.warning("failover.tolerance", "has no effect while another tool may promote a server at any time; remove the key")
	}
}

// maxLoss warns if the probes are so rare, or the lease is so long, that an idle primary can seem to have more commits
// than failover.max_loss allows.
func (v validator) maxLoss() {
	limit := time.Duration(v.Failover.MaxLoss)
	if limit == 0 || v.Failover.Mode != failover.ModeManaged {
		return
	}
	check := func(key, what string, d time.Duration) {
		if least := d + 3*timing.MarksInterval; limit < least && d > timing.MarksInterval {
			v.warning(key, "%s counts toward failover.max_loss, and could block a failover; set that key to at least %v", what, least)
		}
	}
	check("health.interval", "the time between two probes", v.Health.Interval)
	if v.Watchdog != nil {
		check("watchdog.lease", "the lease", v.Watchdog.Lease)
	}
}
