package cluster

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// maxClaims is the maximum length of State.Claims.
const maxClaims = 128

// Apply returns these errors for KindClaim.
var (
	ErrClaimed = errors.New("another host has claimed the token")
	ErrExpired = errors.New("the token has expired")
)

// Claim records that a host has used a join token. It contains no secret: only the members' secret turns the
// token's ID into the token.
type Claim struct {
	Token   string    `json:"token"` // ID of the token
	Host    string    `json:"host"`
	Key     string    `json:"key"`     // hash of a random key that the host keeps
	Expires time.Time `json:"expires"` // when the token expires if it is unclaimed
	Until   time.Time `json:"until"`   // when the host can no longer use the token; later than Expires
}

// SameHost reports whether one host has made both claims.
func (c Claim) SameHost(other Claim) bool { return c.Host == other.Host && c.Key == other.Key }

// Claim returns the claim of the token with the given ID, or nil if there is none.
func (s *State) Claim(token string) *Claim {
	if i := slices.IndexFunc(s.Claims, func(c Claim) bool { return c.Token == token }); i >= 0 {
		return &s.Claims[i]
	}
	return nil
}

// claim binds a token to a host, or confirms that it is bound to that host. A claim is forgotten only after its
// token has expired, so a token cannot be claimed twice.
func (e *edit) claim(c Command) error {
	if c.Claim == nil {
		return errors.New("the command describes no claim")
	}
	old := e.Claim(c.Claim.Token)
	tokenExpired := old == nil && !e.at.Before(c.Claim.Expires)
	claimExpired := old != nil && !e.at.Before(old.Until)
	switch {
	case tokenExpired || claimExpired:
		return ErrExpired
	case old != nil && !old.SameHost(*c.Claim):
		return ErrClaimed
	case old != nil:
		return nil
	}
	current := slices.DeleteFunc(slices.Clone(e.Claims), func(c Claim) bool { return !e.at.Before(c.Until) })
	if len(current) >= maxClaims {
		return fmt.Errorf("%d tokens have been used recently, which is the limit", maxClaims)
	}
	e.Claims = append(current, *c.Claim)
	e.addEvent(Event{Kind: EventTokenUsed, Detail: c.Claim.Host})
	return nil
}
