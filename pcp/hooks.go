package pcp

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// HookResult is the outcome of a test event for one entry of on_event.
type HookResult struct {
	Hook string // such as on_event[0]
	Err  error  // nil if the event was delivered
}

// testHooks delivers a test event to this member's hooks. The response is a stream without items, because a hook
// may take longer than a client waits for a plain response.
func (s *Server) testHooks(ctx context.Context, r *request) error {
	if err := r.decode(&struct{}{}); err != nil {
		return err
	}
	done := make(chan []HookResult, 1)
	go func() { done <- s.deps.TestHooks(ctx, r.by) }()
	alive := time.NewTicker(keepAliveInterval)
	defer alive.Stop()
	for {
		select {
		case results := <-done:
			if ctx.Err() != nil {
				return s.streamEnd(ctx, r)
			}
			return s.reportHooks(r, results)
		case <-alive.C:
			_ = r.out.keepAlive() // a lost client cancels ctx, which ends the hooks
		}
	}
}

func (s *Server) reportHooks(r *request, results []HookResult) error {
	var delivered, parts []string
	for _, h := range results {
		if h.Err != nil {
			parts = append(parts, fmt.Sprintf("%s has failed on %s: %v", h.Hook, s.deps.Member, h.Err))
		} else {
			delivered = append(delivered, h.Hook)
		}
	}
	if len(delivered) > 0 {
		parts = append(parts, fmt.Sprintf("%s delivered a test event to %s", s.deps.Member, strings.Join(delivered, ", ")))
	}
	switch text := strings.Join(parts, "; "); {
	case len(results) == 0:
		return conflict("the configuration of %s has no entry in on_event", s.deps.Member)
	case len(delivered) < len(results):
		return httpErrorf(http.StatusBadGateway, "%s", text)
	default:
		return r.out.endUnchanged("%s", text)
	}
}

// TestHooks makes the member deliver a test event to each of its hooks. It fails if a delivery fails.
func (c *Client) TestHooks(ctx context.Context) (string, error) {
	return stream(ctx, c, http.MethodPost, "events/test", struct{}{}, func(struct{}) error { return nil })
}
