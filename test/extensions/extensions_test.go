package extensions

import (
	"context"
	_ "embed"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

//go:embed testdata/schema.sql
var schema string

// reads must run on the standby as prepared statements, and return what the primary returns.
var reads = []string{
	"SELECT 1",
	"SELECT j.*, j.schedule, dimensions FROM jobs j WHERE id BETWEEN 1 AND 2 AND name LIKE 'a%' AND tags && '{1}' AND doc @> '{}'",
	"SELECT sum(id), avg(id), max(replace(name, 'a', 'b')), to_timestamp(0), to_date('2020', 'YYYY') FROM jobs",
	"SELECT id FROM chunks ORDER BY embedding <-> '[1,2,3]' LIMIT 1",
	"SELECT avg(embedding), min(embedding::halfvec <=> '[1,1,1]') FROM chunks",
	"SELECT p.geometry FROM places p WHERE ST_DWithin(place, ST_MakePoint(1, 1)::geography, 1000)",
	"SELECT ST_AsGeoJSON(geometry), ST_SRID(geometry) FROM places WHERE ST_Intersects(geometry, ST_MakeEnvelope(0, 0, 3, 3, 4326)) ORDER BY id",
	"SELECT ST_AsText(ST_Collect(geometry)), ST_Extent(geometry), ST_Area(ST_Union(ST_Buffer(geometry, 1))) FROM places",
	"SELECT ST_Transform(geometry, 3857), ST_Distance(place, place) FROM places ORDER BY geometry <-> ST_GeomFromText('POINT(0 0)', 4326)",
	"SELECT time_bucket('1 day', at), first(v, at) FROM measures GROUP BY 1 ORDER BY 1",
	// Debian's edition of TimescaleDB accepts gap filling only if no row matches.
	"SELECT time_bucket_gapfill('1 day', at), locf(avg(v)), interpolate(avg(v)) FROM measures WHERE at > '2021-01-01' AND at < '2021-01-03' GROUP BY 1",
	"SELECT * FROM people WHERE email = 'a@B' AND tags -> 'a' = 'b' AND path <@ 'a' AND email::text % 'a@b'",
	"SELECT unaccent('a'), digest('a', 'sha1'), levenshtein('a', 'b'), earth_distance(ll_to_earth(1, 2), ll_to_earth(3, 4)), int_array_aggregate(1)",
}

// onPrimary must run on the primary. The value tells whether the statement pins its session.
var onPrimary = map[string]bool{
	"SELECT count(*) FROM pg_stat_statements":           false,
	"SELECT count(*) FROM pg_buffercache":               false,
	"SELECT count(*) FROM timescaledb_information.jobs": false,
	"SELECT ssl_is_used()":                              false,
	"SELECT uuid_generate_v4()":                         false,
	"SELECT hypertable_size('measures')":                false,
	"SELECT drop_chunks('measures', date '2019-01-01')": false,
	"SELECT cron.schedule('0 0 1 1 *', 'SELECT 1')":     false,
	"INSERT INTO measures VALUES ('2020-01-01', 3)":     false,
	"INSERT INTO chunks VALUES (3, '[9,9,9]')":          false,
	"UPDATE places SET place = ST_MakePoint(1, 1)":      false,
	"SELECT dblink_get_connections()":                   true,
	"SELECT geometry(NULL::topology.topogeometry)":      true,
}

func TestExtensions(t *testing.T) {
	pgtest.Long(t)
	c := startCluster(t)
	p := proxytest.StartWith(t, proxytest.Build(t), c, proxytest.Options{
		Tuned: true, Balance: "consistency: eventual", Sections: "pool: {mode: transaction}\n",
	})
	through := p.DSN(pgtest.AppDatabase, pgtest.AppUser)
	direct := connect(t, c.Primary().DSN(pgtest.AppDatabase, pgtest.AppUser))
	balanced := func(t *testing.T, conn *pgconn.PgConn, sql string) {
		t.Helper()
		want := query(t, direct, sql)
		await.Until(t, "a standby runs "+sql+" as a prepared statement", func(context.Context) error {
			before := p.PrepareReads(t, "prepared")
			if got := query(t, conn, sql); got != want {
				t.Fatalf("%s returned %s, want %s", sql, got, want)
			}
			return await.Equal(fmt.Sprintf("%s, prepared %d", route(t, conn), p.PrepareReads(t, "prepared")-before), "standby, prepared 1")
		})
	}
	conn := connect(t, through)
	for _, sql := range reads {
		balanced(t, conn, sql)
	}
	const partitioned = "SELECT count(*) FROM parts"
	await.Until(t, "a standby runs the read of a partitioned table unprepared", func(context.Context) error {
		before := p.PrepareReads(t, "prepared")
		if got, want := query(t, conn, partitioned), query(t, direct, partitioned); got != want {
			t.Fatalf("%s returned %s, want %s", partitioned, got, want)
		}
		return await.Equal(fmt.Sprintf("%s, prepared %d", route(t, conn), p.PrepareReads(t, "prepared")-before), "standby, prepared 0")
	})
	for sql, pins := range onPrimary {
		t.Run(sql, func(t *testing.T) {
			conn := connect(t, through)
			balanced(t, conn, "SELECT 1")
			query(t, conn, sql)
			if got := route(t, conn); !strings.HasPrefix(got, "primary") {
				t.Errorf("the route is %s, want primary", got)
			}
			if !pins {
				balanced(t, conn, "SELECT 1")
			} else if query(t, conn, "SELECT 1"); route(t, conn) == "standby" {
				t.Error("the next read ran on the standby, want a pinned session")
			}
		})
	}
	if log := c.Standbys()[0].LogTail(10000); strings.Contains(log, "ERROR:") {
		t.Errorf("the standby logged an error, want none:\n%s", log)
	}
	t.Run("retry", func(t *testing.T) {
		const sql = "SELECT count(*) FROM places, chunks WHERE ST_DWithin(place, place, embedding <-> embedding)"
		must(t, c.WaitForCatchup(t.Context()))
		balanced(t, conn, sql)
		want, standby := query(t, direct, sql), c.Standbys()[0]
		must(t, standby.Pause())
		pipeline := conn.StartPipeline(t.Context())
		pipeline.SendQueryParams(sql, nil, nil, nil, nil)
		must(t, pipeline.Sync())
		must(t, standby.Kill(t.Context()))
		result, err := pipeline.GetResults()
		must(t, err)
		if rows, ok := result.(*pgconn.ResultReader); !ok {
			t.Errorf("got %T, want rows", result)
		} else if got := fmt.Sprintf("%s", rows.Read().Rows); got != want {
			t.Errorf("the interrupted read returned %s, want %s", got, want)
		}
	})
}

// startCluster starts a primary and a standby, and installs every available extension.
func startCluster(t *testing.T) *pgtest.Cluster {
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1, Settings: map[string]string{
		"shared_preload_libraries": "timescaledb,pg_cron,pgaudit,pg_stat_statements", "cron.database_name": pgtest.AppDatabase,
		"timescaledb.telemetry_level": "off", "timescaledb.max_background_workers": "0", "cron.launch_active_jobs": "off",
	}})
	names, err := c.Primary().QueryValue(t.Context(), "postgres", "SELECT string_agg(quote_ident(name), ' ' ORDER BY name) FROM pg_available_extensions")
	must(t, err)
	for name := range strings.FieldsSeq("timescaledb vector postgis pg_cron pg_partman pgaudit " + names) {
		must(t, c.Primary().Exec(t.Context(), pgtest.AppDatabase, "CREATE EXTENSION IF NOT EXISTS "+name+" CASCADE"))
	}
	must(t, c.Primary().Exec(t.Context(), pgtest.AppDatabase, schema+"ALTER ROLE "+pgtest.AppUser+" SUPERUSER"))
	return c
}

func connect(t *testing.T, dsn string) *pgconn.PgConn {
	t.Helper()
	conn, err := pgconn.Connect(t.Context(), dsn)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// query runs sql as an unnamed statement and returns its rows.
func query(t *testing.T, conn *pgconn.PgConn, sql string) string {
	t.Helper()
	result := conn.ExecParams(t.Context(), sql, nil, nil, nil, nil).Read()
	if result.Err != nil {
		t.Fatalf("%s: %v", sql, result.Err)
	}
	return fmt.Sprintf("%s", result.Rows)
}

// route returns "standby" if the session's last statement ran there, and otherwise "primary" with the reason.
func route(t *testing.T, conn *pgconn.PgConn) string {
	t.Helper()
	results, err := conn.Exec(t.Context(), "SHOW pgproxy_route").ReadAll()
	must(t, err)
	if row := results[0].Rows[0]; string(row[0]) != "standby" {
		return fmt.Sprintf("%s (%s)", row[0], row[1])
	}
	return "standby"
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
