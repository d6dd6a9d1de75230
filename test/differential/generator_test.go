package differential

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// A verb is the kind of a step.
type verb int

const (
	simple   verb = iota // a simple query
	once                 // the extended protocol with the unnamed statement
	prepares             // Parse and Describe of a named statement
	executes             // Bind and Execute of a named statement
	batches              // the statements between semicolons as one batch of the extended protocol
	leaves               // the client disconnects, and reconnects at its next step
	migrates             // DDL on a connection of its own
	restarts             // restart of the primary while no statement is running
)

var verbs = [...]string{"", " in the extended protocol", " prepare", " execute", " in one batch", " leaves", "directly", "the primary restarts"}

// A step is one action in a script.
type step struct {
	client int
	verb   verb
	name   string // name of the prepared statement
	sql    string
	args   []string // parameter values as text; encode converts some types to binary
}

// String formats the step for failure messages.
func (s step) String() string {
	who := string(rune('a' + s.client))
	if s.verb == migrates || s.verb == restarts {
		who = ""
	}
	out := who + verbs[s.verb]
	if s.name != "" {
		out += " " + s.name
	}
	if s.sql != "" {
		out += ": " + s.sql
	}
	if len(s.args) > 0 {
		out += fmt.Sprintf("  %q", s.args)
	}
	return out
}

// A generator produces random scripts from a seed.
type generator struct {
	*rand.Rand
	clients int
	restart bool
	// tuned makes half of the moves read, as pool.prepare and until_write need. It also keeps schema changes out of
	// transactions, whose reads on a standby lock nothing on the primary.
	tuned  bool
	queued [][]step // pending steps of each client
	names  []map[string]string
}

// script returns a random script with the given number of steps.
func (g *generator) script(steps int) []step {
	g.queued = make([][]step, g.clients)
	g.names = make([]map[string]string, g.clients)
	for i := range g.names {
		g.names[i] = make(map[string]string)
	}
	var all []step
	for len(all) < steps {
		switch {
		case g.IntN(60) == 0 && !(g.tuned && g.inTransaction()):
			all = append(all, step{verb: migrates, sql: g.pick(migrations...)})
			continue
		case g.restart && g.IntN(150) == 0:
			all = append(all, step{verb: restarts})
			continue
		}
		c := g.IntN(g.clients)
		if len(g.queued[c]) == 0 {
			g.queued[c] = g.move(c)
		}
		next := g.queued[c][0]
		next.client = c
		g.queued[c] = g.queued[c][1:]
		all = append(all, next)
	}
	return all
}

// inTransaction reports whether a client has yet to end a transaction.
func (g *generator) inTransaction() bool {
	return slices.ContainsFunc(slices.Concat(g.queued...), func(s step) bool { return s.sql == "COMMIT" || s.sql == "ROLLBACK" })
}

func (g *generator) pick(from ...string) string { return from[g.IntN(len(from))] }

func (g *generator) number(n int) string { return fmt.Sprint(1 + g.IntN(n)) }

// texts returns one simple-query step for each string.
func texts(all ...string) []step {
	steps := make([]step, len(all))
	for i, sql := range all {
		steps[i].sql = sql
	}
	return steps
}

// move returns the next sequence of related steps for client c. Steps of other clients may be interleaved
// with them.
func (g *generator) move(c int) []step {
	if g.tuned && g.IntN(2) == 0 {
		return g.reads(c)
	}
	switch g.IntN(16) {
	case 0, 1, 2:
		return texts(g.inspect())
	case 3, 4:
		return []step{g.statement(c)}
	case 5:
		return texts(g.pick(g.set(c), g.several(c)))
	case 6:
		return g.transaction(c)
	case 7, 8:
		return g.prepared(c)
	case 9:
		return texts("CREATE TEMP TABLE scratch AS SELECT '"+who(c)+"' AS v", "SELECT v FROM scratch", g.statement(c).sql, "DROP TABLE IF EXISTS pg_temp.scratch", "SELECT v FROM scratch")
	case 10:
		k := g.number(3)
		return texts("SELECT pg_try_advisory_lock("+k+")", g.inspect(), "SELECT pg_advisory_unlock("+k+")")
	case 11:
		return texts("BEGIN", "DECLARE h CURSOR WITH HOLD FOR SELECT k FROM plain ORDER BY k", "COMMIT", "FETCH 2 FROM h", "FETCH 2 FROM h", "CLOSE h")
	case 12:
		return texts("SELECT nextval('ticket')", "SELECT currval('ticket')", "SELECT lastval()")
	case 13:
		return texts("INSERT INTO items (who) VALUES ('"+who(c)+"')", "INSERT INTO lines (id) VALUES (1) RETURNING order_id")
	case 14:
		if g.IntN(3) > 0 {
			return texts("PREPARE p AS SELECT tenant(), $1::int", "EXECUTE p(1)", "EXECUTE p(2)", "DEALLOCATE p")
		}
		clear(g.names[c])
		return texts(g.pick("DISCARD ALL", "DEALLOCATE ALL"))
	default:
		clear(g.names[c])
		return []step{{sql: "SELECT pg_advisory_unlock_all()"}, {verb: leaves}}
	}
}

func who(c int) string { return string(rune('a' + c)) }

// reads returns a read that is repeated, or a transaction that starts with reads. A read uses the unnamed statement, or is a
// simple query with constants.
func (g *generator) reads(c int) []step {
	read := func() step {
		if g.IntN(2) == 0 {
			return step{verb: simple, sql: g.pick(
				"SELECT v FROM plain WHERE k = "+g.number(9), "SELECT 100 / v FROM plain WHERE k IN ("+g.number(9)+", 2) ORDER BY k",
				"SELECT * FROM items WHERE who = '"+who(c)+"' AND n <= "+g.number(9)+" ORDER BY id DESC LIMIT 2",
				"SELECT count(*) FROM items WHERE at = '2020-01-01 1"+g.number(3)+":00'", "SELECT v FROM scratch WHERE v <> '"+who(c)+"'",
			)}
		}
		return step{verb: once, sql: g.pick(
			"SELECT sum(k), sum(v) FROM plain", "SELECT * FROM items ORDER BY id DESC LIMIT 2", "SELECT v FROM scratch",
			"SELECT '2020-01-01 12:00'::timestamptz, max(at) FROM items", "SELECT 100 / sum(v) FROM plain",
		)}
	}
	if g.IntN(2) == 0 {
		return slices.Repeat([]step{read()}, 3)
	}
	steps := g.transaction(c)
	steps[0] = step{verb: verb(g.IntN(2)), sql: "BEGIN"}
	for range 1 + g.IntN(3) {
		steps = slices.Insert(steps, 1+g.IntN(2), read())
	}
	return steps
}

// inspect returns a random query that shows session state or table contents.
func (g *generator) inspect() string {
	return g.pick(
		"SELECT coalesce(current_setting('app.tenant', true), '')", "SELECT coalesce(current_setting('app.mark', true), '')", "SELECT tenant()", "SHOW work_mem",
		"SELECT current_user", "SELECT '2020-01-01 00:00Z'::timestamptz", "SELECT count(*) FROM mine",
		"SELECT sum(k), sum(v) FROM plain", "SELECT id, who, n, at, tenant FROM items ORDER BY id DESC LIMIT 2",
		"SELECT v FROM scratch", "SELECT count(*), max(id) FROM audited", "SELECT last_value FROM ticket",
		"SELECT count(*) FROM pg_listening_channels()", "SELECT order_id FROM lines ORDER BY ctid DESC LIMIT 1",
	)
}

// statement returns a random statement that writes, changes the session or fails.
func (g *generator) statement(c int) step {
	return step{verb: verb(g.IntN(2)), sql: g.pick(
		"INSERT INTO items (who, n) VALUES ('"+who(c)+"', "+g.number(9)+") RETURNING id, tenant",
		"INSERT INTO audited (who) VALUES ('"+who(c)+"')",
		"UPDATE plain SET v = v + 1 WHERE k = "+g.number(9),
		"SELECT write("+g.number(9)+")",
		"SELECT login('"+who(c)+"')",
		"SELECT dynamic('"+g.number(9)+"00kB')",
		"DELETE FROM items WHERE id % 3 = "+g.number(2)+" AND who = '"+who(c)+"'",
		"SELECT 1/0",
	)}
}

// set returns a random statement that changes a setting.
func (g *generator) set(c int) string {
	return g.pick(
		"SET app.tenant = '"+who(c)+"'", "SET work_mem = '"+g.number(9)+"11kB'", "SET TimeZone = 'Etc/GMT-"+g.number(12)+"'",
		"SELECT set_config('app.tenant', '"+who(c)+g.number(9)+"', false)", "SET ROLE tenant_a", "RESET ROLE", "RESET ALL",
		"RESET app.tenant", "SET search_path = world, public", "RESET search_path", "RESET work_mem",
		"SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY", "SET default_transaction_read_only = off",
	)
}

// several returns a query string with several statements, some of which change settings.
func (g *generator) several(c int) string {
	all := []string{g.pick("SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *", "SET SESSION AUTHORIZATION DEFAULT", g.inspect())}
	for range 1 + g.IntN(3) {
		next := g.pick(g.set(c), g.set(c), "RESET ALL", "DISCARD TEMP", g.inspect(), g.statement(c).sql)
		// Combined with SET, set_config makes the session's state permanently unknown. A restart step would
		// wait for that in vain.
		if !g.restart || !strings.Contains(next, "set_config") {
			all = append(all, next)
		}
	}
	return strings.Join(all, "; ")
}

// transaction returns the steps of a random transaction, which may contain savepoints and errors.
func (g *generator) transaction(c int) []step {
	steps := texts(g.pick("BEGIN", "BEGIN", "BEGIN READ ONLY", "BEGIN ISOLATION LEVEL REPEATABLE READ"))
	saved := false
	for range 1 + g.IntN(5) {
		switch g.IntN(7) {
		case 0:
			steps, saved = append(steps, step{sql: "SAVEPOINT s"}), true
		case 1:
			if saved {
				steps = append(steps, step{sql: "ROLLBACK TO s"})
			}
		case 2:
			steps = append(steps, step{sql: "SET LOCAL app.tenant = 'local " + who(c) + "'"})
		case 3:
			steps = append(steps, step{sql: g.set(c)})
		case 4:
			steps = append(steps, step{sql: "SELECT set_config('app.tenant', 'local', true)"})
		case 5:
			steps = append(steps, g.statement(c))
		default:
			steps = append(steps, step{sql: g.inspect()})
		}
	}
	return append(steps, step{sql: g.pick("COMMIT", "COMMIT", "ROLLBACK")}, step{sql: g.inspect()})
}

// prepared returns steps that execute a protocol-level prepared statement with parameters, and prepare it
// first if necessary.
func (g *generator) prepared(c int) []step {
	name := g.pick("s1", "s2", "s3")
	var steps []step
	if g.names[c][name] == "" {
		g.names[c][name] = g.pick(
			"INSERT INTO items (who, n, at) VALUES ($1, $2, $3) RETURNING id, n, at", "SELECT set_config('app.tenant', $1, false)",
			"SELECT * FROM items WHERE who = $1 ORDER BY id DESC LIMIT 1", "UPDATE plain SET v = $1 WHERE k = $2", "SELECT tenant() || $1::text",
			"SELECT n, at FROM items WHERE n = $1 ORDER BY id LIMIT 2",
		)
		steps = append(steps, step{verb: prepares, name: name, sql: g.names[c][name]})
	}
	sql := g.names[c][name]
	for range 1 + g.IntN(3) {
		s := step{verb: executes, name: name}
		for i := 1; strings.Contains(sql, fmt.Sprint("$", i)); i++ {
			s.args = append(s.args, g.number(9))
		}
		steps = append(steps, s)
	}
	return steps
}
