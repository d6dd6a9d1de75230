package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/pcp"
)

// exitUnknown is the exit status of status when nobody can tell how the cluster is.
const exitUnknown = 2

// clusterStatus is what status shows, and with -o json writes.
type clusterStatus struct {
	Primary  string       `json:"primary"` // "" none
	Since    *time.Time   `json:"since"`   // when it became the primary
	Watchdog pcp.Watchdog `json:"watchdog"`
	Nodes    []pcp.Node   `json:"nodes"`
	// Change is how the primary became it; null: not known.
	Change *pcp.Change `json:"change"`
	// Tasks is what agents do to the servers, such as "rewind 60%", by server.
	Tasks map[string]string `json:"tasks"`
	// Trouble is what needs a person, Notes what only may.
	Trouble []trouble `json:"trouble"`
	Notes   []trouble `json:"notes"`
	// CutOff tells that the asked member cannot know; null: it does.
	CutOff *pcp.CutOff `json:"cut_off"`
}

// trouble is one thing that does not mend itself.
type trouble struct {
	Kind   string `json:"kind"` // no_primary, operation_late, node_down, node_quarantined, node_slow, node_trouble, agent, member_lost, configuration
	Node   string `json:"node,omitempty"`
	Member string `json:"member,omitempty"`
	Reason string `json:"reason"`

	problem string // the kind in pgproxy_problem where it differs from Kind, which earlier releases have fixed
}

func (t trouble) String() string {
	switch {
	case t.Kind == "member_lost":
		return "member " + t.Member + " is lost"
	case t.Member != "":
		return "member " + t.Member + ": " + t.Reason
	case t.Node != "":
		return t.Node + ": " + t.Reason
	}
	return t.Reason
}

func (c *console) statusCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show in short how the cluster is, for people and for monitoring",
		Long: `Show the primary, who holds the address, the servers, and what needs a person.

Exit status: 0 all is well, or pgproxy is at work on it; 1 writes fail, or a person is needed;
2 the asked member cannot tell.`,
		Args: arguments(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			client, err := c.client()
			if err != nil {
				return statusError{err}
			}
			defer client.Close()
			s, err := readStatus(cmd.Context(), client)
			if err != nil {
				return statusError{err}
			}
			if c.json() {
				err = c.value(s, "  ")
			} else {
				err = c.print(statusText(s, c.view()))
			}
			switch {
			case err != nil:
				return err
			case s.CutOff != nil:
				return saidError{statusError{s.CutOff}}
			case len(s.Trouble) > 0:
				return saidError{errors.New(s.Trouble[0].String())}
			}
			return nil
		},
	}
}

// statusError is why status cannot tell.
type statusError struct{ error }

func (e statusError) Unwrap() error { return e.error }

// readStatus asks for all of it.
func readStatus(ctx context.Context, client *pcp.Client) (s clusterStatus, err error) {
	nodes, err := client.Nodes(ctx)
	if cut, ok := errors.AsType[*pcp.CutOff](err); ok {
		s = clusterStatus{Nodes: nodes, Tasks: map[string]string{}, Trouble: []trouble{}, Notes: []trouble{}, CutOff: cut}
		s.Watchdog, _ = client.Watchdog(ctx) // what it still knows of the members
		return s, nil
	}
	if err != nil {
		return s, err
	}
	return statusFor(ctx, client, nodes)
}

// statusFor adds to the servers what else matters.
func statusFor(ctx context.Context, client *pcp.Client, nodes []pcp.Node) (s clusterStatus, err error) {
	s.Nodes, s.Tasks = nodes, make(map[string]string)
	if s.Watchdog, err = client.Watchdog(ctx); err != nil {
		return s, err
	}
	health, err := client.Health(ctx)
	if err != nil {
		return s, err
	}
	for i := range s.Nodes {
		if s.Nodes[i].Role == "primary" {
			s.Primary, s.Since = s.Nodes[i].Name, &s.Nodes[i].Since
		}
	}
	since := make(map[string]time.Time)
	for _, n := range s.Nodes {
		since[n.Name] = n.Since
	}
	for _, h := range health {
		if task := taskOf(h, since[h.Name]); task != "" {
			s.Tasks[h.Name] = task
		}
	}
	changes, _ := client.History(ctx) // an earlier release keeps none
	changes = slices.DeleteFunc(changes, func(c pcp.Change) bool { return c.Kind == pcp.KindOutage })
	if n := len(changes); n > 0 && changes[n-1].To == s.Primary {
		s.Change = &changes[n-1]
	}
	s.Trouble, s.Notes = troubles(s, health)
	return s, nil
}

// startingFor is how long a server that runs again may take until it is used.
const startingFor = 30 * time.Second

// taskAndProgress names what an agent does, and how far it is. Most tasks never tell that.
func taskAndProgress(a *pcp.Agent) string {
	if a.Progress == nil || *a.Progress == 0 {
		return a.Task
	}
	return a.Task + " " + percent(*a.Progress)
}

// taskOf says what happens to a server that is not up, by itself; "" nothing does.
func taskOf(h pcp.Health, since time.Time) string {
	a := h.Agent
	switch {
	case a == nil:
		return ""
	case a.Task != "":
		return taskAndProgress(a)
	case h.Status != "down":
		return ""
	case a.Server == "starting", (a.Server == "standby" || a.Server == "primary") && time.Since(since) < startingFor:
		return "starting"
	}
	return ""
}

// operationFor is how long a failover or switchover takes at most when nothing is wrong.
const operationFor = time.Minute

// told are the kinds of problems that are known by other ways, too: why a server is down, and how a file differs.
var told = []string{"not_replaced", "file_faulty"}

// kindOf returns the kind of trouble that a problem has had since before there was a list of them.
func kindOf(p pcp.Problem) string {
	switch p.Kind {
	case "slow":
		return "node_slow"
	case "not_streaming", "login_refused":
		return "node_trouble"
	}
	return p.Kind
}

// troubles names what does not mend itself, and what may be worth to know.
func troubles(s clusterStatus, health []pcp.Health) (all, notes []trouble) {
	all, notes = []trouble{}, []trouble{}
	said := make(map[string]bool) // by the list, of what their agents say, too
	for _, p := range s.Watchdog.Problems {
		t := trouble{Kind: kindOf(p), Node: p.Node, Member: p.Member, Reason: p.Text, problem: p.Kind}
		if p.Kind == "recovery_waits" || p.Kind == "agent_locked_out" {
			said[p.Node] = true
		}
		switch {
		case p.Kind == "recovery_waits" && s.Tasks[p.Node] != "": // it is tried again
		case slices.Contains(told, p.Kind):
		case p.Note:
			notes = append(notes, t)
		default:
			all = append(all, t)
		}
	}
	operation := s.Watchdog.Operation
	switch {
	case operation != nil && time.Since(operation.Since) > operationFor:
		all = append(all, trouble{Kind: "operation_late", Reason: "the " + operation.Kind + " does not come to its end; events says what it waits for"})
	case operation == nil && s.Primary == "":
		all = append(all, trouble{Kind: "no_primary", Reason: "there is no primary"})
	}
	lost := make(map[string]bool)
	for _, m := range s.Watchdog.Members {
		lost[m.Name] = m.State == "lost"
	}
	why, slow := make(map[string]string), make(map[string]bool)
	for _, n := range s.Nodes {
		why[n.Name] = cmp.Or(n.Reason, n.Why) // an earlier release has no reason
		slow[n.Name] = n.OnlySlow()
	}
	for _, h := range health {
		if s.Tasks[h.Name] != "" || operation != nil && operation.From == h.Name {
			continue // it is being worked on
		}
		if operation != nil && operation.To == h.Name && h.Status == "waiting" && time.Since(operation.Since) <= operationFor {
			continue // it takes over the disk of the other host
		}
		t := trouble{Node: h.Name, Reason: why[h.Name]}
		switch a := h.Agent; {
		case said[h.Name]:
			continue
		case a != nil && a.Trouble != "":
			t.Kind, t.Reason = "agent", pcp.Brief(a.Trouble)
		case h.Status == "quarantine" && !h.Alive:
			t.Kind, t.Reason = "node_quarantined", strings.TrimSuffix("this member does not reach it: "+pcp.Brief(h.Error), ": ")
		case h.Status == "quarantine":
			t.Kind, t.Reason = "node_quarantined", "it is not what it should be, and only a person can judge it; events says why"
		case h.Status == "down" && h.Ready && t.Reason != "":
			t.Kind = "node_down"
		case h.Status == "down":
			t.Kind, t.Reason = "node_down", strings.TrimSuffix("it is down: "+cmp.Or(t.Reason, pcp.Brief(h.Error)), ": ")
		case h.Status == "up" && t.Reason != "" && s.Watchdog.Problems == nil: // an earlier release
			if t.Kind = "node_trouble"; slow[h.Name] {
				t.Kind = "node_slow"
			}
		default:
			continue
		}
		all = append(all, t)
	}
	for _, m := range s.Watchdog.Members {
		switch {
		case lost[m.Name]:
			all = append(all, trouble{Kind: "member_lost", Member: m.Name, Reason: "the leader does not hear it"})
		case m.Differs != "":
			all = append(all, trouble{Kind: "configuration", Member: m.Name, Reason: m.Differs})
		}
	}
	return all, notes
}

// headline says in one line who is the primary, and what is out of the ordinary.
func headline(s clusterStatus, v view) string {
	parts := []string{"NO PRIMARY"}
	switch c, down := s.Change, slices.ContainsFunc(s.Nodes, func(n pcp.Node) bool { return n.Name == s.Primary && n.Status == "down" }); {
	case down:
		parts[0] += fmt.Sprintf(": %s is down since %s", s.Primary, when(*s.Since, v.now))
	case c != nil && c.From != "": // a server that was started again in its place is the primary for longer than it is up
		parts[0] = fmt.Sprintf("primary %s since %s (%s)", s.Primary, when(c.At, v.now), whyChanged(withoutErrors(*c)))
	case s.Primary != "":
		parts[0] = fmt.Sprintf("primary %s since %s", s.Primary, when(*s.Since, v.now))
	}
	if o := s.Watchdog.Outage; o != nil {
		at := 0
		if strings.HasPrefix(parts[0], "NO PRIMARY") {
			at = 1
		}
		parts = slices.Insert(parts, at, fmt.Sprintf("WRITES FAIL since %s: %s", when(o.Since, v.now), o.Text))
	}
	if o := s.Watchdog.Operation; o != nil {
		text := o.Kind + " from " + o.From
		if o.To != "" {
			text += " to " + o.To
		}
		parts = append(parts, fmt.Sprintf("%s under way since %s: %s", text, when(o.Since, v.now), o.Step))
	}
	for _, m := range s.Watchdog.Members {
		for _, address := range m.VIP {
			parts = append(parts, address+" on "+m.Name)
		}
	}
	waits := s.Watchdog.Outage != nil && s.Watchdog.Outage.CommitsWait()
	if waits || slices.ContainsFunc(s.Trouble, func(t trouble) bool { return t.Kind == "commits_wait" }) {
		parts = append(parts, "COMMITS WAIT for a synchronous standby")
	}
	if !s.Watchdog.Failover {
		parts = append(parts, "failover OFF")
	}
	if p := s.Watchdog.Paused; p != nil {
		parts = append(parts, fmt.Sprintf("PAUSED since %s, %s", when(p.Since, v.now), p.Reason))
	}
	switch n := len(s.Trouble); n {
	case 0:
	case 1:
		parts = append(parts, "1 problem")
	default:
		parts = append(parts, fmt.Sprintf("%d problems", n))
	}
	return printable(strings.Join(parts, "; "))
}

// withoutErrors removes the drivers' errors from the reason of a change, and keeps the row of the table and its evidence.
// The history has the errors.
func withoutErrors(c pcp.Change) pcp.Change {
	separator := " ("
	switch {
	case strings.HasPrefix(c.Reason, "not seen by "):
		separator = ": "
	case strings.HasPrefix(c.Reason, "unreachable: "): // its parentheses hold members
		return c
	}
	c.Reason, _, _ = strings.Cut(c.Reason, separator)
	return c
}

// statusText shows a status: a line above the servers, and what is wrong below.
func statusText(s clusterStatus, v view) string {
	if s.CutOff != nil {
		return s.CutOff.Error() + " No client can write through it.\n\n" + nodesTable(s.Nodes, v)
	}
	nodes := slices.Clone(s.Nodes)
	for i := range nodes {
		if task := s.Tasks[nodes[i].Name]; task != "" {
			nodes[i].Status = task
		}
	}
	text := headline(s, v) + "\n\n" + nodesTable(nodes, v)
	if len(s.Trouble)+len(s.Notes) > 0 {
		text += "\n" + troubleLines(s)
	}
	return text
}

func troubleLines(s clusterStatus) string {
	text := ""
	for _, t := range s.Trouble {
		text += printable(t.String()) + "\n"
	}
	for _, t := range s.Notes {
		text += "note: " + printable(t.String()) + "\n"
	}
	return text
}
