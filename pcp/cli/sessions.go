package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

// maxBlockersShown limits the blockers that are described below the table.
const maxBlockersShown = 5

// sessionFilter selects sessions. An empty field matches all of them.
type sessionFilter struct {
	database, user string
	states         []string
}

// stateName returns the state for a value of --state, which may have hyphens or underscores in place of spaces.
func stateName(value string) string { return strings.NewReplacer("-", " ", "_", " ").Replace(value) }

func (f sessionFilter) check() error {
	for _, value := range f.states {
		if !slices.Contains([]string{"active", "held", "idle", "idle in transaction"}, stateName(value)) {
			return usage("--state is %q, but must be active, held, idle or idle-in-transaction", value)
		}
	}
	return nil
}

func (f sessionFilter) excludes(s pcp.Session) bool {
	isState := func(value string) bool { return stateName(value) == s.State }
	return f.database != "" && cleantext.Name(f.database) != s.Database || f.user != "" && cleantext.Name(f.user) != s.User ||
		len(f.states) > 0 && !slices.ContainsFunc(f.states, isState)
}

func (c *console) sessionsCommand() *cobra.Command {
	var filter sessionFilter
	cmd := &cobra.Command{
		Use:   "sessions",
		Short: "Show the client sessions of all members",
		Long: `Show the client sessions of all members. Use it to find slow or blocked statements. Busy
sessions come first, ordered by how long they have been in their current state. The sessions or
processes that block the listed ones are described below the table, even if a filter excludes them.

Columns:
  ID          session ID, as accepted by "pgproxy kill"
  STATE       active, idle, idle in transaction, or held (the statement waits in pgproxy)
  BACKEND     servers to which the session has a connection
  PIN         number of reasons why the session keeps its connection to the primary
              between transactions; the reasons are listed below the table
  FOR         time in the current state, or in the running statement
  RUNS ON     server that runs the statement or has the open transaction
  WAITS FOR   on the server: lock, client (it is not reading its results), or a wait event;
              in pgproxy: pool (a server connection), primary, pause, or standby (its replay)
  BLOCKED BY  session that holds the lock or is ahead in its queue, and the number of others;
              "pid" marks a server process without a listed session, such as a direct
              connection, and "prepared" a prepared transaction
  PID         server process IDs (pg_stat_activity.pid), in the order of BACKEND
  STATEMENT   start of the running or waiting statement, or of the transaction's last one

A statement has no constants if it is held or has only just begun, or if the monitor role lacks
pg_monitor. Blockers are looked up for the 200 oldest lock waits on each server.

On a narrow terminal, values are shortened and some columns are omitted. Output to a pipe is
complete.`,
		Args: func(cmd *cobra.Command, args []string) error { return cmp.Or(exactArgs()(cmd, args), filter.check()) },
		RunE: func(cmd *cobra.Command, _ []string) error {
			query := func(client *pcp.Client, ctx context.Context) ([]pcp.Session, error) {
				all, err := client.Sessions(ctx)
				return slices.DeleteFunc(all, filter.excludes), err
			}
			return queryClusters(cmd.Context(), c, query, func(all []pcp.Session, v view) string {
				return sessionsTable(all, v) + blockersText(all, c.cluster, v)
			})
		},
	}
	cmd.Flags().StringVar(&filter.database, "database", "", "show only the sessions in this database")
	cmd.Flags().StringVar(&filter.user, "user", "", "show only the sessions of this role")
	cmd.Flags().StringSliceVar(&filter.states, "state", nil, "show only the sessions in these states: active, held, idle, idle-in-transaction")
	return cmd
}

// sessionColumns returns the columns of sessionsTable. If space is short, it prefers what the sessions do to who they are,
// unless all are idle.
func sessionColumns(sessions []pcp.Session) []column {
	busy := slices.ContainsFunc(sessions, func(s pcp.Session) bool { return s.State != "idle" && s.Statement+s.WaitsFor != "" })
	blocked := slices.ContainsFunc(sessions, func(s pcp.Session) bool { return len(s.BlockedBy) > 0 })
	order := func(condition bool, then, otherwise int) int {
		if condition {
			return then
		}
		return otherwise
	}
	return []column{
		{name: "ID", alignRight: true, minWidth: 12},
		{name: "USER", minWidth: 8, dropOrder: order(busy, 8, 0)},
		{name: "DATABASE", minWidth: 8, dropOrder: order(busy, 7, 0)},
		{name: "CLIENT", minWidth: 9, dropOrder: order(busy, 6, 0)},
		{name: "APPLICATION", minWidth: 11, dropOrder: order(busy, 11, 0)},
		{name: "STATE", minWidth: 8},
		{name: "BACKEND", minWidth: 8, dropOrder: 5},
		{name: "PIN", dropOrder: 1}, // the reasons are listed below the table
		{name: "BEGAN", dropOrder: 2},
		{name: "FOR", alignRight: true},
		{name: "RUNS ON", dropOrder: order(busy, 9, 1)},
		{name: "WAITS FOR", dropOrder: order(busy, 0, 4)},
		{name: "BLOCKED BY", dropOrder: order(blocked, 10, 1)}, // the first blockers are described below the table
		{name: "PID", alignRight: true, dropOrder: 3},
		{name: "STATEMENT", minWidth: 20, cutAtEnd: true, dropOrder: order(busy, 0, 6)},
	}
}

func sessionsTable(sessions []pcp.Session, v view) string {
	var footer strings.Builder
	rows := make([][]string, len(sessions))
	for i, s := range sessions {
		pids := make([]string, len(s.ServerPIDs))
		for j, pid := range s.ServerPIDs {
			pids[j] = decimal(pid)
		}
		rows[i] = []string{
			s.Name(), s.User, s.Database, s.Client, orDash(s.Application), s.State, orDash(s.Backend), pins(s), shortTime(s.Began, v.now),
			optional(s.StateSeconds, seconds), orDash(s.RunsOn), orDash(s.WaitsFor), blockedBy(s), orDash(strings.Join(pids, " ")), orDash(s.Statement),
		}
		for _, p := range s.Pinned {
			fmt.Fprintf(&footer, "%s: %s, until %s\n", cleantext.Name(s.Name()), cleantext.Name(p.Reason), cleantext.Name(p.End))
		}
	}
	text := v.table(sessionColumns(sessions), rows)
	if footer.Len() > 0 {
		text += "\nSessions that are pinned to their primary connection:\n" + footer.String()
	}
	return text
}

// pins returns the PIN column: the number of reasons why the session is pinned, or "-".
func pins(s pcp.Session) string {
	if len(s.Pinned) == 0 {
		return "-"
	}
	return strconv.Itoa(len(s.Pinned))
}

// blockedBy returns the BLOCKED BY column: the first blocker, and the number of the others.
func blockedBy(s pcp.Session) string {
	switch len(s.BlockedBy) {
	case 0:
		return "-"
	case 1:
		return s.BlockedBy[0]
	}
	return fmt.Sprintf("%s +%d", s.BlockedBy[0], len(s.BlockedBy)-1)
}

// blockersText describes the root blockers that keep the most sessions waiting, each with the command that ends it.
// cluster is the value for --cluster, or "".
func blockersText(sessions []pcp.Session, cluster string, v view) string {
	var roots []pcp.Blocker
	waiters := make(map[pcp.Blocker]int)
	for _, s := range sessions {
		for _, b := range s.RootBlockers {
			if waiters[b]++; waiters[b] == 1 {
				roots = append(roots, b)
			}
		}
	}
	slices.SortStableFunc(roots, func(a, b pcp.Blocker) int { return waiters[b] - waiters[a] })
	text := ""
	for _, b := range roots[:min(len(roots), maxBlockersShown)] {
		who, remedy := blockerAdvice(b, cluster)
		text += "\n" + v.wrap(fmt.Sprintf("%s blocks %d of these sessions on %s%s.", who, waiters[b], b.Backend, blockerDetails(b)))
		if b.Statement != "" {
			text += "  Its latest statement: " + cleantext.Name(b.Statement) + "\n"
		}
		if remedy != "" {
			text += "  " + cleantext.Name(remedy) + "\n"
		}
	}
	return text
}

// blockerAdvice returns what kind of blocker b is, and how an operator can end it.
func blockerAdvice(b pcp.Blocker, cluster string) (who, remedy string) {
	switch {
	case b.Session != "" && cluster != "":
		return "Session " + b.Session, "To end it: pgproxy kill --cluster " + cluster + " " + b.Session
	case b.Session != "":
		return "Session " + b.Session, "To end it: pgproxy kill " + b.Session
	case b.PID == 0:
		return "A prepared transaction", "To find it, run on " + b.Backend + ": SELECT * FROM pg_prepared_xacts"
	case b.User == "":
		return "PostgreSQL's own process " + decimal(b.PID), ""
	}
	return "Process " + decimal(b.PID) + ", which serves no listed session,",
		fmt.Sprintf("To end it, run on %s: SELECT pg_terminate_backend(%d)", b.Backend, b.PID)
}

// blockerDetails returns what is known of the blocker's client and state, after a colon, or "".
func blockerDetails(b pcp.Blocker) string {
	var parts []string
	for _, p := range [][2]string{{"user ", b.User}, {"application ", b.Application}, {"client ", b.Client}, {"", b.State}} {
		if p[1] != "" {
			parts = append(parts, p[0]+p[1])
		}
	}
	if b.Seconds > 0 {
		parts = append(parts, "began "+seconds(b.Seconds)+" ago")
	}
	if len(parts) == 0 {
		return ""
	}
	return ": " + strings.Join(parts, ", ")
}
