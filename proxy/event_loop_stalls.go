package proxy

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
)

const (
	// stallTime is the CPU time in one iteration at which an event loop counts as stalled. Wall-clock time is
	// not used, because it would also flag a suspended or overloaded host.
	stallTime = time.Second
	// stallInterval is how often the CPU time of the event loops is sampled.
	stallInterval = 100 * time.Millisecond
)

// stallWatch detects an event loop that spends stallTime in one iteration, and reports it while that
// iteration is still running.
type stallWatch struct {
	stalled atomic.Bool               // true while any event loop is stalled
	last    atomic.Pointer[time.Time] // when a loop was last seen stalled; nil if never
}

// sampledIteration is the iteration that an event loop was in when it was last sampled.
type sampledIteration struct {
	began   int64
	start   time.Duration // estimated CPU time of the loop's thread when the iteration began
	stalled bool
}

// run samples the event loops until ctx is canceled.
func (w *stallWatch) run(ctx context.Context, loops []*eventLoop, stalls prometheus.Counter, log *slog.Logger) {
	iterations := make([]sampledIteration, len(loops))
	tick := time.NewTicker(stallInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		stalled := false
		for i, l := range loops {
			iteration := &iterations[i]
			began, cpu, running := l.Running()
			if iteration.stalled && (!running || began != iteration.began) {
				log.Info("event loop serves its clients again", "loop", i, "after", time.Duration(monotonic.Now()-iteration.began).Round(stallInterval))
				iteration.stalled = false
			}
			switch {
			case !running:
			case began != iteration.began:
				// The loop is in a new iteration, whose CPU time so far is unknown. Estimate it as the
				// wall-clock time since the iteration began, capped at one sampling interval.
				*iteration = sampledIteration{began: began, start: cpu - min(time.Duration(monotonic.Now()-began), stallInterval)}
			case !iteration.stalled && cpu-iteration.start >= stallTime-stallInterval:
				// Report the stall one sampling interval before it reaches stallTime, because the iteration
				// may end before the next sample.
				iteration.stalled = true
				stalls.Inc()
				log.Warn("event loop is stalled: one iteration has used a second of CPU time, and its clients are waiting", "loop", i, "connections", l.Conns())
			}
			stalled = stalled || iteration.stalled
		}
		if stalled {
			w.last.Store(new(time.Now()))
		}
		w.stalled.Store(stalled)
	}
}

// LoopStall reports whether an event loop is stalled now. A loop is stalled if its current iteration has used
// about a second of CPU time, during which its clients get no responses. last is when a loop was last seen
// stalled, or the zero time if none ever was.
func (s *Server) LoopStall() (now bool, last time.Time) {
	now = s.stalls.stalled.Load()
	if t := s.stalls.last.Load(); t != nil {
		last = *t
	}
	return now, last
}
