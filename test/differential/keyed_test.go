package differential

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// keyedWorld is the schema that each round of TestKeyedReads starts from. The type of a key decides whether a value
// such as '007' or '0.1' finds its row. One tenant has most rows.
const keyedWorld = `DROP SCHEMA IF EXISTS early, keyed CASCADE; CREATE SCHEMA early; CREATE SCHEMA keyed;
	GRANT USAGE ON SCHEMA early TO PUBLIC; GRANT USAGE ON SCHEMA keyed TO readers, clerk; GRANT readers TO app;
	SET search_path = keyed;
	CREATE SEQUENCE calls; GRANT ALL ON calls TO PUBLIC;
	CREATE FUNCTION counted() RETURNS bool LANGUAGE sql AS 'SELECT nextval(''keyed.calls'') > 0';
	CREATE TYPE state AS ENUM ('new', 'done');
	CREATE TABLE item (id int PRIMARY KEY, at timestamp UNIQUE, weight real UNIQUE, state state, tenant int);
	INSERT INTO item SELECT n, '2024-06-01 09:00'::timestamp + n * interval '1h', n / 10.0, 'new', n / 7 FROM generate_series(1, 7) n;
	GRANT SELECT ON item TO app; GRANT SELECT (id, state) ON item TO clerk; ANALYZE item`

// keyedReads lists the statements with some values for their parameters.
var keyedReads = []struct {
	sql    string
	values [][]string
}{
	{"SELECT * FROM item WHERE id = $1", [][]string{{"1"}, {"007"}, {"8"}, {"x"}}},
	{"SELECT state FROM keyed.item i WHERE i.id = $1 LIMIT 1", [][]string{{"2"}, {"007"}}},
	{`SELECT "id" FROM "item" WHERE "at" = $1`, [][]string{{"2024-06-01 10:00"}, {"2024-06-01 12:00+02"}}},
	{"SELECT id AS n FROM item WHERE weight = $1", [][]string{{"0.1"}, {"0.5"}}},
	{"SELECT id FROM item WHERE (tenant = $1 AND id = $2)", [][]string{{"0", "1"}, {"1", "7"}}},
	{"SELECT id FROM item WHERE (id = $1 AND state = $2 AND tenant = $3)", [][]string{{"1", "new", "0"}, {"7", "done", "1"}}},
}

// keyedChanges lists what a superuser does directly on the primary. Those that begin with LOCK can make a read wait.
var keyedChanges = []string{
	"LOCK item; ALTER TABLE item ALTER id TYPE text",
	"LOCK item; ALTER TABLE item ALTER at TYPE timestamptz",
	"LOCK item; ALTER TABLE item ALTER weight TYPE float8; UPDATE item SET weight = 0.1 WHERE id = 1",
	"LOCK item; ALTER TABLE item ADD note text DEFAULT 'new'",
	"LOCK item; ALTER TABLE item DROP tenant",
	"LOCK item; ALTER TABLE item RENAME TO old",
	"LOCK item; ALTER TYPE state RENAME VALUE 'new' TO 'old'; ALTER TYPE state ADD VALUE 'new'",
	"LOCK item; ALTER TABLE item RENAME TO old; CREATE TABLE item AS SELECT * FROM old WHERE id > 1; DROP TABLE old; GRANT SELECT ON item TO PUBLIC",
	"LOCK item; ALTER TABLE item RENAME TO old; CREATE VIEW item AS SELECT * FROM old WHERE (SELECT counted()); GRANT SELECT ON item TO PUBLIC",
	"LOCK item; ALTER TABLE item RENAME TO old; CREATE TABLE item (LIKE old) PARTITION BY HASH (id); " +
		"ALTER TABLE item ATTACH PARTITION old FOR VALUES WITH (MODULUS 1, REMAINDER 0); GRANT SELECT ON item TO PUBLIC",
	"LOCK item; ALTER TABLE item ALTER id TYPE bigint, ENABLE ROW LEVEL SECURITY; CREATE POLICY odd ON item USING ((SELECT counted()) AND id % 2 = 1)",
	"CREATE TABLE early.item AS SELECT * FROM item WHERE id > 1; GRANT SELECT ON early.item TO PUBLIC",
	"CREATE VIEW early.item AS SELECT * FROM item WHERE id > 1 AND (SELECT counted()); GRANT SELECT ON early.item TO PUBLIC",
	"REVOKE readers FROM app",
	"REVOKE SELECT ON item FROM app",
	"INSERT INTO item (id, state, tenant) SELECT n, 'new', 0 FROM generate_series(8, 2000) n",
}

// keyedCommands lists what both sessions run between their reads.
var keyedCommands = []string{
	"SET ROLE clerk", "RESET ROLE", "SET TimeZone = 'Asia/Tokyo'", "DEALLOCATE ALL", "DISCARD ALL", "SET search_path = public",
	"CREATE TEMPORARY TABLE item AS SELECT 1 AS id", "SET plan_cache_mode = force_generic_plan",
}

// TestKeyedReads compares reads by key under the default settings, in a database without the event trigger. Each round lets
// pgproxy prepare its reads, and then makes one of keyedChanges behind pgproxy's back.
func TestKeyedReads(t *testing.T) {
	c := pgtest.StartCluster(t, pgtest.Options{Settings: map[string]string{"autovacuum": "off", "TimeZone": "UTC"}})
	admin := dial(t, c.Primary().DSN(pgtest.AppDatabase, pgtest.Superuser))
	defer admin.Close(t.Context())
	k := &keyedStage{cluster: c, admin: admin}
	k.change(t, "CREATE ROLE readers; CREATE ROLE clerk NOINHERIT; CREATE ROLE gate NOINHERIT IN ROLE clerk ROLE app; ALTER ROLE app SET search_path = early, keyed")
	for _, mode := range []string{"session", "transaction"} {
		t.Run(mode, func(t *testing.T) {
			k.change(t, keyedWorld)
			k.proxy = proxytest.StartWith(t, program, c, proxytest.Options{Metrics: true, AtOnce: true, Sections: "pool: {size: 1, mode: " + mode + "}\n"})
			first, end := firstSeed(), time.Now().Add(*duration)
			for n := first; n < first+uint64(len(keyedChanges)) || time.Now().Before(end); n++ {
				k.round(t, n)
			}
			k.proxy.CheckUsed(t, proxytest.PreparedReads, proxytest.ReplacedConstants, `pgproxy_prepare_reads_total{run="again"}`)
		})
	}
}

// keyedStage holds the connections of TestKeyedReads.
type keyedStage struct {
	cluster *pgtest.Cluster
	proxy   *proxytest.Proxy
	admin   *pgconn.PgConn

	*rand.Rand
	direct, through *pgconn.PgConn
	history         []string
}

// change runs sql directly, and returns its result.
func (k *keyedStage) change(t *testing.T, sql string) string {
	t.Helper()
	k.history = append(k.history, sql)
	got := query(t.Context(), k.admin, sql)
	if got.code != "" {
		t.Fatalf("%s: %s", sql, got)
	}
	return got.text
}

func (k *keyedStage) round(t *testing.T, seed uint64) {
	k.Rand = rand.New(rand.NewPCG(seed, 0))
	k.change(t, keyedWorld)
	k.history = []string{fmt.Sprint("seed ", seed)}
	k.awaitKeyed(t)
	k.direct, k.through = dial(t, k.cluster.Primary().DSN(pgtest.AppDatabase, pgtest.AppUser)), dial(t, k.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
	defer k.direct.Close(t.Context())
	defer k.through.Close(t.Context())
	var reads []batch
	for i := range 2 * len(keyedReads) {
		reads = append(reads, k.read(i/2, i%2 == 0))
	}
	k.Shuffle(len(reads), func(i, j int) { reads[i], reads[j] = reads[j], reads[i] })
	if k.IntN(3) == 0 {
		k.same(t, queries(keyedCommands[k.IntN(len(keyedCommands))]), nil)
	}
	for _, b := range slices.Repeat(reads, 1+k.IntN(7)) {
		k.same(t, b, nil)
	}
	if change := keyedChanges[seed%uint64(len(keyedChanges))]; strings.HasPrefix(change, "LOCK") && k.IntN(2) == 0 {
		k.behindLock(t, change, reads[0])
	} else {
		k.change(t, "BEGIN; "+change+"; COMMIT")
	}
	for _, b := range slices.Repeat(reads, 2) {
		k.same(t, b, nil)
		switch k.IntN(30) {
		case 0:
			k.same(t, queries(keyedCommands[k.IntN(len(keyedCommands))]), nil)
		case 1:
			k.reload(t)
		case 2, 3: // the unnamed statement is the last read's, or none after a simple query
			k.same(t, batch{&pgproto3.Bind{Parameters: [][]byte{[]byte("1")}}, &pgproto3.Execute{}, &pgproto3.Sync{}}, nil)
		}
	}
}

// awaitKeyed waits until pgproxy prepares reads of the new table. A catalog from an earlier round may have a view instead.
func (k *keyedStage) awaitKeyed(t *testing.T) {
	conn := dial(t, k.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
	defer conn.Close(t.Context())
	reported := false
	await.True(t, "a read by key is prepared", func() bool {
		before := k.proxy.PrepareReads(t, "prepared")
		query(t.Context(), conn, "SELECT id FROM item WHERE id = 1")
		if k.proxy.PrepareReads(t, "prepared") > before {
			return true
		}
		if !reported { // any DDL through pgproxy makes it load the catalog
			reported = query(t.Context(), conn, "DROP TABLE IF EXISTS nothing").code == ""
		}
		return false
	})
}

// read draws the values and formats for one of keyedReads.
func (k *keyedStage) read(i int, simple bool) batch {
	sql, values := keyedReads[i].sql, keyedReads[i].values[k.IntN(len(keyedReads[i].values))]
	bind := &pgproto3.Bind{ResultFormatCodes: []int16{int16(k.IntN(2))}}
	for n, value := range values {
		bind.Parameters = append(bind.Parameters, []byte(value))
		if strings.Trim(value, "0123456789.") != "" || k.IntN(2) == 0 {
			value = "'" + value + "'"
		}
		if simple {
			sql = strings.Replace(sql, fmt.Sprint("$", n+1), value, 1)
		}
	}
	if simple {
		return queries(sql)
	}
	if i == 0 && k.IntN(2) == 0 {
		bind.ParameterFormatCodes, bind.Parameters = []int16{1}, [][]byte{{0, 0, 0, 1}}
	}
	return batch{&pgproto3.Parse{Query: sql}, bind, &pgproto3.Describe{ObjectType: 'P'}, &pgproto3.Execute{}, &pgproto3.Sync{}}
}

// same sends b on both sessions, and compares the responses and the number of side effects. If meanwhile is not nil, the
// sessions run at the same time as that function.
func (k *keyedStage) same(t *testing.T, b batch, meanwhile func()) {
	t.Helper()
	k.history = append(k.history, printed(b))
	var want, got []string
	if meanwhile == nil {
		before := k.calls(t)
		want = roundTrip(t, k.direct, b)
		between := k.calls(t)
		got = roundTrip(t, k.through, b)
		want, got = append(want, fmt.Sprint(between-before, " calls")), append(got, fmt.Sprint(k.calls(t)-between, " calls"))
	} else {
		var both sync.WaitGroup
		both.Go(func() { want = roundTrip(t, k.direct, b) })
		both.Go(func() { got = roundTrip(t, k.through, b) })
		meanwhile()
		both.Wait()
		want, got = append(want, "0 more calls"), append(got, fmt.Sprint(k.calls(t)%2, " more calls"))
	}
	if !slices.Equal(got, want) {
		t.Fatalf("%s\ngot  %q\nwant %q", strings.Join(k.history, "\n"), got, want)
	}
}

// calls returns how often the function counted has run in this round.
func (k *keyedStage) calls(t *testing.T) (n int) {
	_, err := fmt.Sscanf(query(t.Context(), k.admin, "SELECT last_value + is_called::int - 1 FROM keyed.calls").text, "(%d)", &n)
	must(t, err)
	return n
}

// behindLock commits a change while both sessions wait for its lock with the read b, unless they do not need that table.
func (k *keyedStage) behindLock(t *testing.T, change string, b batch) {
	const finds = "SELECT 'item'::regclass = 'keyed.item'::regclass"
	if k.same(t, queries(finds), nil); !strings.HasPrefix(query(t.Context(), k.direct, finds).text, "(t)") {
		k.change(t, "BEGIN; "+change+"; COMMIT")
		return
	}
	k.change(t, "BEGIN; "+change)
	k.same(t, b, func() {
		must(t, k.cluster.Primary().AwaitTrue(t.Context(), "SELECT count(*) >= 2 FROM pg_locks WHERE NOT granted"))
		k.change(t, "COMMIT")
	})
}

// reload changes the server's default for a setting that affects times.
func (k *keyedStage) reload(t *testing.T) {
	style := []string{"ISO", "SQL", "German"}[k.IntN(3)]
	k.change(t, "ALTER SYSTEM SET DateStyle = "+style)
	k.change(t, "SELECT pg_reload_conf()")
	for _, conn := range []*pgconn.PgConn{k.direct, k.through} {
		await.True(t, "the session has the new default", func() bool {
			return strings.Contains(query(t.Context(), conn, "SHOW DateStyle").text, style)
		})
	}
}
