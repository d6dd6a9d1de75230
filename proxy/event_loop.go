package proxy

import (
	"cmp"
	"fmt"
	"log/slog"
	"runtime"

	"github.com/pgproxy/pgproxy/proxy/netpoll"
)

// eventLoop is a loop and what the sessions use while it serves them.
type eventLoop struct {
	*netpoll.Loop
	index         int              // among the loops
	outputs       outputs          // of the session that is served
	deferred      []*clientSession // those that wait for the end of the turn
	deferredBytes []byte           // their output
	batch         deferredBatch
}

func newEventLoop(index int) (*eventLoop, error) {
	l := &eventLoop{index: index, deferredBytes: make([]byte, 0, maxDeferredBytes)}
	var err error
	l.Loop, err = netpoll.New(l, monotonic)
	return l, err
}

// ownerOf returns the eventLoop that a loop is of.
func eventLoopOf(l *netpoll.Loop) *eventLoop { return l.Owner().(*eventLoop) }

// newLoops makes the event loops that the configuration asks for, and says in the log what they run on.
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
		return nil, fmt.Errorf("listen.driver is io_uring, which the kernel lacks or forbids (%w): set it to auto", refused)
	default:
		log.Info("event loops use epoll, since the kernel lacks or forbids io_uring", "loops", n, "err", refused)
	}
	return loops, nil
}

// AutoDriver returns what DriverAuto stands for in this process.
func AutoDriver() Driver {
	if netpoll.RingWorks() != nil {
		return DriverEpoll
	}
	return DriverIOUring
}
