package differential

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// tenantSchema has policies that read the tenant in each way that pgproxy distinguishes. Only the primary has a default
// for app.region, so a read of that setting shows whether pgproxy has wrongly assumed that the client has set it.
const tenantSchema = `
CREATE FUNCTION tenant() RETURNS text STABLE LANGUAGE sql AS $$ SELECT nullif(current_setting('app.tenant', true), '') $$;
CREATE FUNCTION region() RETURNS text STABLE LANGUAGE plpgsql AS $$ BEGIN RETURN current_setting('app.region'); END $$;
CREATE FUNCTION enter(text) RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.tenant', $1, true) $$;
CREATE TABLE tasks AS SELECT i AS id, (i % 100)::text AS tenant FROM generate_series(0, 499) i;
CREATE TABLE parts (id int, tenant text) PARTITION BY HASH (tenant);
CREATE TABLE parts0 PARTITION OF parts FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE parts1 PARTITION OF parts FOR VALUES WITH (MODULUS 2, REMAINDER 1);
INSERT INTO parts TABLE tasks;
CREATE TABLE notes (tenant text NOT NULL DEFAULT tenant(), author text DEFAULT current_user, region text DEFAULT region(), n int);
CREATE VIEW regions AS SELECT nullif(current_setting('app.region', true), '') AS region;
ALTER TABLE tasks ENABLE ROW LEVEL SECURITY;
ALTER TABLE parts ENABLE ROW LEVEL SECURITY;
ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON tasks USING (tenant = current_setting('app.tenant'));
CREATE POLICY even ON tasks AS RESTRICTIVE TO clerk USING (id % 200 < 100);
CREATE POLICY own ON parts USING (tenant = tenant());
CREATE POLICY own ON notes USING (tenant = nullif(current_setting('app.tenant', true), ''));
CREATE SCHEMA east; CREATE TABLE east.offices AS SELECT 'east' AS name;
CREATE SCHEMA west; CREATE TABLE west.offices AS SELECT 'west' AS name;
GRANT USAGE ON SCHEMA east TO app, clerk; GRANT USAGE ON SCHEMA west TO clerk;
GRANT ALL ON ALL TABLES IN SCHEMA public, east, west TO app, clerk;
ANALYZE`

// mayPin matches the statements that can pin a session, which would then keep one of the two connections.
var mayPin = regexp.MustCompile(`\|\||'inside'|RESET app.region`)

// null stands for NULL among the arguments of a step.
const null = `\N`

// A tenantGenerator produces the transactions of one client. The client has two tenants that no other client uses, so its
// results do not depend on other clients.
type tenantGenerator struct {
	generator
	client int
}

// transaction returns a random transaction, and sometimes statements outside of it.
func (g *tenantGenerator) transaction() (steps []step) {
	switch g.IntN(12) {
	case 0:
		steps = append(steps, g.inAnyWay(g.pick("SET app.tenant = "+g.tenant(), "RESET app.tenant", "SET app.region = 'session'", "SET app.region TO DEFAULT", "RESET ALL")))
	case 1:
		steps = append(steps, g.setter(), g.read())
	case 2:
		steps = append(steps, g.read())
	}
	steps = append(steps, g.inAnyWay(g.pick("BEGIN", "BEGIN", "BEGIN", "BEGIN READ ONLY", "BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY")))
	if g.IntN(4) == 0 {
		steps = append(steps, g.inAnyWay("SAVEPOINT a"))
	}
	steps = append(steps, g.inAnyWay("SELECT set_config('app.tenant', $1, true)", g.tenant()))
	if g.IntN(3) > 0 {
		steps = append(steps, g.inAnyWay("SET LOCAL app.region = 'first'"))
	}
	for range 1 + g.IntN(7) {
		steps = append(steps, g.move()...)
	}
	steps = append(steps, g.inAnyWay(g.pick("COMMIT", "COMMIT", "COMMIT", "ROLLBACK")))
	if slices.ContainsFunc(steps, func(s step) bool { return mayPin.MatchString(s.sql) }) {
		steps = append(steps, step{client: g.client, sql: discardAll})
	}
	return steps
}

// move returns the next steps of a transaction.
func (g *tenantGenerator) move() []step {
	savepoint := g.pick("a", "a", "b")
	switch n := g.IntN(40); {
	case n < 3: // pool.prepare applies only to a read that does not depend on the tenant
		return []step{g.inAnyWay("SELECT name FROM east.offices WHERE name <> 'north'")}
	case n < 17:
		return []step{g.read()}
	case n < 23:
		return []step{g.setter()}
	case n < 26:
		return []step{g.inAnyWay("SAVEPOINT " + savepoint), g.setter()}
	case n < 30:
		return []step{g.inAnyWay("SAVEPOINT " + savepoint), g.setter(), g.read(), g.inAnyWay(g.pick("ROLLBACK TO ", "ROLLBACK TO ", "RELEASE ") + savepoint), g.read()}
	case n < 31:
		return []step{g.inAnyWay(g.pick("ROLLBACK TO "+savepoint, "RELEASE "+savepoint, "/* pgproxy: standby */ SELECT enter('"+g.tenant()+"')"))}
	case n < 32: // a batch that fails has still set its savepoint
		return []step{
			g.inAnyWay("SAVEPOINT " + savepoint), g.setter(), g.read(),
			{client: g.client, verb: batches, sql: g.pick("", "SELECT 1") + "; SAVEPOINT " + savepoint + "; SELECT 1 / 0"},
			g.inAnyWay("ROLLBACK TO " + savepoint), g.inAnyWay("SELECT version() <> '', tenant(), region()"),
		}
	case n < 34: // the statements after the error fail too, so a move must not repeat them
		return []step{
			g.inAnyWay("SAVEPOINT " + savepoint), g.setter(), g.failure(), g.inAnyWay(g.pick("SAVEPOINT ", "RELEASE ") + savepoint), g.setter(),
			g.inAnyWay("ROLLBACK TO " + savepoint), g.read(),
		}
	case n < 36:
		first := g.pick("ROLLBACK TO "+savepoint, "SAVEPOINT "+savepoint, "SET LOCAL app.tenant = "+g.tenant(), "SET LOCAL app.region TO DEFAULT", "COMMIT AND CHAIN")
		return []step{{client: g.client, verb: []verb{simple, batches}[g.IntN(2)], sql: first + "; SELECT region(), tenant()"}}
	case n < 37:
		return []step{g.inAnyWay(g.pick("SELECT count(*) > 0 FROM pg_am", "SHOW work_mem", "RESET app.region", "SET app.region = 'inside'"))}
	}
	return []step{ // only the primary reads notes, so the lag of the standbys does not matter
		g.inAnyWay("INSERT INTO notes (n) VALUES ($1) RETURNING *", fmt.Sprint(g.IntN(1000))),
		g.inAnyWay("SELECT count(*), sum(n), min(tenant), max(author), max(region) FROM notes"),
	}
}

func (g *tenantGenerator) tenant() string { return fmt.Sprint(2*g.client + g.IntN(2)) }

func (g *tenantGenerator) setter() step {
	switch g.IntN(12) {
	case 0, 1:
		return g.inAnyWay("SELECT set_config('app.tenant', $1::text, true)", g.tenant())
	case 2:
		return g.inAnyWay("SET LOCAL app.tenant = " + g.tenant())
	case 3, 4:
		return g.inAnyWay("SELECT set_config($1, $2, true)", g.pick("app.region", "App.Region"), g.pick("north", "south", ""))
	case 5:
		return g.inAnyWay("SET LOCAL app.region " + g.pick("= 'local'", "= 'local'", "TO DEFAULT"))
	case 6:
		return g.inAnyWay("SET LOCAL " + g.pick("ROLE clerk", "ROLE NONE", "search_path = east, public", "TIME ZONE 'Asia/Tokyo'"))
	case 7, 8:
		return g.inAnyWay("SELECT set_config('search_path', $1, true), set_config($2, $3, true), set_config('role', $4, true), set_config('app.tenant', $5, true)",
			g.pick("east, public", "west, public"), "statement_timeout", "1min", g.pick("clerk", "none"), g.tenant())
	case 9:
		return g.inAnyWay("SELECT pg_catalog.set_config('TimeZone', $1, true) AS zone", g.pick("Europe/Paris", "America/Lima"))
	case 10:
		if g.IntN(4) == 0 {
			return g.inAnyWay("SELECT set_config('app.region', 'a' || $1, true)", "b")
		}
	}
	return g.inAnyWay("SELECT set_config('app.region', $1, true)", g.pick("north", "south", "east", null))
}

func (g *tenantGenerator) read() step {
	sql := g.pick(
		"SELECT * FROM tasks WHERE id > $1 ORDER BY id", "SELECT * FROM tasks WHERE id > $1 ORDER BY id", "SELECT * FROM parts WHERE id > $1 ORDER BY id",
		"SELECT t.id, p.tenant FROM tasks t JOIN parts p USING (id) WHERE t.id > $1 ORDER BY 1", "SELECT count(*), sum(id) FROM tasks",
		"SELECT region(), $1::int", "TABLE regions",
		"SELECT current_setting('app.tenant'), current_user, to_timestamp($1)", "SELECT current_setting('app.region'), current_user, to_timestamp($1)",
		"SELECT nullif(current_setting('app.never', true), ''), tenant()", "SELECT name, tenant() FROM offices")
	if !strings.Contains(sql, "$1") {
		return g.inAnyWay(sql)
	}
	return g.inAnyWay(sql, fmt.Sprint(g.IntN(300)))
}

func (g *tenantGenerator) failure() step {
	if g.IntN(3) == 0 {
		return g.inAnyWay("SELECT set_config('app.region', 'lost', true), set_config($1, 'nonsense', true)", g.pick("role", "work_mem"))
	}
	return g.inAnyWay("SELECT 1 / (id - id) FROM (SELECT id FROM tasks UNION SELECT $1) t", "1")
}

// inAnyWay returns a step that runs sql as a simple query, as the unnamed statement or as a named one.
func (g *tenantGenerator) inAnyWay(sql string, args ...string) step {
	s := step{client: g.client, verb: []verb{simple, once, once, executes}[g.IntN(4)], sql: sql, args: args}
	if s.verb == simple {
		for i, arg := range args {
			s.sql = strings.ReplaceAll(s.sql, fmt.Sprint("$", i+1), strings.ReplaceAll("'"+arg+"'", "'"+null+"'", "NULL"))
		}
		s.args = nil
	}
	return s
}
