package watchdog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
)

// operateRequest is an operator's query or command that one member forwards to another.
type operateRequest struct {
	Verb  string          `json:"verb"`
	Order json.RawMessage `json:"order,omitempty"`
}

// Operate forwards an operator's query or command to the given member and returns its response.
func (w *Watchdog) Operate(ctx context.Context, member, verb string, order json.RawMessage) (json.RawMessage, error) {
	n := w.node.Load()
	if n == nil {
		return nil, ErrNoLeader
	}
	for _, s := range n.servers() {
		if w.memberOf(string(s.ID)) != member {
			continue
		}
		var answer json.RawMessage
		err := w.caller.call(ctx, s.Address, "operate", operateRequest{Verb: verb, Order: order}, &answer)
		return answer, err
	}
	return nil, fmt.Errorf("%s: %w", member, ErrNotMember)
}

// handleOperate handles an operator's request that another member has forwarded.
func (w *Watchdog) handleOperate(ctx context.Context, q operateRequest) (json.RawMessage, error) {
	if w.deps.Operate == nil {
		return nil, errors.New("this member does not accept operator requests")
	}
	return w.deps.Operate(ctx, q.Verb, q.Order)
}
