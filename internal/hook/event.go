package hook

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// Event is the JSON document that a hook receives. docs/monitoring.md describes the fields.
type Event struct {
	ID       string             `json:"id"`
	Kind     cluster.NoticeKind `json:"kind"`
	Cluster  string             `json:"cluster"`
	At       time.Time          `json:"at"`
	Text     string             `json:"text"`
	Reason   string             `json:"reason,omitempty"`
	Since    time.Time          `json:"since,omitzero"`
	From     string             `json:"from,omitempty"`
	To       string             `json:"to,omitempty"`
	Timeline uint32             `json:"timeline,omitempty"`
	Problem  string             `json:"problem,omitempty"`
	Node     string             `json:"node,omitempty"`
	Member   string             `json:"member,omitempty"`
	By       string             `json:"by,omitempty"`
}

// newEvent converts a notice. The result depends only on the arguments, so every member sends the same document.
func newEvent(clusterName string, n cluster.Notice) Event {
	e := Event{
		// The time tells apart the notices of outboxes that have each counted from 1.
		ID:   fmt.Sprintf("%s-%d-%d", clusterName, n.At.UnixMilli(), n.Number),
		Kind: n.Kind, Cluster: clusterName, At: n.At, Reason: n.Reason, Since: n.Since,
		From: n.From, Timeline: n.Timeline, Problem: n.Problem, Node: n.Backend, Member: n.Member,
	}
	if n.SystemID != 0 {
		// Processes that share no Raft log, such as those that serve an entry of clusters, agree on this ID too.
		e.ID = fmt.Sprintf("%s-%d-%d-%s", clusterName, n.SystemID, n.Timeline, n.Backend)
	}
	subject, lasted := cmp.Or(n.Backend, n.Member, "the cluster"), n.At.Sub(n.Since).Round(100*time.Millisecond)
	switch n.Kind {
	case cluster.NoticeFailover, cluster.NoticeSwitchover:
		e.To = n.Backend
		e.Text = fmt.Sprintf("%s from %s to %s", n.Kind, n.From, n.Backend)
		if o := n.Order; o != nil {
			e.By = o.Cause.Operator
			e.Text += fmt.Sprintf(" by %s (%s)", e.By, o.Command)
		} else if c := cause.Of(n.Cause, n.Reason); c.Is(cause.Ordered) {
			e.By = c.Operator
		}
	case cluster.NoticeOutage:
		e.Text = "no client can write"
	case cluster.NoticeOutageOver:
		e.Text = fmt.Sprintf("clients can write again after an outage of %v", lasted)
	case cluster.NoticeProblem:
		e.Text = fmt.Sprintf("%s has the problem %s", subject, n.Problem)
	case cluster.NoticeProblemOver:
		e.Text = fmt.Sprintf("%s no longer has the problem %s", subject, n.Problem)
	case kindTest:
		e.Text = "test event from " + subject
	}
	if e.Text = clusterName + ": " + e.Text; n.Reason != "" && n.Kind != cluster.NoticeProblemOver && n.Kind != cluster.NoticeOutageOver {
		e.Text += ": " + n.Reason
	}
	return e
}

// deliver makes one attempt to pass an event to the hook.
func (c *Config) deliver(ctx context.Context, e Event) error {
	var data bytes.Buffer
	encoder := json.NewEncoder(&data)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(e); err != nil {
		return err
	}
	return c.call(ctx, data.Bytes())
}
