package cluster

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

func claimCommand(token, host, key string, at time.Duration) Command {
	c := Claim{Token: token, Host: host, Key: key, Expires: testStart.Add(time.Hour), Until: testStart.Add(2 * time.Hour)}
	return Command{Kind: KindClaim, At: testStart.Add(at), Claim: &c}
}

func TestClaim(t *testing.T) {
	s, err := Apply(State{Format: Release101}, claimCommand("t", "h2", "k", 0))
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		c    Command
		want error
	}{
		{claimCommand("t", "h2", "k", 0), nil},
		{claimCommand("t", "h2", "k", 90*time.Minute), nil},
		{claimCommand("t", "h2", "k", 2*time.Hour), ErrExpired},
		{claimCommand("t", "h2", "other", 0), ErrClaimed},
		{claimCommand("t", "h3", "k", 0), ErrClaimed},
		{claimCommand("unused", "h2", "k", time.Hour), ErrExpired},
	} {
		if next, err := Apply(s, tt.c); !errors.Is(err, tt.want) || next.Epoch != s.Epoch {
			t.Errorf("%+v at %v: epoch %d and error %v, want %d and %v", *tt.c.Claim, tt.c.At, next.Epoch, err, s.Epoch, tt.want)
		}
	}
}

func TestClaimsAreBounded(t *testing.T) {
	s := State{Format: Release101}
	for i := range maxClaims + 1 {
		var err error
		if s, err = Apply(s, claimCommand(fmt.Sprint(i), "h", "k", 0)); (err == nil) != (i < maxClaims) {
			t.Fatalf("claim %d: %v", i, err)
		}
	}
	later := claimCommand("later", "h", "k", 2*time.Hour)
	later.Claim.Expires = later.At.Add(time.Hour)
	if s, err := Apply(s, later); err != nil || len(s.Claims) != 1 {
		t.Errorf("%d claims remain after the others have ended: %v", len(s.Claims), err)
	}
}
