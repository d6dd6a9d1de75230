package simulation

import (
	"math/rand/v2"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/health"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// timerSeeds is the bit of a seed that gives a run drawn timers instead of the default ones. The other bits choose
// the run as usual.
const timerSeeds = 1 << 57

func defaultTimers() timing.Settings {
	return timing.Settings{
		Heartbeat: timing.DefaultHeartbeat, Lease: timing.DefaultLease,
		ProbeInterval: health.Default().Interval, ProbeTimeout: health.Default().Timeout,
		HungAfter: failover.Default().HungAfter, FenceAfter: failover.Default().FenceAfter,
	}
}

// drawTimers draws each key independently, because safety must not depend on a sensible combination. The ranges end
// where the faults of a run would be too short to cause a failover.
func drawTimers(seed uint64) timing.Settings {
	rng := rand.New(rand.NewPCG(seed, timerSeeds))
	millis := func(least, most int) time.Duration {
		return time.Duration(least+rng.IntN(most-least+1)) * time.Millisecond
	}
	return timing.Settings{
		Heartbeat: millis(150, 600), Lease: millis(400, 5000),
		ProbeInterval: millis(300, 2000), ProbeTimeout: millis(300, 2000),
		HungAfter: millis(2000, 6000), FenceAfter: millis(3000, 12000), Tolerance: max(millis(-2000, 4000), 0),
	}
}

// withDrift returns the longest true time that a member's clock may need for d.
func withDrift(d time.Duration) time.Duration { return d * 102 / 100 }

// The following bounds of the rules are computed from the keys and not from timing.Timers, which is under test.

// giveUpBound returns how long a silent member is waited for.
func (s *sim) giveUpBound() time.Duration {
	if s.keys.Tolerance == 0 {
		return 0
	}
	return s.keys.Tolerance + 2*time.Second
}

// confirmBound returns how long a confirmation from the leader stays valid (S3).
func (s *sim) confirmBound() time.Duration { return withDrift(s.keys.Lease) }

// reachBound returns how long a member must have been able to reach a server before it is wrong to consider that
// server lost. It exceeds the time for which any probe result is considered fresh (S4).
func (s *sim) reachBound() time.Duration {
	return max(s.keys.ProbeInterval+2*s.keys.ProbeTimeout, 3*time.Second) + max(s.keys.Lease, time.Second)
}

// fenceBound returns how long the recorded primary may accept writes while its host is cut off (S7).
func (s *sim) fenceBound() time.Duration {
	return withDrift(max(s.keys.FenceAfter, s.giveUpBound())) + s.keys.Lease - timing.DefaultLease + fenceTakes
}

// formerBound returns how long a former holder may keep the virtual IP (S8). It keeps the IP until it learns of the
// new holder, or until first its lease and then the IP's lifetime expire.
func (s *sim) formerBound() time.Duration {
	return 3*time.Second + max(s.keys.Lease, s.giveUpBound()) + addressLives
}

// apartBound returns how long the holder of the virtual IP may be cut off from a primary that all other members reach.
func (s *sim) apartBound() time.Duration {
	return s.reachBound() + s.keys.ProbeInterval + s.giveUpBound()
}
