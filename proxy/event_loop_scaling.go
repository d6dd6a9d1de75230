package proxy

import (
	"context"
	"math/rand/v2"
	"runtime"
	"time"

	"github.com/pgproxy/pgproxy/proxy/netpoll"
)

// Sessions share as few event loops as their load allows, because a loop that wakes for a single message uses about
// twice the CPU time for it. The loops in use are always the first ones of Server.loops. The others sleep.

const (
	// loadInterval is how often the load of the event loops is sampled.
	loadInterval = 100 * time.Millisecond
	// busyShare is the share of a CPU at which a loop needs help. easyShare is the share that each loop is expected
	// to use after their number was reduced. The distance between them keeps that number steady.
	busyShare, easyShare = 0.7, 0.5
	// longRun is the CPU time without a pause at which a loop needs help even if it is idle afterwards, or gets
	// little CPU time. Such a run comes from one client's flood or expensive input, and delays all clients of the loop.
	longRun = 25 * time.Millisecond
	// calmTime is how long no loop must have needed help before their number is reduced.
	calmTime = 5 * time.Second
)

// loopScaler decides how many event loops are in use.
type loopScaler struct {
	inUse int
	calm  time.Duration // time since a loop last needed help, or since a reduction was last considered
	peak  float64       // highest total load during that time, in CPUs
}

// next returns the number of loops to use, at most limit. loads holds the work of each loop during the last period.
func (c *loopScaler) next(loads []netpoll.Load, period time.Duration, limit int) int {
	total, needsHelp := 0.0, false
	for _, load := range loads {
		share := float64(load.CPU) / float64(period)
		total += share
		needsHelp = needsHelp || share >= busyShare || load.Longest >= longRun
	}
	c.calm, c.peak = c.calm+period, max(c.peak, total)
	switch {
	case needsHelp:
		// A saturated loop does not show how much work is waiting. If one client floods it, doubling continues
		// up to the limit, so that the fewest clients share that loop.
		*c = loopScaler{inUse: 2 * c.inUse}
	case c.calm >= calmTime:
		*c = loopScaler{inUse: min(c.inUse, int(c.peak/easyShare)+1)}
	}
	c.inUse = min(c.inUse, limit)
	return c.inUse
}

// scaleLoops adapts the number of event loops in use to their load, until ctx is canceled.
func (s *Server) scaleLoops(ctx context.Context) {
	scaler, loads, last := loopScaler{inUse: 1}, make([]netpoll.Load, len(s.loops)), time.Now()
	tick := time.NewTicker(loadInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		for i, l := range s.loops {
			loads[i] = l.TakeLoad()
		}
		now := time.Now()
		// Loops beyond GOMAXPROCS would wait for each other's processors. That value follows a container's CPU limit.
		limit := min(len(s.loops), runtime.GOMAXPROCS(0))
		// A tick that follows a late one comes early, and a short period would exaggerate the load.
		n := scaler.next(loads, max(now.Sub(last), loadInterval), limit)
		last = now
		if n != int(s.loopsInUse.Load()) {
			s.useLoops(n)
		}
	}
}

// useLoops spreads all sessions evenly over the first n event loops.
func (s *Server) useLoops(n int) {
	s.log.Debug("number of event loops in use changed", "loops", n)
	s.loopsInUse.Store(int32(n))
	next := 0
	for _, u := range s.upstreams() {
		for _, c := range u.all() {
			c.locked(func() { c.moveTo(s.loops[next%n]) })
			next++
		}
	}
}

// movesVariable is the environment variable with which tests replace scaleLoops by shuffleSessions. Its value is
// Server.shuffleInterval.
const movesVariable = "PGPROXY_TEST_MOVES"

// shuffleSessions moves some sessions to random event loops at each interval, until ctx is canceled.
func (s *Server) shuffleSessions(ctx context.Context) {
	const sessionsPerTick = 16
	tick := time.NewTicker(s.shuffleInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		for _, u := range s.upstreams() {
			for _, c := range u.some(sessionsPerTick) {
				c.locked(func() { c.moveTo(s.loops[rand.IntN(len(s.loops))]) })
			}
		}
	}
}
