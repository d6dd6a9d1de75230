package proxy

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

const (
	// stallTime is the CPU time in one turn from which on an event loop counts as stalled. Elapsed time would also count
	// a suspended or overloaded host.
	stallTime = time.Second
	// stallInterval is how often the loops are sampled.
	stallInterval = 100 * time.Millisecond
)

// stallWatch reports event loops that spend stallTime in one turn, while the turn is still running.
type stallWatch struct {
	stalled atomic.Bool               // a loop is stalled
	last    atomic.Pointer[time.Time] // when one was last seen stalled; nil: never
}

// sampledTurn is the turn in which a loop was last sampled.
type sampledIteration struct {
	began   int64
	start   time.Duration // the CPU time of the loop's thread when the turn began
	stalled bool
}

// run samples the loops until ctx ends.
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
				log.Info("event loop serves its clients again", "loop", i, "after", time.Duration(monotonic()-iteration.began).Round(stallInterval))
				iteration.stalled = false
			}
			switch {
			case !running:
			case began != iteration.began: // it is assumed to have been on a CPU so far, for one interval at most
				*iteration = sampledIteration{began: began, start: cpu - min(time.Duration(monotonic()-began), stallInterval)}
			case !iteration.stalled && cpu-iteration.start >= stallTime-stallInterval: // the turn may end before the next sample
				iteration.stalled = true
				stalls.Inc()
				log.Warn("event loop is stalled: one turn has taken a second of CPU time, and its clients wait", "loop", i, "connections", l.Conns())
			}
			stalled = stalled || iteration.stalled
		}
		if stalled {
			w.last.Store(new(time.Now()))
		}
		w.stalled.Store(stalled)
	}
}

// LoopStall reports whether an event loop is stalled now: its running turn has taken a second of CPU time, so that its
// clients get no answers. last is when a loop was last seen stalled, or the zero time if none ever was.
func (s *Server) LoopStall() (now bool, last time.Time) {
	now = s.stalls.stalled.Load()
	if t := s.stalls.last.Load(); t != nil {
		last = *t
	}
	return now, last
}
