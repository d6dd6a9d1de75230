package routes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// binary is the path of the pgproxy under test.
var binary string

func TestMain(m *testing.M) { os.Exit(proxytest.Main(m, &binary)) }

// harnessRoute admits the client with which package proxytest waits for pgproxy to start.
const harnessRoute = "{database: app, user: app}"

// routed is a pgproxy in front of a cluster with the databases app and other. Besides app, the cluster has the
// roles anna, bert and reporter.
type routed struct {
	*proxytest.Proxy
	t        *testing.T
	pg       *pgtest.Cluster
	operator *pcp.Client
	sections string // the current value of Options.Sections
}

func start(t *testing.T, standbys int, o proxytest.Options) *routed {
	t.Helper()
	pg := pgtest.StartCluster(t, pgtest.Options{Standbys: standbys})
	for _, role := range []string{"anna", "bert", "reporter"} {
		must(t, pg.Primary().Exec(t.Context(), "postgres", fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD '%s'", role, pgtest.Password(role))))
	}
	must(t, pg.Primary().Exec(t.Context(), "postgres", "CREATE DATABASE other"))
	for _, database := range []string{pgtest.AppDatabase, "other"} {
		must(t, pg.Primary().Exec(t.Context(), database, "CREATE TABLE t (n int); GRANT ALL ON t TO PUBLIC"))
	}
	o.Operator = true
	r := &routed{Proxy: proxytest.StartWith(t, binary, pg, o), t: t, pg: pg, sections: o.Sections}
	var err error
	r.operator, err = pcp.NewClient(pcp.Target{Socket: r.Socket})
	must(t, err)
	t.Cleanup(r.operator.Close)
	return r
}

// reload replaces the sections that the test has added to the configuration, and applies the file.
func (r *routed) reload(sections string) {
	r.t.Helper()
	old, err := os.ReadFile(r.Config)
	must(r.t, err)
	must(r.t, os.WriteFile(r.Config+".new", []byte(strings.Replace(string(old), r.sections, sections, 1)), 0o600))
	must(r.t, os.Rename(r.Config+".new", r.Config))
	r.sections = sections
	_, err = r.operator.Reload(r.t.Context())
	must(r.t, err)
}

// dial logs in. settings is appended to the connection string.
func (r *routed) dial(database, user, settings string) (*pgconn.PgConn, error) {
	conn, err := pgconn.Connect(r.t.Context(), r.DSN(database, user)+" "+settings)
	if err == nil {
		r.t.Cleanup(func() { _ = conn.Close(context.Background()) })
	}
	return conn, err
}

func (r *routed) connect(database, user string) *pgconn.PgConn {
	r.t.Helper()
	conn, err := r.dial(database, user, "")
	must(r.t, err)
	return conn
}

// run runs a query and returns the values of the last statement's first row, separated by blanks. If the query
// fails, it returns the SQLSTATE.
func (r *routed) run(conn *pgconn.PgConn, sql string) string {
	results, err := conn.Exec(r.t.Context(), sql).ReadAll()
	if err != nil {
		return code(err)
	}
	var values []string
	if rows := results[len(results)-1].Rows; len(rows) > 0 {
		for _, v := range rows[0] {
			values = append(values, string(v))
		}
	}
	return strings.Join(values, " ")
}

func (r *routed) want(conn *pgconn.PgConn, sql, want string) {
	r.t.Helper()
	if got := r.run(conn, sql); got != want {
		r.t.Errorf("%s: %q, want %q", sql, got, want)
	}
}

// code returns the SQLSTATE of err, or its text if it has none.
func code(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	return fmt.Sprint(err)
}

func secretFile(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "secret")
	must(t, os.WriteFile(path, []byte(content+"\n"), 0o600))
	return path
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
