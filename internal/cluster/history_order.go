package cluster

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// Order is the operator's command for which a failover or an outage has waited. It is immutable.
type Order struct {
	Command string       `json:"command"` // such as "promote --accept-loss"; it has no text except a backend's name
	Cause   *cause.Cause `json:"cause"`   // has the code cause.Ordered
}

// newOrder returns nil unless the given cause or reason names an operator.
func newOrder(command string, c *cause.Cause, reason string) *Order {
	if c = cause.Of(c, reason); !c.Is(cause.Ordered) {
		return nil
	}
	return &Order{Command: command, Cause: c}
}

// decidingOrder returns the command that has let the backend named by to replace the last primary, or nil if pgproxy has
// decided by itself. A detach or "failover on" counts only if the failover was waiting, and if no stronger command was given.
func (s *State) decidingOrder(to string) *Order {
	old := s.Backend(s.LastPrimary())
	if old == nil {
		return nil
	}
	var takeover, accepted, unblocked *Order
	var takeoverEpoch uint64
	waits := false
	for _, e := range s.eventsSinceWorking(old.Name) {
		switch {
		case e.Kind == EventTrouble && e.Problem == ProblemNotReplaced:
			waits = true
		case e.Kind == EventTakeover && s.LeftBehind(old.Agent):
			takeover, takeoverEpoch = newOrder("takeover", e.Cause, e.Reason), e.Epoch
		case e.Kind == EventLossAccepted && e.Epoch == takeoverEpoch:
			accepted = newOrder("takeover --accept-loss", e.Cause, e.Reason)
		case e.Kind == EventLossAccepted:
			accepted = newOrder("promote --accept-loss", e.Cause, e.Reason)
		case e.Kind == EventNodeDetached && (waits || e.Backend == old.Name):
			unblocked = newOrder("detach "+e.Backend, e.Cause, e.Reason)
		case e.Kind == EventFailoverOn && waits:
			unblocked = newOrder("failover on", e.Cause, e.Reason)
		}
	}
	switch {
	case accepted != nil && s.hadAcceptedLossFor(to):
		return accepted
	case takeover != nil:
		return takeover
	}
	return unblocked
}

// hadAcceptedLossFor is like hasAcceptedLossFor, but also considers an order that was withdrawn or replaced during the
// standby's promotion.
func (s *State) hadAcceptedLossFor(standby string) bool {
	return s.hasAcceptedLossFor(standby) || slices.ContainsFunc(s.eventsSinceWorking(s.LastPrimary()), func(e Event) bool {
		return e.Kind == EventLossAccepted && e.Backend == standby
	})
}

// eventsSinceWorking returns the events since the given primary last began to work.
func (s *State) eventsSinceWorking(primary string) []Event {
	for i, e := range slices.Backward(s.Events) {
		recovered := e.Kind == EventNodeUp || e.Kind == EventTroubleOver && e.Problem == ProblemNotReplaced
		if e.Kind == EventPrimary || recovered && e.Backend == primary {
			return s.Events[i+1:]
		}
	}
	return s.Events
}

// takeoverSince returns an operator's takeover after the given time, or nil.
func (s *State) takeoverSince(since time.Time) *Order {
	for _, e := range slices.Backward(s.Events) {
		if e.Kind == EventTakeover && e.At.After(since) {
			return newOrder("takeover", e.Cause, e.Reason)
		}
	}
	return nil
}
