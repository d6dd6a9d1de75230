package pcp

import (
	"context"
	"net/http"
	"time"

	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

// JoinToken is a token with which one host can join the cluster. Token and Command are secrets.
type JoinToken struct {
	Token   string    `json:"token"`
	Address string    `json:"address"` // host:port of the member's watchdog
	Expires time.Time `json:"expires"`
	Command string    `json:"command"` // the command line to run on the new host
}

type joinTokenRequest struct {
	TTL float64 `json:"ttl_seconds,omitempty"` // 0 for the default
}

// joinToken responds with a new join token.
func (s *Server) joinToken(ctx context.Context, r *request) error {
	var q joinTokenRequest
	if err := r.decode(&q); err != nil {
		return err
	}
	if q.TTL == 0 {
		q.TTL = invite.DefaultTTL.Seconds()
	}
	if q.TTL < 1 || q.TTL > invite.MaxTTL.Seconds() {
		return httpErrorf(http.StatusBadRequest, "a token must be valid for 1s to %.0fh", invite.MaxTTL.Hours())
	}
	t, address, err := s.deps.NewJoinToken(ctx, time.Duration(q.TTL*float64(time.Second)))
	if err != nil {
		return conflict("%v", err)
	}
	r.out.done = "created a join token that expires at " + t.Expires().Format(time.DateTime) + " UTC"
	return r.out.value(JoinToken{Token: t.Text(), Address: address, Expires: t.Expires(), Command: invite.CommandLine(address, t)})
}

// JoinToken creates a join token that expires after ttl, or after an hour if ttl is 0.
func (c *Client) JoinToken(ctx context.Context, ttl time.Duration) (t JoinToken, err error) {
	_, err = c.fetch(ctx, http.MethodPost, "token", joinTokenRequest{TTL: ttl.Seconds()}, &t)
	return t, err
}
