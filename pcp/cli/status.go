package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

// exitUnknown is the exit status of the status command if it cannot determine the state of the cluster.
const exitUnknown = 2

// clusterStatus is the result of the status command, and its JSON output.
type clusterStatus struct {
	Primary  string       `json:"primary"` // empty if there is no primary
	Since    *time.Time   `json:"since"`   // when the primary's status or role last changed
	Watchdog pcp.Watchdog `json:"watchdog"`
	Nodes    []pcp.Node   `json:"nodes"`
	// Change is the history entry that made Primary the primary, or null if there is none.
	Change *pcp.Change `json:"change"`
	// Tasks maps a server to the task that its agent is running, such as "rewind 60%".
	Tasks map[string]string `json:"tasks"`
	// Trouble lists the problems that need an operator. Notes lists conditions that do not need one yet.
	Trouble []statusProblem `json:"trouble"`
	Notes   []statusProblem `json:"notes"`
	// CutOff is set if the responding member has lost its majority, so the other fields may be stale.
	CutOff *pcp.CutOff `json:"cut_off"`
	Sites  []pcp.Site  `json:"sites,omitempty"`
	// FailoverCheck says whether a failover would work now.
	FailoverCheck *pcp.FailoverCheck `json:"failover_check,omitempty"`

	cluster string // value of --cluster for the commands that status suggests, or empty
}

// statusProblem is one problem or note in the status output.
type statusProblem struct {
	// Kind is the Kind of a pcp.Problem, or its name in earlier releases; see legacyKind.
	Kind   string `json:"kind"`
	Node   string `json:"node,omitempty"`
	Member string `json:"member,omitempty"`
	Reason string `json:"reason"`

	since    time.Time // zero if unknown
	repeated bool      // see pcp.Problem
}

func (t statusProblem) String() string {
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
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show a summary of the cluster and its problems",
		Long: `Show the primary, the virtual IPs, the servers, and any problems that need an operator. Run this
command first if something seems wrong. It is also suitable for monitoring scripts. See "pgproxy
nodes --help" for the columns of the table.

The first line is a summary. It normally begins with "primary NAME" and can contain these
markers:
  NO PRIMARY       there is no primary, or the primary is down
  WRITES FAIL      clients cannot write
  COMMITS WAIT     commits are waiting for a synchronous standby
  failover OFF     an operator has disabled automatic failover
  PAUSED           an operator has paused the cluster
  HAS NO MAJORITY  the member is cut off from the others, so its data may be stale
  CANNOT SERVE     a local error keeps the member from working

While clients cannot write, the line "What to do" gives the next step. The line below the table says
whether a failover would work now, to which server, and whether it could lose commits. That means
only that no obstacle is known, so the line also says when a change of the primary last succeeded.

If the configuration has a clusters section, the output has the first line of each cluster after
its name, and the exit status is the highest of all clusters. Use --cluster to see the details.

With --wait, the command first waits until every member is present, every standby streams and there
is no problem. If that takes too long, it names what is missing and fails.

Exit status:
  0  the cluster is healthy, or pgproxy is repairing it without help
  1  writes fail, or a problem needs an operator
  2  the state is unknown, because the member is unreachable, has no majority or cannot serve`,
		Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if wait < 0 {
				return usage("--wait must not be negative")
			}
			s, err := c.awaitReport(cmd.Context(), wait)
			if err != nil {
				return unknownStatusError{err}
			}
			if c.json() {
				err = c.printJSON(s, "  ")
			} else {
				err = c.print(s.text(c.view()))
			}
			if err != nil {
				return err
			}
			if cmd.Flags().Changed("wait") {
				return waitVerdict(s, wait)
			}
			return s.verdict()
		},
	}
	cmd.Flags().DurationVar(&wait, "wait", 0, "wait this long, such as 5m, for a complete cluster without problems")
	return cmd
}

// report is the result of the status command: a clusterStatus or an overview.
type report interface {
	text(view) string
	verdict() error // returns the error that determines the exit status
	missing() error // returns the first reason why status --wait is still waiting
}

func (c *console) readReport(ctx context.Context) (report, error) {
	names, err := c.clusterNames(ctx)
	if err != nil {
		return nil, err
	}
	client, err := c.client()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	if len(names) > 0 {
		return readOverview(ctx, client, names)
	}
	s, err := ReadStatus(ctx, client)
	s.completeCommands(c.cluster)
	return s, err
}

// completeCommands adds --cluster to the advice, and to the problems whose text ends with a command that brings
// writes back.
func (s *clusterStatus) completeCommands(cluster string) {
	s.cluster = cluster
	for _, problems := range [][]statusProblem{s.Trouble, s.Notes} {
		for i := range problems {
			if p := &problems[i]; cluster != "" && (p.Kind == "not_adopted" || p.Kind == "detached") {
				p.Reason += " --cluster " + cluster
			}
		}
	}
}

func (s clusterStatus) text(v view) string { return statusText(s, v) }

func (s clusterStatus) verdict() error {
	switch {
	case s.CutOff != nil:
		return printedError{unknownStatusError{s.CutOff}}
	case len(s.Trouble) > 0:
		return printedError{errors.New(s.Trouble[0].String())}
	}
	return nil
}

// unknownStatusError wraps an error that prevents status from determining the state of the cluster. It
// results in exitUnknown.
type unknownStatusError struct{ error }

func (e unknownStatusError) Unwrap() error { return e.error }

// ReadStatus queries a member for everything that the status command shows.
func ReadStatus(ctx context.Context, client *pcp.Client) (Status, error) {
	status, err := client.Status(ctx)
	if err != nil {
		return clusterStatus{}, err
	}
	return NewStatus(status), nil
}

// NewStatus arranges a member's diagnosis as the status command shows it.
func NewStatus(status pcp.Status) Status {
	s := clusterStatus{
		Watchdog: status.Watchdog, Nodes: status.Nodes, Tasks: status.Tasks, CutOff: status.CutOff, Sites: status.Sites, FailoverCheck: status.FailoverCheck,
		Trouble: []statusProblem{}, Notes: []statusProblem{},
	}
	for i := range s.Nodes {
		if s.Nodes[i].Role == "primary" {
			s.Primary, s.Since = s.Nodes[i].Name, &s.Nodes[i].Since
		}
	}
	changes := slices.DeleteFunc(slices.Clone(status.History), func(c pcp.Change) bool { return c.Kind == pcp.KindOutage })
	if n := len(changes); n > 0 && changes[n-1].To == s.Primary {
		s.Change = &changes[n-1]
	}
	for _, p := range status.Problems {
		switch t := (statusProblem{Kind: legacyKind(p), Node: p.Node, Member: p.Member, Reason: p.Text, since: p.Since, repeated: p.Repeated}); {
		case !s.hasLineFor(p, status.Problems):
		case p.Note:
			s.Notes = append(s.Notes, t)
		default:
			s.Trouble = append(s.Trouble, t)
		}
	}
	return s
}

// hasLineFor reports whether p, which is one of all, gets a line of its own.
func (s clusterStatus) hasLineFor(p pcp.Problem, all []pcp.Problem) bool {
	switch {
	case s.CutOff != nil: // only the member's own interfaces, lookups and fence agent are known, and they may be the cause
		return slices.Contains([]string{"no_carrier", "no_interface", "gateway_unreachable", "name_unresolved", "two_hosts_unready"}, p.Kind)
	case p.Kind == "recovery_waits": // the table shows the task while the agent is retrying the rebuild, but not that a restore stalls
		return s.Tasks[p.Node] == "" || s.Tasks[p.Node] == "restore"
	case slices.ContainsFunc(s.Nodes, func(n pcp.Node) bool { return n.Name == p.Node && n.Status == "quarantine" }):
		return true // no other line says why a restored primary is not replaced
	case p.Kind == "not_replaced" && s.Watchdog.Outage != nil: // a primary that runs or is in a failover has no node_down
		return !slices.ContainsFunc(all, func(q pcp.Problem) bool { return q.Kind == "node_down" && q.Node == p.Node })
	case p.Kind == "file_faulty": // the line for the member's configuration has the same text
		return !slices.ContainsFunc(all, func(q pcp.Problem) bool { return q.Kind == "configuration" && q.Member == p.Member })
	}
	return p.Kind != "not_replaced" // the line for the server that is down has the same text
}

// taskAndProgress returns the agent's task, followed by a percentage if the task reports progress. Most tasks
// do not.
func taskAndProgress(a *pcp.Agent) string {
	if a.Progress == nil || *a.Progress == 0 {
		return a.Task
	}
	return a.Task + " " + percent(*a.Progress)
}

// legacyKind returns the kind that status reports for p. Three kinds map to the names that earlier releases
// used.
func legacyKind(p pcp.Problem) string {
	switch p.Kind {
	case "slow":
		return "node_slow"
	case "not_streaming", "login_refused":
		return "node_trouble"
	}
	return p.Kind
}

// firstLineWidth is the number of columns that the first line of status should fit in.
const firstLineWidth = 80

// headline returns the text above the status table: a one-line summary of the cluster, followed by one line
// for each detail, such as an outage, an operation in progress or a pause.
func headline(s clusterStatus, v view) string {
	first, addressesFit := firstLine(s, v)
	lines := []string{first}
	w := s.Watchdog
	if o := w.Outage; o != nil {
		lines = append(lines, fmt.Sprintf("Writes have been failing since %s: %s", shortTime(o.Since, v.now), o.Text))
	}
	if s.commitsWait() && (w.Outage == nil || !w.Outage.CommitsWait()) { // otherwise the outage line has this cause
		lines = append(lines, "Commits are waiting for a synchronous standby")
	}
	if o := w.Operation; o != nil {
		text := capitalize(o.Kind) + " from " + o.From
		if o.To != "" {
			text += " to " + o.To
		}
		lines = append(lines, fmt.Sprintf("%s in progress since %s, step: %s", text, shortTime(o.Since, v.now), o.Step))
	}
	if p := w.Paused; p != nil {
		lines = append(lines, fmt.Sprintf("Paused since %s, %s", shortTime(p.Since, v.now), p.Reason))
	}
	if c := s.Change; c != nil && c.From != "" && !s.primaryDown() && !keptPrimary(*c) {
		lines = append(lines, "Last change of primary: "+changeReason(withoutErrors(*c)))
	}
	if !addressesFit {
		for _, address := range s.virtualIPs() {
			lines = append(lines, "Virtual IP "+address)
		}
	}
	for i := range lines {
		lines[i] = cleantext.Name(lines[i])
	}
	return strings.Join(lines, "\n")
}

// keptPrimary reports whether the change is a restart in place, or a switchover that was given up.
func keptPrimary(c pcp.Change) bool { return c.Kind == "switchover" && c.From == c.To }

// firstLine returns the first line of status. Scripts read the primary and the capitalized markers, so the line
// always has them. To fit firstLineWidth it omits, in this order, the virtual IPs, the running operation, the
// number of problems, and the time since which the primary has had its role or has been down. addressesFit is
// false if the virtual IPs were omitted.
func firstLine(s clusterStatus, v view) (line string, addressesFit bool) {
	w := s.Watchdog
	var since, operation, count string
	primary, addresses := "NO PRIMARY", strings.Join(s.virtualIPs(), "; ")
	switch c := s.Change; {
	case s.standbyCluster():
		primary = "standby cluster"
	case s.primaryDown():
		primary, since = primary+": "+s.Primary+" down", " since "+shortTime(*s.Since, v.now)
	case c != nil && c.From != "": // use the time of the promotion, which a restart in place does not change
		primary, since = "primary "+s.Primary, " since "+shortTime(c.At, v.now)
	case s.Primary != "":
		primary, since = "primary "+s.Primary, " since "+shortTime(*s.Since, v.now)
	}
	if w.Operation != nil {
		operation = w.Operation.Kind + " in progress"
	}
	switch n := len(s.Trouble); n {
	case 0:
	case 1:
		count = "1 problem"
	default:
		count = fmt.Sprintf("%d problems", n)
	}
	var markers []string
	if s.commitsWait() {
		markers = append(markers, "COMMITS WAIT")
	}
	if !w.Failover {
		markers = append(markers, "failover OFF")
	}
	if w.Paused != nil {
		markers = append(markers, "PAUSED")
	}

	join := func() string {
		parts := []string{primary + since}
		if w.Outage != nil && strings.HasPrefix(primary, "NO PRIMARY") {
			parts = append(parts, "WRITES FAIL")
		} else if w.Outage != nil {
			parts = slices.Insert(parts, 0, "WRITES FAIL")
		}
		parts = slices.Concat(parts, []string{operation, addresses}, markers, []string{count})
		return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), "; ")
	}
	addressesFit = len(join()) <= firstLineWidth
	for _, part := range []*string{&addresses, &operation, &count, &since} {
		if len(join()) > firstLineWidth {
			*part = ""
		}
	}
	return join(), addressesFit
}

// standbyCluster reports whether the cluster is meant to have no primary.
func (s clusterStatus) standbyCluster() bool {
	return slices.ContainsFunc(s.Watchdog.Problems, func(p pcp.Problem) bool { return p.Kind == "standby_cluster" })
}

// primaryDown reports whether the server that has the primary role is down.
func (s clusterStatus) primaryDown() bool {
	return slices.ContainsFunc(s.Nodes, func(n pcp.Node) bool { return n.Name == s.Primary && n.Status == "down" })
}

// commitsWait reports whether commits are waiting for a synchronous standby.
func (s clusterStatus) commitsWait() bool {
	return s.Watchdog.Outage != nil && s.Watchdog.Outage.CommitsWait() || s.problem("commits_wait") != nil
}

// virtualIPs returns a text of the form "ADDRESS on MEMBER" for each assigned virtual IP, or says that its holder is lost.
func (s clusterStatus) virtualIPs() (all []string) {
	for _, m := range s.Watchdog.Members {
		for _, address := range m.VIP {
			if m.State == "lost" {
				all = append(all, address+" not served ("+m.Name+" is lost)")
			} else {
				all = append(all, address+" on "+m.Name)
			}
		}
	}
	return all
}

// cutOffHeadline returns the summary for a member without a majority. The first line has the condition, and the
// following lines have the explanation.
func cutOffHeadline(cut *pcp.CutOff) string {
	condition, explanation := cut.Describe()
	return condition + "\n" + capitalize(explanation) + "\nNo client can write through this member."
}

// capitalize converts the first letter of s to upper case.
func capitalize(s string) string {
	_, n := utf8.DecodeRuneInString(s)
	return strings.ToUpper(s[:n]) + s[n:]
}

// withoutErrors removes driver errors from the reason of a change. It keeps the failure type (a row of the
// table in docs/failover-details.md) and its evidence. The history command shows the full reason.
func withoutErrors(c pcp.Change) pcp.Change {
	separator := " ("
	switch stored := cause.Of(nil, c.Reason); {
	case c.Summary != "":
		c.Reason = c.Summary
		return c
	case stored.Is(cause.NotSeen):
		separator = ": "
	case stored.Is(cause.Unreachable): // the parentheses in this reason list members, not errors
		return c
	}
	c.Reason, _, _ = strings.Cut(c.Reason, separator)
	return c
}

// statusText formats the status: the summary, the table of servers, and then the problems and notes.
func statusText(s clusterStatus, v view) string {
	if s.Watchdog.NoBackends {
		return cmp.Or(membersText(s, v), "the cluster main has no backends\n")
	}
	if s.CutOff != nil {
		text := cutOffHeadline(s.CutOff) + "\n\n" + nodesTable(s.Nodes, v)
		if len(s.Trouble) > 0 {
			text += "\n" + problemLines(s)
		}
		return text
	}
	nodes := slices.Clone(s.Nodes)
	for i := range nodes {
		if task := s.Tasks[nodes[i].Name]; task != "" {
			nodes[i].Status = task
		}
	}
	text := headline(s, v)
	if advice := s.Advice(); advice != "" {
		text += "\nWhat to do: " + cleantext.Name(advice)
	}
	text += "\n\n" + nodesTable(nodes, v) + outlookLines(s, v)
	if len(s.Trouble)+len(s.Notes)+len(s.Watchdog.Hints) > 0 {
		text += "\n" + problemLines(s)
	}
	return text
}

// outlookLines says whether a failover would work now, and what the loss of each site would cost.
func outlookLines(status clusterStatus, v view) (text string) {
	if c := status.FailoverCheck; c != nil {
		if text = "\n" + cleantext.Name(c.Text); c.Checked != nil {
			text += " (" + basisOf(c, v.now) + ")"
		}
	}
	for _, s := range status.Sites {
		text += "\n" + cleantext.Name(fmt.Sprintf("The loss of %s (%s) would cost %s", s.Name, strings.Join(s.Members, ", "), s.Text))
	}
	if text == "" {
		return ""
	}
	return text + "\n"
}

// basisOf says on what a promise of a failover rests. c.Checked must be set.
func basisOf(c *pcp.FailoverCheck, now time.Time) string {
	obstacle, proof := "no known obstacle", "no successful change of the primary is on record"
	if c.Answer != "yes" {
		obstacle = "no other known obstacle"
	}
	if c.LastSuccess != nil {
		proof = "a change of the primary last succeeded " + shortTime(*c.LastSuccess, now)
	}
	return obstacle + ", checked " + shortTime(*c.Checked, now) + "; " + proof
}

func problemLines(s clusterStatus) string {
	text := ""
	for _, t := range s.Trouble {
		text += cleantext.Name(t.String()) + "\n"
	}
	for _, t := range s.Notes {
		text += "note: " + cleantext.Name(t.String()) + "\n"
	}
	for _, hint := range s.Watchdog.Hints {
		text += "hint: " + cleantext.Name(hint) + "\n"
	}
	return text
}
