package hook

import (
	"context"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// The pause before a retry starts at firstPause and doubles up to longestPause.
const (
	firstPause   = time.Second
	longestPause = time.Minute
)

// sender delivers the notices to one hook, in order.
type sender struct {
	dispatcher *Dispatcher
	key        string

	// finished is the last notice that this sender has delivered, skipped or given up. The cluster state may not
	// show that yet.
	finished cluster.Notice
	failing  uint64        // number of the notice that failures and pause refer to
	failures int           // failed attempts
	pause    time.Duration // pause after the last failed attempt
}

func (s *sender) run(ctx context.Context) {
	for ctx.Err() == nil {
		changed := s.dispatcher.deps.Cluster.Changed()
		var again <-chan time.Time
		if pause, waiting := s.step(ctx); waiting {
			changed, again = nil, time.After(pause)
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-again:
		}
	}
}

// step works on the hook's oldest notice. It returns false if there is none, and otherwise the time to wait
// before the next step.
func (s *sender) step(ctx context.Context) (pause time.Duration, waiting bool) {
	d := s.dispatcher
	outbox := d.deps.Cluster.State().Outbox
	h := outbox.Hook(s.key)
	if h == nil || h.Done == outbox.Last {
		return 0, false
	}
	n := outbox.Notices[slices.IndexFunc(outbox.Notices, func(n cluster.Notice) bool { return n.Number > h.Done })]
	if n.Number != s.finished.Number || !n.At.Equal(s.finished.At) {
		hooks := *d.hooks.Load()
		i := slices.IndexFunc(hooks, func(c Config) bool { return c.Key() == s.key })
		if i < 0 || s.responsible(ctx, h) != d.deps.Member {
			return tick, true
		}
		if hooks[i].wants(n.Kind) && !s.attempt(ctx, &hooks[i], hookName(i), n) {
			return s.pause, true
		}
		s.countDropped(hookName(i), h.Done, n.Number)
		s.finished = n
	}
	if d.propose(ctx, cluster.OutboxChange{Hook: s.key, Done: n.Number}) != nil {
		return tick, true
	}
	return applyDelay, true
}

// applyDelay is the time that a follower gets to apply its own proposal before the sender looks again.
const applyDelay = 20 * time.Millisecond

// responsible returns the member that delivers to h: the leader if it has the hook, and otherwise the first
// running member that has it. It returns "" if there is none, or no majority.
func (s *sender) responsible(ctx context.Context, h *cluster.Hook) string {
	members := s.dispatcher.deps.Members(ctx)
	if members.Leader == "" || slices.Contains(h.Members, members.Leader) {
		return members.Leader
	}
	if i := slices.IndexFunc(h.Members, func(name string) bool { return members.Running[name] }); i >= 0 {
		return h.Members[i]
	}
	return ""
}

// attempt calls the hook once. It returns false if the notice needs another attempt.
func (s *sender) attempt(ctx context.Context, c *Config, name string, n cluster.Notice) bool {
	d := s.dispatcher
	if s.failing != n.Number {
		s.failing, s.failures, s.pause = n.Number, 0, 0
	}
	n.Reason = d.deps.Brief(n.Cause.Or(n.Reason))
	event := newEvent(d.deps.Name, n)
	err := c.deliver(d.watchingCertificate(ctx, name), event)
	switch {
	case err == nil:
		d.failing.clear(s.key)
	case ctx.Err() != nil, n.Problem == failingProblem: // the events about that problem must not cause it again
	case s.failures >= min(c.Retries, failingAfter-1):
		d.failing.add(s.key, err)
	}
	log := d.deps.Logger.With("hook", name, "kind", event.Kind, "id", event.ID)
	switch {
	case err == nil:
		log.Info("on_event: delivered an event")
		d.deliveries.WithLabelValues(name, outcomeDelivered).Inc()
		return true
	case ctx.Err() != nil: // the notice stays in the outbox for the next sender
		return false
	case s.failures >= c.Retries:
		log.Error("on_event: gave up delivering an event", "attempts", s.failures+1, "error", err, "event", event.Text)
		d.deliveries.WithLabelValues(name, outcomeGivenUp).Inc()
		return true
	}
	s.failures, s.pause = s.failures+1, min(max(2*s.pause, firstPause), longestPause)
	log.Warn("on_event: the hook has failed, retrying", "error", err, "after", s.pause)
	d.deliveries.WithLabelValues(name, outcomeRetried).Inc()
	return false
}

// countDropped reports the notices between done and next, which a full outbox has dropped.
func (s *sender) countDropped(name string, done, next uint64) {
	if dropped := next - done - 1; dropped > 0 {
		s.dispatcher.deps.Logger.Error("on_event: dropped events because too many were waiting", "hook", name, "events", dropped)
		s.dispatcher.deliveries.WithLabelValues(name, outcomeGivenUp).Add(float64(dropped))
	}
}
