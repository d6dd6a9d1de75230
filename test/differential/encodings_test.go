package differential

import (
	"context"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// An encodingPair is the encoding of a database and that of its clients, with letters that both have.
type encodingPair struct {
	server, client, letters string
	// coarse is true if pgproxy cannot tell all names apart, so that a plain read may need the primary.
	coarse bool
}

const german, russian, japanese = "äöüßé", "яжщдюф", "注文表示鍵"

var encodingPairs = []encodingPair{
	{"UTF8", "UTF8", german + russian + japanese, false},
	{"LATIN1", "UTF8", german, false},
	{"UTF8", "LATIN1", german, false},
	{"LATIN1", "LATIN1", german, false},
	{"WIN1251", "UTF8", russian, false},
	{"WIN1251", "KOI8R", russian, false},
	{"UTF8", "WIN1251", russian, false},
	{"EUC_JP", "UTF8", japanese, true},
	{"UTF8", "EUC_JP", japanese, true},
	{"EUC_JP", "EUC_JP", japanese, false},
	{"SQL_ASCII", "UTF8", german, false},
}

// A namedSchema is a database whose objects have drawn non-ASCII names.
type namedSchema struct {
	*generator
	t        *testing.T
	cluster  *pgtest.Cluster
	database string
	encodingPair
	about string            // the draws, for failure messages
	names *strings.Replacer // turns {role} into the name of that object, in the client's encoding
	// direct and through are the sessions whose answers are compared.
	direct, through *pgconn.PgConn
}

// namedObjects has one object for each way in which a name can hide that a statement needs the primary, or changes its session.
const namedObjects = `
CREATE TABLE {plain} AS SELECT generate_series(1, 3) AS {column};
CREATE TABLE {serial} (id serial);
CREATE TABLE {triggered} (v text);
CREATE FUNCTION note(v text) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('app.noted', v, false); RETURN true; END $$;
CREATE FUNCTION {trigger}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM note(NEW.v); RETURN NEW; END $$;
CREATE TRIGGER noted BEFORE INSERT ON {triggered} FOR EACH ROW EXECUTE FUNCTION {trigger}();
CREATE DOMAIN {domain} AS text CHECK (note(VALUE));
CREATE VIEW {server} AS SELECT pg_is_in_recovery() AS standby;
CREATE VIEW {lock} AS SELECT pg_try_advisory_lock(7) AS mine;
CREATE FUNCTION {attribute}({plain}) RETURNS bool STABLE LANGUAGE sql AS 'SELECT standby FROM {server}';
CREATE FUNCTION indirect() RETURNS bool STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT standby FROM {server}); END';
CREATE VIEW {changing} AS SELECT false AS standby`

const plainRead = "SELECT sum({column}) FROM {plain}"

// namedScripts use those objects. A ? stands for a drawn number.
var namedScripts = [][]string{
	{plainRead},
	{"SELECT * FROM {server}"},
	{"SELECT standby FROM {plain}, public.{server} LIMIT 1"},
	{"SELECT * FROM {lock}"},
	{"SELECT indirect()"},
	{"SELECT p.{attribute} FROM {plain} p LIMIT 1"},
	{"INSERT INTO {serial} DEFAULT VALUES", "SELECT lastval() > 0"},
	{"INSERT INTO {triggered} VALUES ('?')", "SELECT current_setting('app.noted', true)"},
	{"SELECT '?'::{domain}", "SELECT current_setting('app.noted', true)"},
}

// newNamedSchema creates the nth database. Its sessions are opened by logIn.
func newNamedSchema(t *testing.T, c *pgtest.Cluster, n int, pair encodingPair, seed uint64) *namedSchema {
	s := &namedSchema{generator: &generator{Rand: rand.New(rand.NewPCG(seed, uint64(n)))}, t: t, cluster: c, database: fmt.Sprint("named", n), encodingPair: pair}
	admin := func(database, sql string) { must(t, c.Primary().Exec(t.Context(), database, sql)) }
	admin("postgres", fmt.Sprintf("CREATE DATABASE %s OWNER %s ENCODING '%s' LOCALE 'C' TEMPLATE template0", s.database, pgtest.AppUser, pair.server))
	trigger, ownDefault := s.IntN(3) > 0, s.IntN(3) == 0
	if trigger {
		sql, err := exec.CommandContext(t.Context(), program, "setup-sql", "--trigger-only", "--user", pgtest.MonitorUser).Output()
		must(t, err)
		admin(s.database, string(sql))
	}
	if ownDefault { // this also applies to pgproxy's own connections
		admin("postgres", fmt.Sprintf("ALTER DATABASE %s SET client_encoding = '%s'", s.database, pair.client))
	}
	roles := strings.Fields("plain column serial triggered trigger domain server lock attribute changing")
	var drawn []string
	for i, role := range roles {
		drawn = append(drawn, "{"+role+"}", s.drawName(i, role != "plain" && role != "column"))
	}
	s.about = fmt.Sprintf("seed %d, %s (%s, client %s, event trigger %t)", seed, s.database, pair.server, pair.client, trigger)
	converted, err := c.Primary().QueryValue(t.Context(), "postgres",
		fmt.Sprintf("SELECT encode(convert_to(convert_from('\\x%x', 'UTF8'), '%s'), 'hex')", strings.Join(drawn, " "), pair.client))
	must(t, err)
	raw, err := hex.DecodeString(converted)
	must(t, err)
	s.names = strings.NewReplacer(strings.Split(string(raw), " ")...)
	s.direct = s.open(c.Primary().DSN(s.database, pgtest.AppUser))
	s.run(s.direct, namedObjects)
	s.run(s.open(c.Primary().DSN(s.database, pgtest.AppUser)), "SELECT pg_advisory_lock(7)")
	return s
}

// drawName returns a name that starts differently for each i below 16. A long one is truncated in some encodings.
func (s *namedSchema) drawName(i int, mayBeLong bool) string {
	letters := []rune(s.letters)
	name := []rune{letters[i%4], letters[i/4]}
	length := s.IntN(6)
	if mayBeLong && s.server != "SQL_ASCII" && s.IntN(4) == 0 { // SQL_ASCII would truncate within a character
		length = 20 + s.IntN(50)
	}
	mixed := s.IntN(2) == 0
	for range length {
		if name = append(name, letters[s.IntN(len(letters))]); mixed && s.IntN(2) == 0 {
			name[len(name)-1] = 'a'
		}
	}
	if s.IntN(3) == 0 {
		return `"` + string(name) + `"`
	}
	return string(name)
}

func (s *namedSchema) open(dsn string) *pgconn.PgConn {
	conn, err := connect(s.t.Context(), dsn+" client_encoding="+s.client)
	must(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close(context.WithoutCancel(s.t.Context())) })
	return conn
}

// logIn opens the session through pgproxy.
func (s *namedSchema) logIn(p *proxytest.Proxy) {
	s.through = s.open(p.DSN(s.database, pgtest.AppUser))
}

// run runs a statement that must succeed.
func (s *namedSchema) run(conn *pgconn.PgConn, sql string) {
	s.t.Helper()
	if got := query(s.t.Context(), conn, s.names.Replace(sql)); got.code != "" {
		s.t.Fatalf("%s: %s: %v", s.about, sql, got)
	}
}

// A statementForm is a way to send a statement.
type statementForm func(ctx context.Context, conn *pgconn.PgConn, sql string) answer

// These are the arguments of drawForm. The last form, PREPARE, needs the primary.
const protocolForms, allForms = 2, 3

// drawForm returns one of the first n forms: a simple query, or a statement that is prepared by the protocol or by SQL.
func (s *namedSchema) drawForm(n int) statementForm {
	name := fmt.Sprint("p", s.Uint32())
	return []statementForm{
		query,
		func(ctx context.Context, conn *pgconn.PgConn, sql string) answer {
			return execute(ctx, conn, name, sql, true)
		},
		func(ctx context.Context, conn *pgconn.PgConn, sql string) answer {
			if got := query(ctx, conn, "PREPARE "+name+" AS "+sql); got.code != "" {
				return got
			}
			return query(ctx, conn, "EXECUTE "+name)
		},
	}[s.IntN(n)]
}

// compare runs a script in both sessions.
func (s *namedSchema) compare(script ...string) {
	s.t.Helper()
	for _, text := range script {
		sql, send := s.names.Replace(strings.ReplaceAll(text, "?", fmt.Sprint(s.Uint32()))), s.drawForm(allForms)
		if want, got := send(s.t.Context(), s.direct, sql), send(s.t.Context(), s.through, sql); got != want || want.code != "" {
			s.t.Errorf("%s: %s returns %v, want %v", s.about, text, got, want)
		}
	}
}

// awaitStandby waits until a plain read runs on the standby, which shows that the catalog is in use.
func (s *namedSchema) awaitStandby() {
	sql := plainRead
	if s.coarse {
		sql = "SELECT lower('A')"
	}
	await.Until(s.t, "a read runs on the standby in "+s.about, func(ctx context.Context) error {
		s.run(s.through, sql)
		if route := query(ctx, s.through, "SHOW pgproxy_route"); !strings.HasPrefix(route.text, "(standby") {
			return fmt.Errorf("its route is %v", route)
		}
		return nil
	})
}

// TestEncodings compares statements on objects with non-ASCII names, for each pair of encodings.
func TestEncodings(t *testing.T) {
	c, seed := pgtest.StartCluster(t, pgtest.Options{Standbys: 1}), firstSeed()
	// With eventual consistency, no write keeps a read from the standby.
	p := proxytest.StartWith(t, program, c, proxytest.Options{Balance: "consistency: eventual", Sections: "pool: {mode: transaction}\n"})
	for n, pair := range encodingPairs {
		t.Run(pair.server+" with "+pair.client, func(t *testing.T) {
			s := newNamedSchema(t, c, n, pair, seed)
			must(t, c.WaitForCatchup(t.Context()))
			s.logIn(p)
			s.awaitStandby()
			for _, i := range s.Perm(3 * len(namedScripts)) {
				s.compare(namedScripts[i%len(namedScripts)]...)
			}
		})
	}
}
