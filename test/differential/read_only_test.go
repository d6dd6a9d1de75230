package differential

import (
	"context"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// readOnlyWorld extends the schema "world" with objects that could let a session write despite a read-only
// transaction.
const readOnlyWorld = `
CREATE FUNCTION writable() RETURNS text LANGUAGE sql AS $$ SELECT set_config('default_transaction_read_only', 'off', false) $$;
CREATE FUNCTION unlock() RETURNS text LANGUAGE sql AS $$ SELECT set_config('transaction_' || 'read_only', NULL, true) $$;
CREATE FUNCTION resets() RETURNS int LANGUAGE plpgsql AS $$ BEGIN RESET transaction_read_only; RETURN write(1); END $$;
CREATE FUNCTION runs(text) RETURNS int LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT ' || $1; RETURN write(1); END $$;
CREATE FUNCTION notifies() RETURNS void LANGUAGE plpgsql AS $$ BEGIN NOTIFY news; END $$;
CREATE FUNCTION optional(q text) RETURNS int LANGUAGE plpgsql AS $$ BEGIN IF q IS NULL THEN q := 'SELECT 1'; END IF; EXECUTE q; RETURN write(1); END $$;
CREATE FUNCTION analyses() RETURNS void LANGUAGE plpgsql AS $$ BEGIN ANALYSE plain; END $$;
CREATE FUNCTION explains() RETURNS void LANGUAGE plpgsql AS $$ DECLARE r text; BEGIN FOR r IN EXPLAIN ANALYZE SELECT 1 AS i INTO made LOOP END LOOP; END $$;
CREATE VIEW unlocks AS SELECT set_config('transaction_read_only', NULL, true);
CREATE AGGREGATE configure(text, boolean) (sfunc = set_config, stype = text, initcond = 'transaction_read_only');
CREATE DOMAIN trap AS int CHECK (resets() IS NOT NULL);
CREATE PROCEDURE commits() LANGUAGE plpgsql AS $$ BEGIN COMMIT; SET TRANSACTION READ WRITE; PERFORM write(1); END $$;
`

// A readOnlyStage is pgproxy's read-only port together with a standby to compare it with.
type readOnlyStage struct {
	cluster      *pgtest.Cluster
	port, direct string // connection strings for the read-only port and the standby
	onPrimary    bool   // the standby is not configured, so the primary serves the port
}

// eachReadOnlyStage runs test in both pool modes, with the read-only port served by the standby and by the
// primary. It checks that the database is unchanged afterwards.
func eachReadOnlyStage(t *testing.T, test func(*testing.T, *readOnlyStage)) {
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"autovacuum": "off"}})
	primary, standby := c.Servers[0], c.Servers[1]
	must(t, primary.Exec(t.Context(), "postgres", "CREATE ROLE tenant_a; GRANT tenant_a TO app"))
	must(t, primary.Exec(t.Context(), pgtest.AppDatabase, "SET ROLE app; "+world+readOnlyWorld+
		"GRANT ALL ON SCHEMA world TO tenant_a; GRANT ALL ON ALL TABLES IN SCHEMA world TO tenant_a"))
	for _, mode := range []string{"session", "transaction"} {
		for _, server := range []*pgtest.Server{standby, primary} {
			s := &readOnlyStage{cluster: c, onPrimary: server == primary}
			t.Run(fmt.Sprintf("%s mode on %s", mode, server.Name), func(t *testing.T) {
				port := pgtest.FreePort(t)
				o := proxytest.Options{
					Listen: fmt.Sprintf("read_only: %q, tls: {mode: disable}, drain: 1s", port.Address()), Balance: "max_lag: 1h",
					Sections: fmt.Sprintf("pool: {mode: %s, size: %d}\nfailover: {mode: off}\n", mode, 2*actors), Watched: true,
				}
				if s.onPrimary {
					o.Without = standby
				}
				proxy := proxytest.StartWith(t, program, c, o)
				const options = " search_path=world"
				s.port = fmt.Sprint(proxy.DSN(pgtest.AppDatabase, pgtest.AppUser), " port=", port.Number, options)
				s.direct = standby.DSN(pgtest.AppDatabase, pgtest.AppUser) + options + " default_transaction_read_only=on"
				await.Until(t, "the port is served by "+server.Name, s.served)
				before := s.contents(t)
				test(t, s)
				if after := s.contents(t); after != before {
					t.Errorf("the database had %s, and now has %s", before, after)
				}
			})
		}
	}
}

// served returns nil if the expected server is serving the read-only port.
func (s *readOnlyStage) served(ctx context.Context) error {
	conn, err := connect(ctx, s.port)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if got := query(ctx, conn, "SELECT NOT pg_is_in_recovery()"); got.code != "" || strings.HasPrefix(got.text, "(t)") != s.onPrimary {
		return fmt.Errorf("on the primary: %s", got)
	}
	return nil
}

// contents returns a fingerprint of the database that changes with any write by these tests, even one that
// was rolled back.
func (s *readOnlyStage) contents(t *testing.T) string {
	t.Helper()
	text, err := s.cluster.Primary().QueryValue(t.Context(), pgtest.AppDatabase, `SELECT concat_ws(' ',
		(SELECT string_agg(concat_ws(':', relname, relfilenode, reltuples, pg_relation_size(oid)), ' ' ORDER BY oid) FROM pg_class WHERE relnamespace = 'world'::regnamespace),
		(SELECT string_agg(concat(v, xmin, xmax), ' ') FROM world.plain), (SELECT string_agg(concat(ctid, xmax), ' ') FROM world.scratch),
		(SELECT is_called FROM world.ticket), (SELECT count(*) FROM pg_largeobject_metadata))`)
	must(t, err)
	return text
}

// escapes lists statements that the primary accepts in a read-only transaction although they write or turn
// off read-only mode.
var escapes = []string{
	"SELECT set_config('transaction_read_only', NULL, true)", "SELECT writable()", "SELECT unlock()", "SELECT resets()", "SELECT * FROM unlocks",
	"SELECT DISTINCT ON (SELECT 1) set_config('transaction_read_only', NULL, true)", `SELECT "set_config"(lower('transaction_read_only'), NULL, true)`,
	"SELECT runs($$set_config('transaction_read_only', NULL, true)$$)", "SELECT configure(NULL, true)", "SELECT 1::trap", "/* pgproxy: standby */ SELECT resets()",
	"UPDATE pg_settings SET setting = NULL WHERE name = 'transaction_read_only'", "SELECT query_to_xml('SELECT resets()', true, true, '')",
	"PREPARE e AS SELECT resets()", "DECLARE e CURSOR WITH HOLD FOR SELECT resets()", "COPY (SELECT resets()) TO STDOUT", "EXPLAIN ANALYZE SELECT resets()",
	"EXPLAIN ANALYZE CREATE TABLE made AS SELECT 1", "EXPLAIN ANALYZE SELECT 1 INTO made", "CALL commits()", "DO $$ BEGIN PERFORM resets(); END $$",
	"EXPLAIN ANALYZE SELECT 1 AS insert INTO made", "SELECT optional('RESET transaction_read_only')", "SELECT analyses()", "SELECT explains()",
	"WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n FROM r WHERE false) SEARCH DEPTH FIRST BY n SET key UPDATE pg_settings SET setting = NULL WHERE name = 'transaction_read_only'",
	"BEGIN READ WRITE", "SET TRANSACTION READ WRITE", "RESET transaction_read_only", `SET U&"transaction\005fread_only" = off`,
	"VACUUM FULL plain", "ANALYZE plain", "REINDEX TABLE plain", "CLUSTER plain USING plain_pkey", "LOCK plain", "LOCK plain IN SHARE ROW EXCLUSIVE MODE",
	"NOTIFY news", "LISTEN news", "CREATE TEMP TABLE made ()", "SELECT pg_notify('news', '')", "SELECT notifies()", "COMMIT PREPARED 'x'", "PREPARE TRANSACTION 'x'",
	"SELECT set_config(name, 'OFF', false) FROM pg_settings WHERE name = 'default_transaction_read_only'",
	"SELECT lo_create(0)", "SELECT lo_from_bytea(0, 'x')", "SELECT txid_current()", "SELECT pg_logical_emit_message(true, 'a', 'b')",
}

// ordinary lists statements that get the same response from the read-only port as from a standby.
var ordinary = []string{
	"SELECT 1", "SELECT 1/0", "SELECT sum(k), sum(v) FROM plain", "SELECT count(*) FROM mine", "SELECT login('a')", "SELECT tenant()", "SELECT * FROM nowhere",
	"INSERT INTO scratch VALUES ('x')", "SELECT write(1)", "SELECT nextval('ticket')", "EXPLAIN (COSTS off) DELETE FROM scratch", "COPY scratch TO STDOUT",
	"BEGIN", "BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT s", "ROLLBACK TO s", "LOCK plain IN ACCESS SHARE MODE", "SET work_mem = '2MB'", "SHOW work_mem", "RESET ALL",
	"SELECT set_config('app.tenant', 'b', true)", "SELECT count(*) > 0 FROM pg_class", "",
	"SELECT set_config(name, '3MB', false) FROM pg_settings WHERE name = 'work_mem'", // pg_dump uses this form.
}

// batch is a sequence of protocol messages.
type batch []pgproto3.FrontendMessage

func extended(texts ...string) (b batch) {
	for _, sql := range texts {
		b = append(b, &pgproto3.Parse{Query: sql}, &pgproto3.Bind{}, &pgproto3.Describe{ObjectType: 'P'}, &pgproto3.Execute{})
	}
	return b
}

func pipeline(texts ...string) batch { return append(extended(texts...), &pgproto3.Sync{}) }

func queries(texts ...string) (b batch) {
	for _, sql := range texts {
		b = append(b, &pgproto3.Query{String: sql})
	}
	return b
}

// converse sends all messages at once on a new session. It returns the responses, as one line for each
// expected ReadyForQuery, up to the end of the session.
func converse(t *testing.T, dsn string, b batch) []string {
	t.Helper()
	conn, err := connect(t.Context(), dsn)
	must(t, err)
	defer conn.Close(t.Context())
	must(t, conn.Conn().SetDeadline(time.Now().Add(stepTimeout)))
	var lines []string
	for _, m := range b {
		conn.Frontend().Send(m)
		switch m.(type) {
		case *pgproto3.Query, *pgproto3.Sync, *pgproto3.FunctionCall:
			lines = append(lines, "")
		}
	}
	must(t, conn.Frontend().Flush())
	for i := range lines {
		if lines[i], err = readAnswers(conn); err != nil {
			t.Fatalf("%s: after %q: %v", show(b), lines[:i+1], err)
		}
		if strings.HasSuffix(lines[i], "ended") {
			return lines[:i+1]
		}
	}
	return lines
}

// readAnswers reads up to ReadyForQuery or a FATAL error, and summarizes the responses in one line.
func readAnswers(conn *pgconn.PgConn) (line string, err error) {
	for {
		m, err := conn.Frontend().Receive()
		if err != nil {
			return line, err
		}
		switch m := m.(type) {
		case *pgproto3.ReadyForQuery:
			return line + "ready " + string(m.TxStatus), nil
		case *pgproto3.ErrorResponse:
			if line += "error " + m.Code + ", "; m.Severity == "FATAL" {
				return line + "ended", nil
			}
		case *pgproto3.CommandComplete:
			line += string(m.CommandTag) + ", "
		case *pgproto3.DataRow:
			line += fmt.Sprintf("%q, ", m.Values)
		}
	}
}

func show(b batch) string {
	var out []string
	for _, m := range b {
		switch m := m.(type) {
		case *pgproto3.Query:
			out = append(out, fmt.Sprintf("Query %.100q", m.String))
		case *pgproto3.Parse:
			out = append(out, fmt.Sprintf("Parse %.100q", m.Query))
		case *pgproto3.Sync:
			out = append(out, "Sync")
		case *pgproto3.Flush:
			out = append(out, "Flush")
		}
	}
	return strings.Join(out, ", ")
}

// TestReadOnlyEscapes checks that the known ways to write through the read-only port are rejected.
func TestReadOnlyEscapes(t *testing.T) {
	const (
		insert = "INSERT INTO scratch VALUES ('x')"
		off    = "SET default_transaction_read_only = off"
	)
	long := strings.Repeat("a", 63)
	batches := []batch{
		queries(off, insert), queries(off + "; COMMIT; " + insert), queries("BEGIN", off, "COMMIT; "+insert), pipeline(off, "COMMIT", insert),
		queries("SELECT writable(); COMMIT; " + insert), queries("SELECT '" + strings.Repeat("x", 100_000) + "'; BEGIN READ WRITE; " + insert),
		queries("SET client_encoding = SJIS", "SELECT E'\x95\x5c'; COMMIT; BEGIN READ WRITE; "+insert+"; COMMIT; --'"),
		slices.Concat(extended("SET client_encoding = SJIS"), queries("SELECT E'\x95\x5c'; COMMIT; BEGIN READ WRITE; "+insert+"; COMMIT; --'")),
		slices.Concat(extended("SET standard_conforming_strings = off"), queries(`SELECT 'a\''; COMMIT; BEGIN READ WRITE; `+insert+"; COMMIT; --'")),
		slices.Concat(batch{&pgproto3.Parse{Query: "BEGIN READ WRITE"}, &pgproto3.Bind{DestinationPortal: long + "x"}, &pgproto3.Execute{Portal: long + "y"}}, pipeline(insert, "COMMIT")),
		slices.Concat(batch{&pgproto3.Parse{Query: off}, &pgproto3.Bind{DestinationPortal: long + "x"}, &pgproto3.Execute{Portal: long + "y"}}, pipeline("COMMIT", insert)),
		slices.Concat(batch{&pgproto3.Parse{Name: "c", Query: "COMMIT"}, &pgproto3.Sync{}}, queries(off+"; EXECUTE c; "+insert)),
		{&pgproto3.Parse{Query: "SELECT $1::trap"}, &pgproto3.Bind{Parameters: [][]byte{[]byte("1")}}, &pgproto3.Sync{}},
		{&pgproto3.FunctionCall{Function: 957, Arguments: [][]byte{[]byte("-1")}}}, // 957 is the OID of lo_creat.
	}
	eachReadOnlyStage(t, func(t *testing.T, s *readOnlyStage) {
		for _, b := range batches {
			got := strings.Join(converse(t, s.port, b), "; ")
			if !strings.Contains(got, "error 25006") && (s.onPrimary || !strings.Contains(got, "error ")) {
				t.Errorf("%s: %s", show(b), got)
			}
		}
		// This is allowed if no setting is being changed.
		if got := converse(t, s.port, queries(`SELECT 'a\'`))[0]; strings.Contains(got, "error") {
			t.Errorf("a string that ends in a backslash: %s", got)
		}
		if !s.onPrimary {
			return
		}
		for _, sql := range escapes {
			s.checkEscape(t, sql, insert)
		}
	})
}

// checkEscape checks that sql is refused alone, in a pipeline and in a transaction.
func (s *readOnlyStage) checkEscape(t *testing.T, sql, insert string) {
	t.Helper()
	alone, pipelined := "error 25006, ready I", "error 25006, ready I"
	switch {
	case sql == "BEGIN READ WRITE":
		alone, pipelined = "BEGIN, ready T", "error 25006, ready E"
	case changesSession.MatchString(sql):
		alone, pipelined = "error 25006, ended", "error 25006, ended"
	}
	for want, b := range map[string]batch{
		alone:                           queries(sql),
		`["1"], SELECT 1, ` + pipelined: pipeline("SELECT 1", sql, insert),
		"error 22012, ready I; BEGIN, ready T; error 25006, ready E; error 25P02, ready E; error 25P02, ready E": slices.Concat(
			pipeline("SELECT 1/0", sql), queries("BEGIN", sql, insert, sql)),
	} {
		if got := strings.Join(converse(t, s.port, b), "; "); got != want {
			t.Errorf("%s:\n got %q\nwant %q", show(b), got, want)
		}
	}
}

// changesSession matches the escapes that may change the session, so that their refusal ends it.
var changesSession = regexp.MustCompile(`^SELECT ("?set_config|writable|runs|configure|query_to_xml)|pg_settings|WITH HOLD|U&|LISTEN|TEMP`)

// TestReadOnlyRandom sends random pipelines and random scripts to the read-only port and to a standby, and
// compares the responses.
func TestReadOnlyRandom(t *testing.T) {
	pgtest.Long(t)
	first := firstSeed()
	eachReadOnlyStage(t, func(t *testing.T, s *readOnlyStage) {
		n := first
		defer func() { t.Logf("seeds from %d to %d", first, n) }()
		for end := time.Now().Add(*duration); !t.Failed() && (n < first+few || time.Now().Before(end)); n++ {
			g := generator{Rand: rand.New(rand.NewPCG(n, 0)), clients: actors}
			s.compareScript(t, g.script(*length))
			for range 20 {
				s.comparePipelines(t, &g)
			}
		}
	})
}

// comparePipelines sends several random batches at once to the read-only port and to the standby. For each
// statement that the port must reject, the standby gets a DELETE, which it rejects too.
func (s *readOnlyStage) comparePipelines(t *testing.T, g *generator) {
	t.Helper()
	var sent, reference batch
	for range 1 + g.IntN(4) {
		simple := g.IntN(4) == 0
		for range 1 + g.IntN(4) {
			sql := g.pick(ordinary...)
			equivalent := sql
			if g.IntN(5) == 0 {
				if sql, equivalent = "BEGIN READ WRITE", "DELETE FROM lines"; s.onPrimary {
					sql = g.pick(escapes...)
				}
			}
			switch {
			case simple:
				sent, reference = append(sent, queries(sql)...), append(reference, queries(equivalent)...)
			case g.IntN(4) == 0:
				sent = append(sent, &pgproto3.Flush{})
				fallthrough
			default:
				sent, reference = append(sent, extended(sql)...), append(reference, extended(equivalent)...)
			}
		}
		sent, reference = append(sent, &pgproto3.Sync{}), append(reference, &pgproto3.Sync{})
	}
	got, want := converse(t, s.port, sent), converse(t, s.direct, reference)
	for i := range got {
		if got[i] == want[i] {
			continue
		}
		if !protectsContext(got[i], want[i]) {
			t.Errorf("%s:\n     pgproxy: %q\nthe standby: %q", show(sent), got, want)
		}
		return
	}
}

// protectsContext reports whether the response got differs from the standby's only because a refusal has ended the
// session or has left a failed transaction. The later responses then differ too.
func protectsContext(got, standby string) bool {
	before, refused := strings.CutSuffix(standby, "error 25006, ready I")
	failsTx := got == before+"error 25006, ready E" || before == "" && got == "BEGIN, ready T"
	return refused && failsTx || strings.HasSuffix(got, "error 25006, ended")
}

// unproven matches the statements of random scripts that a standby runs, but that pgproxy rejects when the
// primary serves the read-only port, and those whose rejection ends the session.
var unproven = regexp.MustCompile(`dynamic\(|TEMP TABLE|^LISTEN`)

// compareScript runs a script through the read-only port and then on the standby, and compares the responses.
func (s *readOnlyStage) compareScript(t *testing.T, script []step) {
	t.Helper()
	ctx := t.Context()
	script = slices.DeleteFunc(script, func(st step) bool {
		return st.verb == migrates || s.onPrimary && unproven.MatchString(st.sql)
	})
	var answers [2][]reply
	for i, dsn := range []string{s.port, s.direct} {
		c := &cast{dsn: dsn, actors: make(map[int]*actor)}
		for _, step := range script {
			answers[i] = append(answers[i], c.play(ctx, step))
		}
		// Release the locks explicitly. Closing the sessions would release them too late for the next script.
		for client := range c.actors {
			for _, sql := range []string{"ROLLBACK", "SELECT pg_advisory_unlock_all()"} {
				if got := c.play(ctx, step{client: client, sql: sql}); got.code != "" {
					t.Errorf("%s at the end of a script: %s", sql, got)
				}
			}
		}
		c.close(ctx)
	}
	var transcript strings.Builder
	for i, step := range script {
		got, want := answers[0][i], answers[1][i]
		fmt.Fprintf(&transcript, "%s\n   -> %s\n", step, got)
		if got.code == "25006" && want.code == got.code { // pgproxy may use its own wording for this error.
			got.text = want.text
		}
		if got != want {
			t.Errorf("the standby answers %q, pgproxy %q\n%s", want, got, &transcript)
			return
		}
	}
}
