package lb_test

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
)

// TestHostData checks which reads may use time zones and dictionaries.
func TestHostData(t *testing.T) {
	server := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	catalogs := newReader(t, server)
	classifier, err := lb.NewClassifier(lb.Default())
	if err != nil {
		t.Fatal(err)
	}
	expect := func(change string, reads map[lb.HostData][]string) {
		t.Helper()
		if err := server.Exec(t.Context(), "postgres", change); err != nil {
			t.Fatal(err)
		}
		catalog := catalogs.catalog(t)
		for want, all := range reads {
			for _, sql := range all {
				v := classifier.Classify(catalog, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}, []byte(sql), new(lb.Scratch))
				if v.HostData != want {
					t.Errorf("HostData(%q) = %03b, want %03b", sql, v.HostData, want)
				}
			}
		}
	}
	expect(`CREATE EXTENSION unaccent;
		CREATE TABLE sales (id int, amount int, note text, sold timestamptz);
		CREATE TABLE towns (id int, name text, zone text, founded date, seen timestamp);
		CREATE TABLE spans (id int, span tstzrange, bell timetz, visits timestamptz[]);
		CREATE TABLE docs (id int, body text, words tsvector GENERATED ALWAYS AS (to_tsvector('english', body)) STORED);
		CREATE TABLE parent (id int); CREATE TABLE child (added timestamptz) INHERITS (parent);
		CREATE DOMAIN instant AS timestamptz; CREATE TABLE marks (mark instant);
		CREATE TABLE guarded (id int, until timestamptz); ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
		CREATE POLICY p ON guarded USING (until::date > '2026-01-01');
		CREATE VIEW amounts AS SELECT id, amount FROM sales;
		CREATE VIEW daily AS SELECT sold::date AS day, sum(amount) FROM sales GROUP BY 1;
		CREATE VIEW printed AS SELECT to_json(s) AS j FROM sales s;
		CREATE VIEW shifted AS SELECT seen AT TIME ZONE 'Asia/Tokyo' AT TIME ZONE 'UTC' AS utc FROM towns;
		CREATE VIEW parsed AS SELECT extract(epoch FROM name::timestamptz) FROM towns;
		CREATE VIEW matches AS SELECT id FROM docs WHERE body @@ 'cats';
		CREATE FUNCTION twice(n int) RETURNS int STABLE LANGUAGE sql AS 'SELECT 2 * n';
		CREATE FUNCTION late() RETURNS bigint STABLE LANGUAGE sql AS $$SELECT count(*) FROM sales WHERE sold > '2026-01-01 Asia/Tokyo'$$;
		CREATE FUNCTION plain(t text) RETURNS text IMMUTABLE LANGUAGE sql AS $$SELECT unaccent('unaccent', t)$$`,
		map[lb.HostData][]string{
			0: {
				"SELECT 1", "BEGIN READ ONLY", "COMMIT", "SELECT * FROM towns WHERE founded < '2026-01-01' AND seen > $1",
				"SELECT id, note FROM sales WHERE id = 1", "SELECT count(*), max(amount * 2) FROM public.sales",
				"SELECT sales.id, t.name FROM sales JOIN towns AS t ON sales.id = t.id ORDER BY sales.id",
				`SELECT "sales"."id" FROM "sales", towns t WHERE "sales"."id" = t.id`, "SELECT amount FROM amounts", "SELECT twice(id) FROM towns",
				"SELECT id, body, words FROM docs", "WITH s AS (SELECT id FROM sales) SELECT id FROM s", "COPY (SELECT id FROM sales) TO STDOUT",
			},
			lb.SessionZone: {
				"SELECT sold FROM sales", "SELECT sum(amount) FROM sales WHERE sold::date = $1", "SELECT * FROM sales", "SELECT id, s.* FROM sales s",
				"SELECT *, 1 FROM sales", "TABLE sales", "COPY sales TO STDOUT", "SELECT sales FROM sales", "SELECT to_json(s) FROM towns, sales AS s",
				"SELECT s.to_json FROM sales s", "SELECT d FROM sales AS s(a, b, c, d)", "SELECT j::text FROM (towns JOIN sales USING (id)) j",
				"SELECT id FROM sales NATURAL JOIN towns", "WITH sales AS (SELECT s FROM sales s) SELECT 1 FROM sales", "SELECT span FROM spans", "SELECT bell FROM spans", "SELECT visits FROM spans", "SELECT added FROM child",
				"SELECT id FROM guarded", "SELECT day FROM daily", "SELECT j FROM printed", "SELECT now()", "SELECT current_date", "SELECT 'today'::date",
				"SELECT timestamptz '2026-01-01'", "SELECT $1::timestamp(3) with time zone", "SELECT CAST('2026-01-01' AS pg_catalog.timestamptz)",
				"SELECT generate_series(founded, founded + 9, '1 day') FROM towns", "SELECT to_char(founded, 'TZ') FROM towns",
			},
			lb.SessionZone | lb.AnyZone: {
				"SELECT seen AT TIME ZONE zone FROM towns", "SELECT timezone(zone, seen) FROM towns", "SELECT name::timestamptz FROM towns",
				"SELECT CAST(name AS timestamp with time zone) FROM towns", "SELECT date_trunc('day', founded, zone) FROM towns", "SELECT utc FROM shifted",
				"SELECT 1 FROM parsed", "SELECT late()", "SELECT name::instant FROM towns", "SELECT mark FROM marks", "SELECT json_populate_record(NULL::sales, $1)",
			},
			lb.Dictionaries: {
				"SELECT id FROM docs WHERE words @@ websearch_to_tsquery($1)", "SELECT id FROM docs WHERE body @@ 'cats'", "SELECT id FROM matches",
				"SELECT unaccent(name) FROM towns", "SELECT plain(name) FROM towns", "SELECT ts_lexize('english_stem', 'cats')",
			},
			lb.AllHostData: {"SELECT id FROM just_created", "/* pgproxy: standby */ SELECT just_created()", "EXECUTE q"},
		})
	// Neither change gives the table's own row in pg_class a new version.
	expect("ALTER TABLE sales RENAME sold TO paid", map[lb.HostData][]string{lb.SessionZone: {"SELECT paid FROM sales"}})
	expect("CREATE TABLE visits (came timestamp)", map[lb.HostData][]string{0: {"SELECT came FROM visits"}})
	expect("SET LOCAL timezone = 'UTC'; ALTER TABLE visits ALTER came TYPE timestamptz", map[lb.HostData][]string{lb.SessionZone: {"SELECT came FROM visits"}})
}

func TestHostDifferences(t *testing.T) {
	if all := lb.DifferingHosts(map[string]cluster.Observation{"h2": {}}); all != nil {
		t.Errorf("DifferingHosts of equal hosts = %v, want nil", all)
	}
	all := lb.DifferingHosts(map[string]cluster.Observation{
		"zones": {Host: &cluster.HostDifference{Zones: map[string]cluster.HostItem{
			"america/asuncion": {Kind: cluster.ItemZone}, "us/eastern": {Kind: cluster.ItemZone, InUse: true, StandbyLacks: true}, "ist": {Kind: cluster.ItemAbbreviation},
		}}},
		"lost":  {Host: &cluster.HostDifference{ZoneLost: true, Zones: map[string]cluster.HostItem{"japan": {Kind: cluster.ItemZone, InUse: true, PrimaryLacks: true}}}},
		"files": {Host: &cluster.HostDifference{Dictionaries: []cluster.HostItem{{Name: "english.stop"}}}},
	})
	for _, c := range []struct {
		standby string
		uses    lb.HostData
		zone    string
		want    bool
	}{
		{"zones", lb.Session | lb.SessionZone | lb.Dictionaries | lb.Login, "UTC", false},
		{"zones", lb.Session, "America/Asuncion", false},
		{"zones", lb.SessionZone, "America/Asuncion", true},
		{"zones", lb.SessionZone, "posix/America/Asuncion", true},
		{"zones", lb.Session, "US/Eastern", true},
		{"zones", lb.AnyZone, "UTC", true},
		{"lost", lb.Session, "UTC", false},
		{"lost", lb.SessionZone, "UTC", true},
		{"lost", lb.Login, "UTC", true},
		{"files", lb.Session | lb.SessionZone | lb.AnyZone, "US/Eastern", false},
		{"files", lb.Dictionaries, "UTC", true},
		{"equal", lb.AllHostData, "US/Eastern", false},
		{"", lb.Dictionaries, "UTC", true},
	} {
		if got := all.Affect(c.standby, c.uses, c.zone); got != c.want {
			t.Errorf("Affect(%q, %05b, %q) = %t, want %t", c.standby, c.uses, c.zone, got, c.want)
		}
	}
	for zone, want := range map[string]bool{"": true, "UTC": false, "America/Asuncion": true, "US/Eastern": true, "Japan": false} {
		for standby, want := range map[string]bool{"zones": want, "lost": false, "files": false, "equal": false} {
			if got := all.AffectOwnZone(standby, lb.AllHostData|lb.Login, zone); got != want {
				t.Errorf("AffectOwnZone(%q, %q) = %t, want %t", standby, zone, got, want)
			}
		}
	}
	for text, want := range map[string]bool{
		"sold > '2026-01-01 12:00 AMERICA/asuncion'": true, "12:00IST": true, "\x00\x00\x00\x03ist\x00": true, "'2026-01-01 posix/US/Eastern'": true, `E'\x49ST'`: true,
		"SELECT list FROM history WHERE sold > '2026-01-01 America/Lima'": false, "": false,
	} {
		if got := all.Named([]byte(text)); got != want {
			t.Errorf("Named(%q) = %t, want %t", text, got, want)
		}
	}
}
