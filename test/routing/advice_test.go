package routing

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// A scene is a configuration of pgproxy, and a session whose last statement is a read.
type scene struct {
	balance, pool string // the defaults are in adviceFixture.proxy
	weights       [3]int // of h1, h2 and h3; the default is 0, 1, 1
	way           protocol
	script        string // {n} stands for a number that changes with each run
	parameter     string // value of the read's parameter, if it has one
	before        func(t *testing.T, f *adviceFixture, p counted)
}

// A remedy follows one part of the advice for a reason, which leads from one scene to another.
type remedy struct {
	reason   routing.Reason
	words    string // the part of the advice
	from, to scene
}

const (
	adviceSchema = `CREATE TABLE fixed AS SELECT 0 AS v; CREATE TABLE n AS SELECT 0 AS v;
		CREATE UNLOGGED TABLE unlogged (v int); CREATE UNLOGGED TABLE hinted (v int);
		CREATE TABLE tasks (tenant text); ALTER TABLE tasks ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
		CREATE POLICY own ON tasks USING (tenant = current_setting('app.tenant'));
		CREATE FUNCTION undeclared() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
		CREATE FUNCTION unlisted() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'`

	aRead      = "TABLE fixed"
	setTenant  = "SELECT set_config('app.tenant', '1', true)"
	commonRead = "SELECT * FROM fixed WHERE v <> $1"
	eventual   = "consistency: eventual, transactions: primary"
	untilWrite = "consistency: eventual, transactions: until_write"
	ownWrites  = "transactions: primary, max_lag: 1h"
	parameters = "transaction, prepare: [{}]"
	constants  = "transaction, prepare: [{constants: true}]"
)

var routeRemedies = []remedy{
	{routing.Weight, "lower the primary's weight", scene{weights: [3]int{100, 1, 1}}, scene{}},
	{
		routing.Weight, "balance.redirects",
		scene{weights: [3]int{100, 1, 1}},
		scene{weights: [3]int{100, 1, 1}, balance: eventual + ", redirects: [{database: app, to: standby}]"},
	},
	{routing.Configured, "hints", scene{script: "/* pgproxy: primary */ " + aRead}, scene{}},
	{routing.Configured, "standbys' weights", scene{weights: [3]int{1, 0, 0}}, scene{}},
	{routing.Configured, "mode", scene{balance: "mode: off"}, scene{}},
	{routing.Configured, "consistency", scene{balance: "consistency: primary"}, scene{}},
	{routing.Configured, "redirects", scene{balance: "redirects: [{database: app, to: primary}]"}, scene{}},
	{routing.Configured, "primary_patterns", scene{balance: "primary_patterns: [fixed]"}, scene{}},
	{routing.NoStandby, "attach a standby", scene{before: onStandbys("detach")}, scene{before: onStandbys("attach")}},
	{
		routing.RecentWrite, "relax balance.consistency",
		scene{balance: ownWrites, script: "UPDATE n SET v = 1; TABLE n", before: replay("pause")},
		scene{balance: eventual + ", max_lag: 1h", script: "UPDATE n SET v = 1; TABLE n"},
	},
	{
		routing.RecentWrite, "reduce the replication lag",
		scene{balance: ownWrites, script: "UPDATE n SET v = 1; TABLE n", before: replay("pause")},
		scene{balance: ownWrites, script: "TABLE n", before: replay("resume")},
	},
	{routing.Transaction, "until_write", scene{script: "BEGIN; " + aRead}, scene{balance: untilWrite, script: "BEGIN; " + aRead}},
	{routing.Transaction, "BEGIN READ ONLY", scene{script: "BEGIN; " + aRead}, scene{script: "BEGIN READ ONLY; " + aRead}},
	{
		routing.TransactionMode, "BEGIN READ ONLY below SERIALIZABLE",
		scene{script: "BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY; " + aRead},
		scene{script: "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; " + aRead},
	},
	{
		routing.TransactionMode, "until_write with a plain BEGIN",
		scene{script: "BEGIN READ WRITE; " + aRead},
		scene{balance: untilWrite, script: "BEGIN; " + aRead},
	},
	{routing.TransactionMode, "send BEGIN alone", scene{script: "BEGIN READ ONLY;SELECT 1; " + aRead}, scene{script: "BEGIN READ ONLY; SELECT 1; " + aRead}},
	{
		routing.TransactionMode, "no SET or SHOW before the reads",
		scene{script: "BEGIN READ ONLY; SET work_mem = 999; " + aRead},
		scene{script: "SET work_mem = 999; BEGIN READ ONLY; " + aRead},
	},
	{
		routing.RepeatableRead, "balance.repeatable_read: balanced",
		scene{weights: [3]int{1, 100, 100}, script: beginReport + "; " + aRead},
		scene{weights: [3]int{1, 100, 100}, script: beginReport + "; " + aRead, balance: eventual + ", repeatable_read: balanced"},
	},
	{
		routing.RepeatableRead, "/* pgproxy: standby */",
		scene{weights: [3]int{1, 100, 100}, script: beginReport + "; " + aRead},
		scene{weights: [3]int{1, 100, 100}, script: "/* pgproxy: standby */ " + beginReport + "; " + aRead},
	},
	{routing.AfterWrite, "commit first", scene{script: "BEGIN; DELETE FROM n; " + aRead}, scene{script: "BEGIN; DELETE FROM n; COMMIT; " + aRead}},
	{
		routing.SessionState, "ON COMMIT DROP",
		scene{script: "CREATE TEMP TABLE t (); " + aRead},
		scene{script: "BEGIN; CREATE TEMP TABLE t () ON COMMIT DROP; COMMIT; " + aRead},
	},
	{routing.SessionState, "DISCARD TEMP", scene{script: "CREATE TEMP TABLE t (); " + aRead}, scene{script: "CREATE TEMP TABLE t (); DISCARD TEMP; " + aRead}},
	{
		routing.SessionState, "release advisory locks",
		scene{balance: untilWrite, script: "SELECT pg_advisory_lock_shared(1); BEGIN; " + aRead},
		scene{balance: untilWrite, script: "SELECT pg_advisory_lock_shared(1); SELECT pg_advisory_unlock_shared(1); BEGIN; " + aRead},
	},
	{
		routing.SessionState, "reset default_transaction_*",
		scene{script: "SET default_transaction_isolation = serializable; " + aRead},
		scene{script: "SET default_transaction_isolation = serializable; RESET default_transaction_isolation; " + aRead},
	},
	{routing.SessionState, "DISCARD ALL", scene{script: "CREATE TEMP TABLE t (); " + aRead}, scene{script: "CREATE TEMP TABLE t (); DISCARD ALL; " + aRead}},
	{
		routing.Function, "declare it STABLE",
		scene{script: "SELECT undeclared()"},
		scene{script: "SELECT undeclared()", before: alter("ALTER FUNCTION undeclared STABLE")},
	},
	{
		routing.Function, "balance.read_functions",
		scene{script: "SELECT unlisted()"},
		scene{script: "SELECT unlisted()", balance: eventual + ", read_functions: [unlisted]"},
	},
	{routing.ServerSpecific, "/* pgproxy: standby */", scene{script: "TABLE pg_am"}, scene{script: "/* pgproxy: standby */ TABLE pg_am"}},
	{
		routing.ServerSpecific, "set a custom setting before the read",
		scene{script: "RESET app.tenant; TABLE tasks"},
		scene{script: "SET app.tenant = 1; TABLE tasks"},
	},
	{
		routing.ServerSpecific, "nullif(current_setting(name, true), '')",
		scene{script: "SELECT current_setting('app.user_id', true)"},
		scene{script: "SELECT nullif(current_setting('app.user_id', true), '')"},
	},
	{routing.ServerSpecific, "SET LOGGED", scene{script: "TABLE unlogged"}, scene{script: "TABLE unlogged", before: alter("ALTER TABLE unlogged SET LOGGED")}},
	{
		routing.Catalog, "standard_conforming_strings",
		scene{script: `SET standard_conforming_strings = off; SELECT 'a\'b' FROM fixed`},
		scene{script: "SELECT 'a''b' FROM fixed"},
	},
	{
		routing.Clock, "pass the time as a parameter",
		scene{balance: untilWrite, script: "BEGIN; SELECT now() > '2020-01-01' FROM fixed"},
		scene{balance: untilWrite, script: "BEGIN; SELECT $1::timestamptz > '2020-01-01' FROM fixed", parameter: "2030-01-01 12:00Z"},
	},
	{
		routing.Clock, "let the driver prepare statements",
		scene{balance: untilWrite, script: "PREPARE p AS TABLE fixed; BEGIN; EXECUTE p"},
		scene{balance: untilWrite, script: "BEGIN; " + aRead, way: prepared},
	},
	{routing.Batch, "send the read alone", scene{script: "DELETE FROM n;" + aRead}, scene{script: "DELETE FROM n; " + aRead}},
	{
		routing.Batch, "fetch its whole result at once",
		scene{script: "BEGIN READ ONLY; DECLARE c CURSOR FOR " + aRead},
		scene{script: "BEGIN READ ONLY; " + aRead},
	},
	{
		routing.StandbyError, "the standby's server log",
		scene{script: "/* pgproxy: standby */ TABLE hinted"},
		// Another pgproxy stands for the end of the ten minutes.
		scene{script: "/* pgproxy: standby */ TABLE hinted", pool: "session", before: func(t *testing.T, f *adviceFixture, p counted) {
			if got := f.role(t, "cannot access temporary or unlogged relations"); got != "standby" {
				t.Errorf("the error was logged by: %s, want standby", got)
			}
			alter("ALTER TABLE hinted SET LOGGED")(t, f, p)
		}},
	},
	{
		routing.SetConfig, "use SET LOCAL instead",
		scene{script: "BEGIN READ ONLY; SELECT set_config('jit', 'off', true); " + aRead},
		scene{script: "BEGIN READ ONLY; SET LOCAL jit = off; " + aRead},
	},
	{
		routing.SetConfig, "at READ COMMITTED",
		scene{script: "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; " + setTenant + "; TABLE tasks"},
		scene{script: "BEGIN READ ONLY; " + setTenant + "; TABLE tasks"},
	},
	{
		routing.SetConfig, "alone",
		scene{balance: untilWrite, script: "BEGIN;" + setTenant + "; TABLE tasks"},
		scene{balance: untilWrite, script: "BEGIN; " + setTenant + "; TABLE tasks"},
	},
	{
		routing.SetConfig, "constants or parameters that are not NULL",
		scene{balance: untilWrite, script: "BEGIN; SELECT set_config('app.tenant', NULL, true); TABLE tasks"},
		scene{balance: untilWrite, script: "BEGIN; SELECT set_config('app.tenant', '', true); TABLE tasks"},
	},
}

var preparationRemedies = []remedy{
	{routing.SimpleQuery, "constants: true", scene{pool: parameters}, scene{pool: constants}},
	{
		routing.BeforeWrite, "until_write",
		scene{pool: parameters, way: extended, script: "BEGIN; " + aRead},
		scene{pool: parameters, way: extended, script: "BEGIN; " + aRead, balance: untilWrite},
	},
	{
		routing.SimpleBeforeWrite, "until_write and constants: true",
		scene{script: "BEGIN; " + aRead},
		scene{script: "BEGIN; " + aRead, balance: untilWrite, pool: constants},
	},
	{
		routing.InTransaction, "let the driver prepare",
		scene{way: extended, script: "BEGIN; DELETE FROM n; " + aRead},
		scene{way: prepared, script: "BEGIN; DELETE FROM n; " + aRead},
	},
	{
		routing.InTransaction, "until_write with a plain BEGIN",
		scene{pool: constants, script: "BEGIN READ ONLY; " + aRead},
		scene{pool: constants, script: "BEGIN; " + aRead, balance: untilWrite},
	},
	{
		routing.InTransaction, "read before the first write",
		scene{balance: untilWrite, pool: constants, script: "BEGIN; DELETE FROM n; " + aRead},
		scene{balance: untilWrite, pool: constants, script: "BEGIN; " + aRead},
	},
	{
		routing.InTransaction, "change of a built-in setting",
		scene{balance: untilWrite, pool: parameters, script: "BEGIN; " + setTenant + "; SET LOCAL work_mem = 999; " + commonRead, parameter: "2"},
		scene{balance: untilWrite, pool: parameters, script: "BEGIN; " + setTenant + "; " + commonRead, parameter: "2"},
	},
	{
		routing.InTransaction, "must run on a standby",
		scene{balance: untilWrite, pool: parameters, script: "BEGIN; " + setTenant + "; " + commonRead, parameter: "2", weights: [3]int{1, 0, 0}},
		scene{balance: untilWrite, pool: parameters, script: "BEGIN; " + setTenant + "; " + commonRead, parameter: "2"},
	},
	{
		routing.Ineligible, "reads that call current_setting",
		scene{pool: parameters, way: extended, script: "SET app.tenant = 1; TABLE tasks"},
		scene{pool: parameters, way: prepared, script: "SET app.tenant = 1; TABLE tasks"},
	},
	{
		routing.Ineligible, "let the driver prepare",
		scene{pool: parameters, way: extended, script: "SELECT 'now'::timestamptz"},
		scene{pool: parameters, way: prepared, script: "SELECT 'now'::timestamptz"},
	},
	{routing.PrepareOff, "add a rule to pool.prepare", scene{pool: "session", way: extended}, scene{pool: parameters, way: extended}},
	{
		routing.SchemaUnknown, "the hint of pgproxy status",
		scene{pool: constants, before: alter("CREATE FUNCTION tenant() RETURNS text IMMUTABLE LANGUAGE sql AS $$SELECT current_setting('app.tenant')$$")},
		scene{pool: constants, before: func(t *testing.T, f *adviceFixture, p counted) {
			await.True(t, "status gives the hint", func() bool { return strings.Contains(p.command(t, "status"), "STABLE") })
			alter("ALTER FUNCTION tenant STABLE")(t, f, p)
		}},
	},
	{
		routing.Infrequent, "pass values as parameters",
		scene{pool: parameters, way: extended, script: "SELECT v FROM fixed WHERE v = {n}"},
		scene{pool: parameters, script: "SELECT v FROM fixed WHERE v = $1", parameter: "{n}"},
	},
	{
		routing.Infrequent, "narrow except",
		scene{pool: "transaction, prepare: [{except: [fixed]}]", way: extended, script: aRead + " /* {n} */"},
		scene{pool: "transaction, prepare: [{except: ['FROM fixed']}]", way: extended},
	},
	{
		routing.Comment, "keep only constant tags",
		scene{pool: parameters, way: extended, script: aRead + " /* route='a',traceparent='{n}' */"},
		scene{pool: parameters, way: extended, script: aRead + " /* route='a' */"},
	},
	{
		routing.Comment, "keep only constant tags",
		scene{pool: constants, script: "SELECT v FROM fixed WHERE v = {n} /* route='a',traceparent='{n}' */"},
		scene{pool: constants, script: "SELECT v FROM fixed WHERE v = {n} /* route='a' */"},
	},
}

// TestAllAdviceIsTested checks that each reason has a remedy for TestAdvice, or says that there is none.
func TestAllAdviceIsTested(t *testing.T) {
	remedies := slices.Concat(routeRemedies, preparationRemedies)
	for _, r := range remedies {
		if !strings.Contains(r.reason.Advice(), r.words) {
			t.Errorf("the advice for %s is %q, want it to contain %q", r.reason, r.reason.Advice(), r.words)
		}
	}
	for reason := range routing.All {
		// The servers here share one host, so TestHostDifferences in package proxy follows the advice for HostDiffers.
		tested := reason == routing.HostDiffers || slices.ContainsFunc(remedies, func(r remedy) bool { return r.reason == reason })
		if advice := reason.Advice(); advice != "" && !tested && !strings.HasPrefix(advice, "no change") {
			t.Errorf("no test follows the advice for %s: %s", reason, advice)
		}
	}
}

// TestAdvice follows the advice of pgproxy routing, and checks that the read then runs on a standby or is prepared.
func TestAdvice(t *testing.T) {
	pgtest.Long(t)
	f := &adviceFixture{fixture: newFixture(t, adviceSchema), proxies: map[string]counted{}}
	remedies := slices.Concat(routeRemedies, preparationRemedies)
	for _, r := range remedies { // a pgproxy cannot be started while WAL replay is paused
		f.proxy(t, r.from)
		f.proxy(t, r.to)
	}
	for _, r := range remedies {
		want := routing.ByProxy
		switch {
		case r.reason.OfRoute():
			want = routing.Standby
		case r.to.way == prepared:
			want = routing.ByClient
		}
		t.Run(r.reason.String()+": "+r.words, func(t *testing.T) {
			f.play(t, r.from, r.reason)
			f.play(t, r.to, want)
		})
	}
}

// adviceFixture keeps one pgproxy for each configuration.
type adviceFixture struct {
	*fixture
	proxies map[string]counted
}

func (f *adviceFixture) proxy(t *testing.T, s scene) counted {
	w := cmp.Or(s.weights, [3]int{0, 1, 1})
	o := proxytest.Options{
		Balance: cmp.Or(s.balance, eventual), Sections: "pool: {mode: " + cmp.Or(s.pool, "transaction") + "}\n",
		Weights: map[string]int{"h1": w[0], "h2": w[1], "h3": w[2]}, Operator: true,
	}
	key := fmt.Sprint(o.Balance, o.Sections, w)
	if _, ok := f.proxies[key]; !ok {
		f.proxies[key] = counted{f.start(t, o)}
	}
	return f.proxies[key]
}

// play runs the scene until its read has the wanted reason several times in a row. One time would not do, because a read
// that a standby refuses is counted there once.
func (f *adviceFixture) play(t *testing.T, s scene, want routing.Reason) {
	t.Helper()
	p := f.proxy(t, s)
	if s.before != nil {
		s.before(t, f, p)
	}
	numbered := func(text string) string { return strings.ReplaceAll(text, "{n}", fmt.Sprint(f.tag)) }
	inARow, got := 0, ""
	await.Until(t, "three reads in a row have the reason "+want.String(), func(ctx context.Context) error {
		conn := connect(t, p.Proxy)
		defer conn.Close(ctx)
		f.tag++
		statements := strings.Split(numbered(cmp.Or(s.script, aRead)), "; ")
		for _, sql := range statements[:len(statements)-1] {
			must(t, conn.Exec(ctx, sql).Close())
		}
		if read := statements[len(statements)-1]; s.parameter == "" {
			got = p.run(t, conn, s.way, read)
		} else {
			got = p.reasonsOf(t, func(uint64) {
				must(t, conn.ExecParams(ctx, read, [][]byte{[]byte(numbered(s.parameter))}, nil, nil, nil).Read().Err)
			})
		}
		if inARow++; !slices.Contains(strings.Fields(got), want.String()) {
			inARow = 0
		}
		if inARow < 3 {
			return fmt.Errorf("the read of %q was counted as %q", statements, got)
		}
		return nil
	}, await.Every(10*time.Millisecond))
}

func alter(sql string) func(*testing.T, *adviceFixture, counted) {
	return func(t *testing.T, f *adviceFixture, _ counted) {
		must(t, f.Primary().Exec(t.Context(), pgtest.AppDatabase, "SET ROLE "+pgtest.AppUser+"; "+sql))
		must(t, f.WaitForCatchup(t.Context()))
	}
}

// onStandbys runs a pgproxy command for each standby.
func onStandbys(command string) func(*testing.T, *adviceFixture, counted) {
	return func(t *testing.T, f *adviceFixture, p counted) {
		for _, s := range f.Servers[1:] {
			t.Log(p.command(t, command, s.Name))
		}
	}
}

// replay pauses or resumes WAL replay on each standby.
func replay(action string) func(*testing.T, *adviceFixture, counted) {
	return func(t *testing.T, f *adviceFixture, _ counted) {
		for _, s := range f.Servers[1:] {
			must(t, s.Exec(t.Context(), "postgres", "SELECT pg_wal_replay_"+action+"()"))
		}
	}
}
