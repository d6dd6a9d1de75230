package pcp

import (
	"context"
	"errors"
	"net/http"
	"regexp"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Event is one thing that has happened to the cluster, as a sentence and in fields for programs.
type Event struct {
	At      time.Time `json:"at"`
	Epoch   uint64    `json:"epoch"`
	Backend string    `json:"backend,omitempty"`
	Text    string    `json:"text"`
	Kind    string    `json:"kind"`              // of cluster.EventKind, or one of promote
	Problem string    `json:"problem,omitempty"` // of the kinds trouble and trouble_over: what is or was wrong
	Node    string    `json:"node,omitempty"`    // the server that it is about; "" all
	Reason  string    `json:"reason,omitempty"`  // why
	By      string    `json:"by,omitempty"`      // who ordered it; "" nobody did
}

// attempt is what a driver says before the reason why it could not connect. It may have tried more than once, with TLS and without.
var attempt = regexp.MustCompile("(?:failed to connect to `[^`]*`:\\s*|\n\\s*)?\\S+ \\([^\\s()]+\\): (?:server error: |tls error: |failed SASL auth: |dial error: (?:timeout: )?(?:dial \\w+ \\S+: )?)")

// Brief leaves out what stands in a reason three times, which address was dialled, and a reason that it has twice.
func Brief(text string) string {
	parts := attempt.Split(text, -1)
	brief := parts[0]
	for i, part := range parts[1:] {
		switch why := strings.TrimSpace(part); {
		case i+2 == len(parts):
			brief += part
		case !strings.HasPrefix(parts[i+2], why):
			brief += why + "; "
		}
	}
	return brief
}

// newEvent shows what the cluster has noted.
func newEvent(e cluster.Event) Event {
	v := Event{
		At: e.At, Epoch: e.Epoch, Backend: e.Backend, Node: e.Backend, Text: Brief(e.Text()),
		Kind: e.Kind.String(), Problem: e.Problem.String(), Reason: Brief(e.Reason),
	}
	if e.Kind == cluster.EventTrouble {
		v.Reason = v.Text
	}
	v.By = orderedBy(v.Reason)
	return v
}

// completed returns an event with the fields that a member of the first release does not tell.
func (e Event) completed() Event {
	if e.Kind != "" {
		return e
	}
	known := cluster.ParseEvent(e.Text)
	known.At, known.Epoch, known.Backend = e.At, e.Epoch, e.Backend
	return newEvent(known)
}

// orderedBy returns the operator who is the reason of something; "" there is none.
func orderedBy(reason string) string {
	by, _ := strings.CutPrefix(reason, "ordered by ")
	if by == reason {
		return ""
	}
	return by
}

func newEvents(events []cluster.Event) []Event {
	all := make([]Event, len(events))
	for i, e := range events {
		all[i] = newEvent(e)
	}
	return all
}

func (s *Server) events(ctx context.Context, r *request) error {
	if r.flag("follow") {
		return s.followEvents(ctx, r)
	}
	return r.out.value(newEvents(s.deps.Cluster.State().Events))
}

// Loss is what a former primary had and the new one has not.
type Loss = cluster.Loss

// Change is a change of the primary, or an outage without one. From and To are the same if the primary stayed or came back.
type Change struct {
	At       time.Time `json:"at"`   // since then To takes writes
	From     string    `json:"from"` // "" there was none
	To       string    `json:"to"`
	Timeline uint32    `json:"timeline"`
	Kind     string    `json:"kind"` // failover, switchover, outage, or unknown: no operation led to it
	Reason   string    `json:"reason"`
	By       string    `json:"by"`                // who ordered it; "" nobody did
	NoWrites float64   `json:"no_writes_seconds"` // for how long nobody took writes
	Lost     *Loss     `json:"lost"`              // null: Unknown says why
	Unknown  string    `json:"unknown,omitempty"`
}

// KindOutage is the Kind of a Change that is an outage without a failover or switchover.
const KindOutage = "outage"

func newChange(s *cluster.State, c cluster.Change) Change {
	kind := c.Kind.String()
	if c.OnlyOutage() {
		kind = KindOutage
	}
	return Change{
		At: c.At, From: c.From, To: c.To, Timeline: c.Timeline, Kind: kind, Reason: c.Reason,
		By: orderedBy(c.Reason), NoWrites: c.NoWrites.Seconds(), Lost: c.Lost, Unknown: unknownLoss(s, c),
	}
}

// unknownLoss says why nobody can tell what a change has cost; "" it is known.
func unknownLoss(s *cluster.State, c cluster.Change) string {
	b := s.Backend(c.From)
	switch {
	case c.Lost != nil:
		return ""
	case c.Unknown != "":
		return Brief(c.Unknown)
	case c.From == "":
		return "there was no primary before"
	case b == nil:
		return c.From + " was removed"
	case b.Agent == "":
		return c.From + " has no agent that reads its log"
	case b.Status == cluster.StatusUp:
		return c.From + " has come back without its old log"
	}
	return c.From + " is not back yet"
}

// history shows how the primary has changed, oldest first.
func (s *Server) history(_ context.Context, r *request) error {
	all := []Change{}
	state := s.deps.Cluster.State()
	for _, c := range state.Changes {
		all = append(all, newChange(state, c))
	}
	return r.out.value(all)
}

// Events returns the last events, oldest first.
func (c *Client) Events(ctx context.Context) (all []Event, err error) {
	err = c.get(ctx, "events", &all)
	for i := range all {
		all[i] = all[i].completed()
	}
	return all, err
}

// FollowEvents calls see with the last events and then with each new one, until
// ctx ends, see fails or the server stops.
func (c *Client) FollowEvents(ctx context.Context, see func(Event) error) error {
	_, err := stream(ctx, c, http.MethodGet, "events?follow=1", nil, func(e Event) error { return see(e.completed()) })
	return err
}

// History returns how the primary has changed, oldest first.
func (c *Client) History(ctx context.Context) (all []Change, err error) {
	err = c.get(ctx, "history", &all)
	if isUnknown(err) {
		err = errors.New("the asked member runs an earlier release, which keeps no history; events has the last steps")
	}
	return all, err
}
