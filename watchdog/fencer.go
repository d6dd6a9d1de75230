package watchdog

import (
	"context"
	"time"

	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

// fenceRetry is the pause after a failed run of the fence agent.
const fenceRetry = 2 * time.Second

// fencer runs the fence agent in the background, so that watchPartner notices if the partner returns meanwhile.
// Only watchPartner's goroutine calls its methods.
type fencer struct {
	w      *Watchdog
	member string
	rules  *takeover.Watch

	run      *fenceRun // nil if no agent is running
	off      bool      // the agent has confirmed that the host is off
	failedAt time.Time // when the agent has last failed during this failure of the partner, or zero
}

// fenceRun is one run of the fence agent.
type fenceRun struct {
	action takeover.Action
	stop   context.CancelFunc
	began  time.Time
	done   chan struct{} // closed when ended and err are set
	ended  time.Time
	err    error
}

// start begins the action ReachDevice or FenceFirst.
func (f *fencer) start(ctx context.Context, action takeover.Action) {
	ctx, stop := context.WithCancel(ctx)
	r := &fenceRun{action: action, stop: stop, began: time.Now(), done: make(chan struct{})}
	f.run = r
	go func() { // confirmed or cancel awaits it
		defer close(r.done)
		defer stop()
		if action == takeover.FenceFirst {
			f.w.log.Warn("watchdog: switching off the host of a silent member", "member", f.member)
			r.err = f.w.fenceAgent(ctx, f.member, "off")
		} else if valueOf(&f.w.partner.device).hasStatus {
			_, r.err = f.w.powerStatus(ctx, f.member)
		}
		r.ended = time.Now()
	}()
}

// busy reports whether the agent is running or has just failed.
func (f *fencer) busy() bool { return f.run != nil || time.Since(f.failedAt) < fenceRetry }

// cancel kills a running agent. The device may still complete an order that it has received.
func (f *fencer) cancel() {
	if f.run != nil {
		f.run.stop()
		<-f.run.done
	}
	f.run, f.failedAt = nil, time.Time{}
	f.w.partner.fenceError.Store(nil)
}

// confirmed reports whether the fence agent has switched the partner's host off. If a run of the agent has just
// ended, confirmed first records its result in f and in f.rules.
func (f *fencer) confirmed() bool {
	r := f.run
	if r == nil {
		return f.off
	}
	select {
	case <-r.done:
		f.run = nil
	default:
		return false
	}
	// Some agents fail to report the status of a dead host, but can switch it off. They get one attempt. If the
	// device is unreachable instead, that attempt fails equally soon, before it is the partner's turn.
	tryAnyway := f.failedAt.IsZero() && r.ended.Sub(r.began) < f.rules.Delay
	switch {
	case r.action == takeover.ReachDevice && (r.err == nil || tryAnyway):
		f.rules.Reached(r.ended)
	case r.err == nil:
		f.off = true
	default:
		f.w.log.Error("watchdog: fencing has failed, so this member does not take over", "err", r.err)
		f.w.partner.fenceError.Store(new(r.err.Error()))
		f.failedAt = r.ended
		f.rules.FenceFailed()
	}
	return f.off
}
