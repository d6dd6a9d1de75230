package proxy

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/netpoll"
)

// eventLoop is a netpoll.Loop with the buffers that its sessions share.
type eventLoop struct {
	*netpoll.Loop
	index         int              // position in Server.loops
	outputs       outputs          // scratch space for the output of the session being served
	deferred      []*clientSession // sessions with work deferred to the end of the iteration
	deferredBytes []byte           // buffer for the deferred output of those sessions
	batch         deferredBatch
	scratch       lb.Scratch
}

func newEventLoop(index int) (*eventLoop, error) {
	l := &eventLoop{index: index, deferredBytes: make([]byte, 0, maxDeferredBytes)}
	var err error
	l.Loop, err = netpoll.New(l, monotonic.Now)
	return l, err
}

// eventLoopOf returns the eventLoop that wraps l.
func eventLoopOf(l *netpoll.Loop) *eventLoop { return l.Owner().(*eventLoop) }

// newLoops creates the configured number of event loops and logs whether they use io_uring or epoll.
func newLoops(cfg *ListenConfig, log *slog.Logger) ([]*eventLoop, error) {
	n := cfg.Loops
	if n == 0 {
		n = (runtime.GOMAXPROCS(0) + 1) / 2
	}
	loops := make([]*eventLoop, n)
	var refused error
	for i := range loops {
		l, err := newEventLoop(i)
		if err != nil {
			return nil, err
		}
		if cfg.Driver != DriverEpoll {
			refused = cmp.Or(refused, l.UseRing())
		}
		loops[i] = l
	}
	switch {
	case cfg.Driver == DriverEpoll:
		log.Info("event loops use epoll", "loops", n)
	case refused == nil:
		log.Info("event loops use io_uring", "loops", n)
	case cfg.Driver == DriverIOUring:
		return nil, fmt.Errorf("listen.driver is io_uring, but the kernel does not support or allow it (%w): set listen.driver to auto", refused)
	default:
		log.Info("event loops use epoll, because the kernel does not support or allow io_uring", "loops", n, "err", refused)
	}
	return loops, nil
}

// AutoDriver returns the driver that DriverAuto selects in this process.
func AutoDriver() Driver {
	if netpoll.RingWorks() != nil {
		return DriverEpoll
	}
	return DriverIOUring
}

// runLoops runs the event loops, and moves the sessions between them, until ctx is canceled.
func (s *Server) runLoops(ctx context.Context) error {
	var g errgroup.Group
	for _, l := range s.loops {
		g.Go(func() error { return l.Run(ctx) })
	}
	move := s.scaleLoops
	if s.shuffleInterval > 0 {
		move = s.shuffleSessions
	}
	if len(s.loops) > 1 {
		move(ctx)
	}
	return g.Wait()
}

// leastLoadedLoop returns the event loop in use that has the fewest connections.
func (s *Server) leastLoadedLoop() *eventLoop {
	return slices.MinFunc(s.loops[:s.loopsInUse.Load()], func(a, b *eventLoop) int { return cmp.Compare(a.Conns(), b.Conns()) })
}

// loopsInUseGauge returns the metric for Server.loopsInUse.
func (s *Server) loopsInUseGauge() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pgproxy_event_loops", Help: "Event loops in use. Their number follows the load, up to listen.loops.",
	}, func() float64 { return float64(s.loopsInUse.Load()) })
}
