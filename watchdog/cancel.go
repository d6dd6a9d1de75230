package watchdog

import (
	"context"
	"sync"

	"github.com/hashicorp/raft"
)

// maxCancels limits the concurrent cancel calls to one member, so that calls to an unreachable member do not
// pile up.
const maxCancels = 16

// cancelRequest asks a member to cancel the running query of the session with this cancel key.
type cancelRequest struct {
	PID    uint32 `json:"pid"`
	Secret []byte `json:"secret"` // never logged
}

type cancelResponse struct {
	Known bool `json:"known"`
}

// CancelElsewhere forwards a client's cancel request to all other members except witnesses. It returns true
// as soon as one member has handled the key. It returns false if no reachable member knows the key or if ctx
// ends.
func (w *Watchdog) CancelElsewhere(ctx context.Context, pid uint32, secret []byte) bool {
	n := w.node.Load()
	if n == nil {
		return false
	}
	ctx, cancel := context.WithCancel(ctx)
	var asked sync.WaitGroup
	defer asked.Wait()
	defer cancel()
	servers := n.servers()
	answers := make(chan bool, len(servers))
	open := 0
	for _, s := range servers {
		if m := w.config().member(nameOf(s.ID)); string(s.ID) == n.id || m != nil && m.Witness {
			continue
		}
		open++
		asked.Go(func() { answers <- w.cancelOnMember(ctx, s, cancelRequest{PID: pid, Secret: secret}) })
	}
	for ; open > 0; open-- {
		// This receive needs no timeout, because every call returns when ctx ends, at the latest.
		if <-answers {
			return true
		}
	}
	return false
}

// cancelOnMember forwards a cancel request to one member and reports whether that member knew the key. Errors
// are ignored, because a member that is down has no sessions.
func (w *Watchdog) cancelOnMember(ctx context.Context, s raft.Server, q cancelRequest) bool {
	v, _ := w.cancelSlots.LoadOrStore(nameOf(s.ID), make(chan struct{}, maxCancels))
	slots := v.(chan struct{})
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
	case <-ctx.Done():
		return false
	}
	var a cancelResponse
	return w.caller.call(ctx, s.Address, "cancel", q, &a) == nil && a.Known
}

// handleCancel handles a cancel request that another member has forwarded.
func (w *Watchdog) handleCancel(ctx context.Context, q cancelRequest) cancelResponse {
	return cancelResponse{Known: w.deps.Cancel != nil && w.deps.Cancel(ctx, q.PID, q.Secret)}
}
