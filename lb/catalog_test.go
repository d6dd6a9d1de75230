package lb_test

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/lb"
)

// reader loads the catalog of a server as the monitor role, which has no special privileges here.
type reader struct {
	conn     *pgx.Conn
	snapshot lb.Snapshot
	rows     int // number of rows that the last load fetched in addition to ListQuery
}

func newReader(t testing.TB, server *pgtest.Server) *reader {
	t.Helper()
	config, err := pgx.ParseConfig(server.DSN("postgres", pgtest.MonitorUser))
	if err != nil {
		t.Fatal(err)
	}
	config.RuntimeParams["search_path"] = "pg_catalog"
	conn, err := pgx.ConnectConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(t.Context()) })
	return &reader{conn: conn}
}

func (r *reader) catalog(t testing.TB) *lb.Catalog {
	t.Helper()
	rows, err := r.conn.Query(t.Context(), lb.ListQuery)
	if err != nil {
		t.Fatal(err)
	}
	listed, err := pgx.CollectRows(rows, pgx.RowToStructByPos[lb.ListedRow])
	if err != nil {
		t.Fatal(err)
	}
	r.rows = 0
	for _, m := range r.snapshot.List(listed) {
		var args []any
		if !m.All {
			args = append(args, m.OIDs)
		}
		rows, err := r.conn.Query(t.Context(), lb.RowsQuery(m.Kind, m.All), args...)
		if err != nil {
			t.Fatal(err)
		}
		found, err := pgx.CollectRows(rows, pgx.RowToStructByPos[lb.Row])
		if err != nil {
			t.Fatalf("rows of %c: %v", m.Kind, err)
		}
		for i := range found {
			r.snapshot.Add(m.Kind, &found[i])
		}
		r.rows += len(found)
	}
	return r.snapshot.Catalog()
}

// catalogOf starts a server, runs sql on it and returns its catalog.
func catalogOf(t *testing.T, sql string) *lb.Catalog {
	t.Helper()
	server := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	if err := server.Exec(t.Context(), "postgres", sql); err != nil {
		t.Fatal(err)
	}
	return newReader(t, server).catalog(t)
}

// classifier returns a function that classifies a query string against a catalog.
func classifier(t *testing.T) func(catalog *lb.Catalog, text string) *lb.Verdict {
	t.Helper()
	c, err := lb.NewClassifier(lb.Default())
	if err != nil {
		t.Fatal(err)
	}
	var scratch lb.Scratch
	return func(catalog *lb.Catalog, text string) *lb.Verdict {
		return c.Classify(catalog, lb.LexSettings{StandardConformingStrings: true, SafeEncoding: true}, []byte(text), &scratch)
	}
}
