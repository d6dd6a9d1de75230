package differential

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

const (
	// workers is the number of rows that are tested concurrently. It is high because some rows mostly wait
	// for a connection. Each worker has its own role, because pool.size applies per role.
	workers = 16
	// rowTimeout limits each row, so that a hang is reported as a differing response.
	rowTimeout = time.Minute
)

// only restricts TestPlaces to some rows, for debugging.
var only = flag.String("rows", "", "try only the rows of TestPlaces whose name matches this regular expression")

// A row is one test case of TestPlaces: a place combined with an effect, in its own schema.
type row struct {
	id     int
	place  place
	effect effect
}

func (r *row) name() string   { return r.place.name + ", " + r.effect.name }
func (r *row) schema() string { return fmt.Sprintf("row%d", r.id) }

// A mode is a pgproxy configuration and a schedule with which the rows are tested.
type mode struct {
	name     string
	pool     string // content of the pool section of the configuration
	size     int
	reads    int  // weight of the standby; 0 sends everything to the primary
	shares   bool // connected clients share server connections
	kept     bool // with one shared connection, selects the rows that pin or those that do not
	long     bool // skipped with -short, because another mode covers it
	newcomer bool // the database has no event trigger
	schedule []turn
}

// An action is the kind of a turn in a schedule.
type action int

const (
	prepare action = iota // runs effect.before
	use
	probe
	leave
)

// A turn is one action of one client.
type turn struct {
	client string
	action action
}

// inTurns is a schedule in which two clients alternate, and a third connects after they have left.
var inTurns = []turn{
	{"a", prepare},
	{"b", prepare},
	{"a", probe},
	{"b", probe},
	{"a", use},
	{"b", probe},
	{"a", probe},
	{"b", use},
	{"a", probe},
	{"b", probe},
	{"a", use},
	{"b", probe},
	{"a", probe},
	{"a", leave},
	{"b", probe},
	{"b", use},
	{"b", probe},
	{"b", leave},
	{"c", probe},
	{"c", prepare},
	{"c", use},
	{"c", probe},
	{"c", leave},
}

// oneByOne is a schedule in which each client connects after the previous one has left.
var oneByOne = []turn{
	{"a", probe},
	{"a", prepare},
	{"a", use},
	{"a", probe},
	{"a", leave},
	{"b", probe},
	{"b", prepare},
	{"b", use},
	{"b", probe},
	{"b", leave},
	{"c", probe},
	{"c", prepare},
	{"c", use},
	{"c", probe},
	{"c", leave},
}

var modes = []mode{
	{name: "transaction mode with one connection", pool: "mode: transaction, size: 1", size: 1, shares: true, schedule: inTurns},
	{name: "transaction mode with one connection that is kept", pool: "mode: transaction, size: 1", size: 1, shares: true, kept: true, long: true, schedule: inTurns},
	{name: "transaction mode with two connections", pool: "mode: transaction, size: 2", size: 2, shares: true, long: true, schedule: inTurns},
	{name: "transaction mode with a standby", pool: "mode: transaction, size: 2", size: 2, reads: 1, shares: true, schedule: inTurns},
	{name: "session mode", pool: "mode: session, size: 1", size: 1, long: true, schedule: oneByOne},
	{name: "session mode with a standby", pool: "mode: session, size: 1", size: 1, reads: 1, long: true, schedule: oneByOne},
	{name: "session mode of a newcomer", pool: "mode: session, size: 1", size: 1, reads: 1, long: true, newcomer: true, schedule: oneByOne},
	{name: "transaction mode of a newcomer", pool: "mode: transaction, size: 2", size: 2, reads: 1, shares: true, long: true, newcomer: true, schedule: inTurns},
}

// tries reports whether row r is tested in mode m. If clients share a single connection, a row that pins it
// makes the other clients time out. Such rows therefore run in a separate mode with a short wait.
func (m *mode) tries(r *row) bool { return !m.shares || m.size > 1 || r.effect.pins == m.kept }

// wait returns the pool.wait setting for the mode.
func (m *mode) wait() time.Duration {
	if m.kept {
		return 500 * time.Millisecond
	}
	return rowTimeout / 2
}

// TestPlaces runs every combination of place and effect in each mode, and compares the responses with those
// of direct sessions.
func TestPlaces(t *testing.T) {
	cluster := pgtest.StartCluster(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"max_connections": "400"}})
	rows := makeRows(t, cluster.Primary())
	setUp(t, cluster.Primary())
	expected := make(map[*turn][][]answer) // keyed by the address of the schedule's first turn
	modes := slices.DeleteFunc(slices.Clone(modes), func(m mode) bool { return m.long && testing.Short() })
	for _, m := range modes {
		if expected[&m.schedule[0]] == nil {
			database := copyDatabase(t, cluster.Primary(), fmt.Sprintf("direct%d", len(expected)))
			expected[&m.schedule[0]] = runDirect(t, rows, m, func(user string) string {
				return cluster.Primary().DSN(database, user)
			})
		}
	}
	for i, m := range modes {
		t.Run(m.name, func(t *testing.T) {
			database := copyDatabase(t, cluster.Primary(), fmt.Sprintf("mode%d", i))
			if m.newcomer {
				must(t, cluster.Primary().Exec(t.Context(), database, "DROP EVENT TRIGGER pgproxy_ddl, pgproxy_drop; DROP SCHEMA pgproxy CASCADE"))
			}
			p := proxytest.StartWith(t, program, cluster, proxytest.Options{
				Weights: map[string]int{"h1": 1 - m.reads, "h2": m.reads}, Balance: "mode: statement",
				Sections: fmt.Sprintf("pool: {%s, wait: %v, idle: 5s}\n", m.pool, m.wait()),
			})
			want := expected[&m.schedule[0]]
			faults := runProxied(t, rows, m, want, func(user string) string { return p.DSN(database, user) })
			for i, r := range rows {
				if !m.tries(r) || refused(m, want[i]) {
					continue
				}
				t.Run(r.name(), func(t *testing.T) {
					if faults[i] != "" {
						t.Error(faults[i])
					}
				})
			}
		})
	}
}

// makeRows creates the objects for each combination of place and effect, as the owner of the database. It
// returns the combinations that PostgreSQL accepts.
func makeRows(t *testing.T, s *pgtest.Server) []*row {
	t.Helper()
	must(t, s.Exec(t.Context(), "postgres", "CREATE ROLE tenant_a; CREATE ROLE tenant_b; GRANT tenant_a, tenant_b TO app"))
	for i := range workers {
		must(t, s.Exec(t.Context(), "postgres", fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD '%s' IN ROLE app", worker(i), pgtest.Password(worker(i)))))
	}
	conn, err := connect(t.Context(), s.DSN(pgtest.AppDatabase, pgtest.AppUser))
	must(t, err)
	defer conn.Close(context.WithoutCancel(t.Context()))
	wanted, err := regexp.Compile(*only)
	must(t, err)
	var rows []*row
	for _, p := range places {
		for _, e := range effects {
			r := &row{id: len(rows) + 1, place: p, effect: e}
			if !wanted.MatchString(r.name()) {
				continue
			}
			var ddl strings.Builder
			fmt.Fprintf(&ddl, "CREATE SCHEMA %s; SET search_path = %[1]s;", r.schema())
			for _, w := range []string{"a", "b"} {
				if w == "a" || !e.shared {
					ddl.WriteString(r.fill(e.setup+";"+p.setup+";", w, w))
				}
			}
			if a := query(t.Context(), conn, ddl.String()); a.code != "" {
				t.Logf("left out, since PostgreSQL refuses it: %s: %s", r.name(), a)
				continue
			}
			rows = append(rows, r)
		}
	}
	return rows
}

func worker(i int) string { return fmt.Sprintf("worker%d", i) }

// copyDatabase copies the application's database with all test schemas, and returns name.
func copyDatabase(t *testing.T, s *pgtest.Server, name string) string {
	t.Helper()
	bin, err := pgserver.FindBinaries()
	must(t, err)
	sql := "CREATE DATABASE " + name + " TEMPLATE " + pgtest.AppDatabase + " OWNER app"
	if bin.Major >= 15 { // Before PostgreSQL 15, file_copy was the only strategy.
		sql += " STRATEGY file_copy"
	}
	must(t, s.Exec(t.Context(), "postgres", sql))
	return name
}

// runDirect runs the schedule for all rows directly on PostgreSQL, and returns the response to each turn.
func runDirect(t *testing.T, rows []*row, m mode, dsn func(user string) string) [][]answer {
	t.Helper()
	all := make([][]answer, len(rows))
	spread(t, rows, func(ctx context.Context, user string, mine []int) {
		d := &direct{dsn: dsn(user), conns: make(map[string]*pgconn.PgConn)}
		defer d.close(ctx)
		for _, i := range mine {
			all[i] = rows[i].run(ctx, m, d)
		}
	})
	return all
}

// runProxied runs the schedule for all rows through pgproxy, and returns a failure message or "" for each
// row. Consecutive rows reuse server connections, except after a failure, which could affect the next row.
func runProxied(t *testing.T, rows []*row, m mode, want [][]answer, dsn func(user string) string) []string {
	t.Helper()
	faults := make([]string, len(rows))
	spread(t, rows, func(ctx context.Context, user string, mine []int) {
		pools := 1000
		for _, i := range mine {
			if !m.tries(rows[i]) {
				continue
			}
			// pgproxy shares connections only among clients with the same startup parameters, so a new value
			// selects a new pool.
			p := &proxied{dsn: fmt.Sprintf("%s geqo_threshold=%d", dsn(user), pools)}
			if faults[i] = rows[i].compare(m, want[i], rows[i].run(ctx, m, p)); faults[i] != "" {
				pools++
			}
		}
	})
	return faults
}

// spread distributes the rows among the workers deterministically, and waits for all workers.
func spread(t *testing.T, rows []*row, work func(ctx context.Context, user string, mine []int)) {
	t.Helper()
	start := time.Now()
	var g sync.WaitGroup
	for w := range workers {
		var mine []int
		for i := w; i < len(rows); i += workers {
			mine = append(mine, i)
		}
		g.Go(func() { work(t.Context(), worker(w), mine) })
	}
	g.Wait()
	t.Logf("%d rows in %s", len(rows), time.Since(start).Round(time.Millisecond))
}

// sessions opens and ends the sessions of a schedule's clients.
type sessions interface {
	open(ctx context.Context, client string) (*pgconn.PgConn, error)
	leave(ctx context.Context, client string, conn *pgconn.PgConn) error
}

// proxied implements sessions with a new connection to pgproxy for each session.
type proxied struct{ dsn string }

func (p *proxied) open(ctx context.Context, _ string) (*pgconn.PgConn, error) {
	return connect(ctx, p.dsn)
}

func (p *proxied) leave(ctx context.Context, _ string, conn *pgconn.PgConn) error {
	return conn.Close(ctx)
}

// direct implements sessions with one PostgreSQL connection per client. It resets the connection with DISCARD
// ALL instead of reconnecting, because connecting costs as much as testing a whole row.
type direct struct {
	dsn   string
	conns map[string]*pgconn.PgConn
}

func (d *direct) open(ctx context.Context, client string) (*pgconn.PgConn, error) {
	if c := d.conns[client]; c != nil {
		return c, nil
	}
	c, err := connect(ctx, d.dsn)
	d.conns[client] = c
	return c, err
}

func (d *direct) leave(ctx context.Context, _ string, conn *pgconn.PgConn) error {
	return conn.Exec(ctx, "DISCARD ALL").Close()
}

func (d *direct) close(ctx context.Context) {
	for _, c := range d.conns {
		_ = c.Close(ctx)
	}
}

// run executes the mode's schedule for the row and returns the response to each turn.
func (r *row) run(ctx context.Context, m mode, on sessions) []answer {
	ctx, cancel := context.WithTimeout(ctx, rowTimeout)
	defer cancel()
	clients := make(map[string]*pgconn.PgConn)
	used := make(map[string]bool)
	starved := make(map[string]bool) // clients that got no connection; they are skipped until a client leaves
	answers := make([]answer, len(m.schedule))
	for i, step := range m.schedule {
		if starved[step.client] && step.action != leave {
			answers[i] = answer{code: "53300", text: "not tried again"}
			continue
		}
		conn := clients[step.client]
		if conn == nil {
			var err error
			if conn, err = on.open(ctx, step.client); err != nil {
				answers[i] = answerOf(nil, err)
				continue
			}
			clients[step.client] = conn
			if a := query(ctx, conn, "SET search_path = "+r.schema()); a.code != "" {
				answers[i] = a
				starved[step.client] = a.code == "53300"
				continue
			}
		}
		switch sql := r.text(step); {
		case step.action == leave:
			if err := on.leave(ctx, step.client, conn); err != nil {
				answers[i] = answerOf(nil, err)
			}
			delete(clients, step.client)
			// The refusal of a statement that changes the session has ended that session.
			maps.DeleteFunc(starved, func(name string, _ bool) bool { return clients[name] == nil || !clients[name].IsClosed() })
		case sql == "":
		case step.action == use && r.place.prepared:
			answers[i] = execute(ctx, conn, "use", sql, !used[step.client])
			used[step.client] = true
		default:
			answers[i] = query(ctx, conn, sql)
		}
		starved[step.client] = answers[i].code == "53300"
	}
	return answers
}

// text returns the statement for a turn, or "" if the turn has none.
func (r *row) text(step turn) string {
	object := step.client
	if r.effect.shared || object == "c" {
		object = "a"
	}
	switch step.action {
	case prepare:
		return r.fill(r.effect.before, step.client, object)
	case use:
		return r.fill(r.place.use, step.client, object)
	case probe:
		return r.fill(r.effect.probe, step.client, object)
	case leave:
	}
	return ""
}

// refused reports whether PostgreSQL itself rejects the statement that uses the place.
func refused(m mode, direct []answer) bool {
	for i, step := range m.schedule {
		if step.action == use {
			return direct[i].code != ""
		}
	}
	return false
}

// compare describes the first response that differs from PostgreSQL's, with the steps that led to it. It
// returns "" if there is none. A timeout waiting for a connection is reported only if there is no other
// difference.
func (r *row) compare(m mode, want, got []answer) string {
	// lost marks the clients whose last statement got an error that PostgreSQL did not return. Their probes
	// are expected to differ.
	lost := make(map[string]bool)
	var script strings.Builder
	starved := ""
	for i, step := range m.schedule {
		if step.action == leave {
			fmt.Fprintf(&script, "%s leaves\n", step.client)
			continue
		}
		if r.text(step) == "" {
			continue
		}
		fmt.Fprintf(&script, "%s: %s\n   -> %s\n", step.client, r.text(step), got[i])
		same, expected := got[i] == want[i], r.documented(m, got[i])
		if step.action != probe {
			lost[step.client] = !same && (expected || got[i].code == "53300")
			if step.client == "a" { // Client c uses the objects of client a.
				lost["c"] = lost["c"] || lost["a"]
			}
		}
		if same || expected || lost[step.client] && got[i].code != "53300" {
			continue
		}
		fault := fmt.Sprintf("PostgreSQL answers %q, pgproxy %q\n%s", want[i], got[i], &script)
		if got[i].code != "53300" {
			return fault
		}
		if starved == "" {
			starved = fault
		}
	}
	return starved
}
