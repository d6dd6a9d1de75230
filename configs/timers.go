package configs

import "github.com/pgproxy/pgproxy/internal/timing"

// Timers returns the durations of leases, absence and evidence that follow from the configuration.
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
