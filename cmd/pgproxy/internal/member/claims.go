package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/claim"
)

// addClaims creates the claim.Sender if the agents of other members may end this member's sessions. It returns the value
// for proxy.Deps.LoggedIn.
func (s *stack) addClaims() func(address string, pid uint32) {
	if s.cfg.Watchdog == nil || s.cfg.Failover.Mode != failover.ModeManaged {
		return nil
	}
	s.claims = claim.NewSender(s.cfg.Name, s.sendClaim, s.log)
	return s.claims.Add
}

// sendClaim implements claim.SendFunc. If no other member manages the server, it makes the Sender forget the sessions.
func (s *stack) sendClaim(ctx context.Context, address string, q claim.Request) (response claim.Response, err error) {
	backends := s.watchdog.State().Backends
	if len(backends) == 0 {
		return response, errors.New("the cluster state has no servers yet")
	}
	i := slices.IndexFunc(backends, func(b cluster.Backend) bool { return b.Address == address })
	if i < 0 || backends[i].Agent == "" || backends[i].Agent == s.cfg.Name {
		for _, session := range q.Sessions {
			response.Ended = append(response.Ended, session.PID)
		}
		return response, nil
	}
	body, err := json.Marshal(q)
	if err == nil {
		body, err = s.watchdog.Operate(ctx, backends[i].Agent, claim.Verb, body)
	}
	if err == nil {
		err = json.Unmarshal(body, &response)
	}
	return response, err
}

// answerClaim passes another member's claim.Request to the agent.
func (m *member) answerClaim(body json.RawMessage) (json.RawMessage, error) {
	if m.agent == nil {
		return nil, errors.New("this member has no agent")
	}
	var q claim.Request
	if err := json.Unmarshal(body, &q); err != nil {
		return nil, fmt.Errorf("decode %s: %w", claim.Verb, err)
	}
	return json.Marshal(m.agent.Claim(q))
}
