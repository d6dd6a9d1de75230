package pcp

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// Event is an entry of the cluster's event list. Text describes it for people, and the other fields are for
// programs.
type Event struct {
	At      time.Time `json:"at"`
	Epoch   uint64    `json:"epoch"`
	Backend string    `json:"backend,omitempty"`
	Text    string    `json:"text"`
	// Kind is the name of a cluster.EventKind, or a kind that only the promote stream uses, such as
	// "transactions_awaited".
	Kind    string `json:"kind"`
	Problem string `json:"problem,omitempty"` // kind of the problem, if Kind is "trouble" or "trouble_over"
	Node    string `json:"node,omitempty"`    // affected server; empty if the event concerns the whole cluster
	Reason  string `json:"reason,omitempty"`  // cause of the event
	By      string `json:"by,omitempty"`      // operator whose command caused the event, if any
	// Internal is true for a step of pgproxy's own protocols, which the text of pgproxy events omits.
	Internal bool `json:"internal,omitempty"`
	// MissingUntil is set in the first event of a list that is cut off. Events up to that time may have been dropped.
	MissingUntil time.Time `json:"missing_until,omitzero"`
}

// connectPrefix matches the text that pgx puts before the cause of a failed connection attempt. One error can
// contain several attempts, for example with and without TLS.
var connectPrefix = regexp.MustCompile("(?:failed to connect to `[^`]*`:\\s*|\n\\s*)?\\S+ \\([^\\s()]+\\): (?:server error: |tls error: |failed SASL auth: |dial error: (?:timeout: )?(?:dial \\w+ \\S+: )?)")

// Brief shortens the connection errors in text. It removes the dialed address, which pgx repeats up to three
// times, and reports a cause only once if consecutive attempts share it.
func Brief(text string) string {
	parts := connectPrefix.Split(text, -1)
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

// newEvent converts an event of the cluster state to its API form.
func newEvent(e cluster.Event) Event {
	v := Event{
		At: e.At, Epoch: e.Epoch, Backend: e.Backend, Node: e.Backend, Text: Brief(e.Text()),
		Kind: e.Kind.String(), Problem: e.Problem.String(), Reason: Brief(e.Why()), Internal: e.Internal(),
	}
	if e.Kind == cluster.EventTrouble {
		v.Reason = v.Text
	}
	v.By = operatorOf(e.Cause, e.Reason)
	return v
}

// operatorOf returns the operator who ordered an entry of the cluster state, or "" if none did.
func operatorOf(c *cause.Cause, reason string) string {
	if c = cause.Of(c, reason); c.Is(cause.Ordered) {
		return c.Operator
	}
	return ""
}

func newEvents(events []cluster.Event) []Event {
	all := make([]Event, len(events))
	for i, e := range events {
		all[i] = newEvent(e)
	}
	return all
}

// allEvents returns the stored events, and marks the list if it is cut off.
func allEvents(s *cluster.State) []Event {
	all := newEvents(s.Events)
	if len(all) > 0 {
		all[0].MissingUntil = s.EventsMissingUntil()
	}
	return all
}

// Events returns the newest of the stored events, oldest first.
func (d *Deps) Events() []Event { return newEvents(d.Cluster.State().WithRecentEvents().Events) }

func (s *Server) events(ctx context.Context, r *request) error {
	if r.flag("follow") {
		return s.followEvents(ctx, r)
	}
	return r.out.value(allEvents(s.deps.Cluster.State()))
}

// Loss describes the transactions and WAL of a former primary that the new primary did not receive.
type Loss = cluster.Loss

// Change is an entry in the cluster's history: a change of primary, or a write outage during which the
// primary did not change. From and To are equal if the same server remained or again became the primary.
type Change struct {
	At       time.Time `json:"at"`   // time at which To began to accept writes
	From     string    `json:"from"` // previous primary; empty if there was none
	To       string    `json:"to"`
	Timeline uint32    `json:"timeline"`
	Kind     string    `json:"kind"` // "failover", "switchover", "outage", or "unknown" if no operation caused the change
	Reason   string    `json:"reason"`
	Summary  string    `json:"summary,omitempty"` // Reason without the errors of servers and drivers; empty if Reason has no code
	By       string    `json:"by"`                // operator who requested the change or gave Command, if any
	NoWrites float64   `json:"no_writes_seconds"` // duration of the write outage in seconds
	Lost     *Loss     `json:"lost"`              // data that To did not receive, without Unacknowledged; null if that cannot be determined
	Unknown  string    `json:"unknown,omitempty"` // why Lost is null
	// EmptiedUnlogged is true if the change has emptied unlogged tables. Lost does not count their rows.
	EmptiedUnlogged bool `json:"emptied_unlogged,omitempty"`
	// Command is the operator's command for which a failover or an outage has waited, such as "promote --accept-loss".
	Command string `json:"command,omitempty"`
	Restart bool   `json:"restart,omitempty"` // the switchover was a restart of the primary
	// Protected is true if synchronous replication has kept every acknowledged commit in a failover. Unacknowledged then
	// counts the discarded commits, once From is back.
	Protected      bool   `json:"protected,omitempty"`
	Unacknowledged uint64 `json:"unacknowledged,omitempty"`
	// MissingAfter is the time after which commits may be missing. It is zero if none is missing, or if it is unknown.
	MissingAfter time.Time `json:"missing_after,omitzero"`
	// OlderMissing is set in the first entry of a history that is full, so that entries may have been dropped.
	OlderMissing bool `json:"older_missing,omitempty"`
}

// KindOutage is the Kind of a Change that is an outage without a failover or switchover.
const KindOutage = "outage"

func newChange(s *cluster.State, c cluster.Change) Change {
	kind := c.Kind.String()
	if c.OnlyOutage() {
		kind = KindOutage
	}
	reason, summary := c.Cause.Or(c.Reason), c.Cause.WithoutErrors().String()
	if u := c.Upgrade; u != nil {
		reason = fmt.Sprintf("to PostgreSQL %d, %s", u.Version, reason)
		if summary = reason; !u.Committed {
			summary += ", rolled back"
			reason = summary + ": " + u.Failed
		}
	}
	change := Change{
		At: c.At, From: c.From, To: c.To, Timeline: c.Timeline, Kind: kind, Reason: reason,
		Summary: summary, EmptiedUnlogged: c.EmptiedUnlogged(), Restart: c.InPlace, Protected: c.Protected,
		By: operatorOf(c.Cause, c.Reason), NoWrites: c.NoWrites.Seconds(), Lost: c.Lost, Unknown: unknownLoss(s, c),
	}
	if o := c.Order; o != nil {
		change.By, change.Command = o.Cause.Operator, o.Command
	}
	switch discarded := cmp.Or(c.Lost, new(Loss)); {
	case c.Protected:
		change.Lost, change.Unknown, change.Unacknowledged = &Loss{Bytes: discarded.Bytes}, "", discarded.Transactions
	case c.Lost == nil || discarded.Transactions > 0:
		change.MissingAfter = c.LastCommit
	}
	return change
}

// unknownLoss returns the reason why the data loss of a change is not known, or "" if it is known.
func unknownLoss(s *cluster.State, c cluster.Change) string {
	b := s.Backend(c.From)
	switch {
	case c.Lost != nil:
		return ""
	case c.Unknown != "" || c.UnknownCause != nil:
		return Brief(c.UnknownCause.Or(c.Unknown))
	case c.From == "":
		return "there was no previous primary"
	case b == nil:
		return c.From + " was removed"
	case b.Agent == "":
		return c.From + " has no agent that could read its WAL"
	case b.Status == cluster.StatusUp:
		return (&cause.Cause{Code: cause.OldWALGone, Backend: c.From}).String()
	}
	return c.From + " is not back yet"
}

// history responds with the changes of primary and the outages, oldest first.
func (s *Server) history(_ context.Context, r *request) error {
	return r.out.value(history(s.deps.Cluster.State()))
}

func history(s *cluster.State) []Change {
	all := []Change{}
	for _, c := range s.Changes {
		all = append(all, newChange(s, c))
	}
	if len(all) >= cluster.MaxChanges {
		all[0].OlderMissing = true
	}
	return all
}

// Events returns the stored events, oldest first.
func (c *Client) Events(ctx context.Context) (all []Event, err error) {
	return all, c.get(ctx, "events", &all)
}

// FollowEvents calls fn with the most recent events and then with each new one. It returns when ctx is
// canceled, fn fails, the server stops or the connection is lost.
func (c *Client) FollowEvents(ctx context.Context, fn func(Event) error) error {
	_, err := stream(ctx, c, http.MethodGet, "events?follow=1", nil, fn)
	return err
}

// History returns the changes of primary and the outages, oldest first.
func (c *Client) History(ctx context.Context) (all []Change, err error) {
	return all, c.get(ctx, "history", &all)
}
