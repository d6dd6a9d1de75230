package pcp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestClientsOfAllMembers checks that any member can list and terminate the sessions of the other members.
func TestClientsOfAllMembers(t *testing.T) {
	f := newFixture(t)
	f.start()
	c := f.client()
	sessions, err := c.Sessions(t.Context())
	partial, ok := errors.AsType[*Partial](err)
	if !ok || len(partial.Absent) != 1 || partial.Absent["h3"] != "no route to host" {
		t.Errorf("%v: h3 alone does not answer", err)
	}
	if len(sessions) != 2 || sessions[0].Member != "h2" || sessions[1].Member != "h1" {
		t.Fatalf("%+v: want the one of h2, which does something, and the one of h1", sessions)
	}
	if s := sessions[0]; s.WaitsFor != "client" || s.Statement != "COPY t TO STDOUT" {
		t.Errorf("%+v: nobody says what it does", s)
	}
	pools, err := c.Pools(t.Context())
	if _, ok := errors.AsType[*Partial](err); !ok || len(pools) != 2 || pools[0].Member != "h1" || pools[1].Member != "h2" {
		t.Errorf("%+v, %v", pools, err)
	}
	for _, member := range []string{"h2", ""} { // a script may pass the ID without the member
		if done, err := c.Kill(t.Context(), member, 8); err != nil || done != "session h2/8 of bob@app from  was terminated" {
			t.Errorf("kill %q: %q, %v", member, done, err)
		}
	}
	for member, want := range map[string]string{
		"h2": "no session 9", "": "session 9 not found; see pgproxy sessions", "h3": "no route to host", "h9": `"h9" is not a member that serves clients; the other members are h2, h3`,
	} {
		if _, err := c.Kill(t.Context(), member, 9); err == nil || err.Error() != want {
			t.Errorf("kill %s/9: %v, want %q", member, err, want)
		}
	}
}

// TestUnknownForwardedRequest checks which responses of another member mean that it runs an earlier release.
func TestUnknownForwardedRequest(t *testing.T) {
	for response, want := range map[string]bool{
		`h1: unknown request %q`:                               true,
		`h1: %s: read the reply of a program: unknown request`: false,
		`h1: %s: unknown request "another"`:                    false,
	} {
		d := newFixture(t).newDeps()
		d.Member = "h2"
		d.LogicalSlots = func(context.Context) ([]cluster.SlotState, error) { return nil, nil }
		d.Operate = func(_ context.Context, _, verb string, _ json.RawMessage) (json.RawMessage, error) {
			return nil, fmt.Errorf(response, verb)
		}
		if _, err := d.DescribeMember(t.Context(), "h1"); errors.Is(err, errOldRelease) != want {
			t.Errorf("%s: DescribeMember() = %v, want an earlier release = %v", response, err, want)
		}
		if _, err := d.askSlots(t.Context()); errors.Is(err, errOldRelease) != want {
			t.Errorf("%s: askSlots() = %v, want an earlier release = %v", response, err, want)
		}
	}
}

// TestTextOfUnknownRequest checks the text by which the members of earlier releases recognize an unknown request.
func TestTextOfUnknownRequest(t *testing.T) {
	const want = `unknown request "levitate"`
	if _, err := Answer(&Deps{}, "levitate", nil); err == nil || err.Error() != want {
		t.Errorf("Answer() = %v, want %s", err, want)
	}
}

// TestRequestOfALaterRelease checks the errors for a route and an option that the member does not know.
func TestRequestOfALaterRelease(t *testing.T) {
	f := newFixture(t)
	f.start()
	epoch := f.log.State().Epoch
	for verb, want := range map[string]string{
		"levitate": "this member runs an earlier release that does not support the request POST /v1/levitate; upgrade and restart pgproxy on its host",
		"detach":   `this member runs an earlier release that does not support the option "gently"; nothing was changed`,
		"promote":  `this member runs an earlier release that does not support the option "gently"; nothing was changed`,
	} {
		_, err := f.client().command(t.Context(), verb, map[string]any{"node": "h2", "gently": true})
		if err == nil || err.Error() != want {
			t.Errorf("%s: got %v, want %s", verb, err, want)
		}
	}
	if got := f.log.State().Epoch; got != epoch {
		t.Errorf("the epoch is %d, want %d", got, epoch)
	}
}
