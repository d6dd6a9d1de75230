package routing

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// patience is the timeout for operations that must succeed.
const patience = time.Minute

// binary is the path of the pgproxy binary under test.
var binary string

func TestMain(m *testing.M) { os.Exit(proxytest.Main(m, &binary)) }

// A fixture is a cluster with test tables, against which tests start pgproxy.
type fixture struct {
	*pgtest.Cluster
	read map[*pgtest.Server]int64 // bytes of each server log that have been read
	tag  int                      // number of the last marked statement
}

// newFixture starts a primary h1 and the standbys h2 and h3, and runs sql on the
// primary as the owner of the database.
func newFixture(t *testing.T, sql string) *fixture {
	t.Helper()
	f := &fixture{
		Cluster: pgtest.StartCluster(t, pgtest.Options{Standbys: 2, Settings: map[string]string{
			"max_connections": "200",
		}}),
		read: make(map[*pgtest.Server]int64),
	}
	must(t, f.Primary().Exec(t.Context(), "postgres", "ALTER ROLE "+pgtest.AppUser+" SET log_statement = 'all'"))
	conn, err := f.Primary().Conn(t.Context(), pgtest.AppDatabase, pgtest.AppUser)
	must(t, err)
	must(t, conn.PgConn().Exec(t.Context(), sql).Close())
	must(t, conn.Close(t.Context()))
	must(t, f.WaitForCatchup(t.Context()))
	return f
}

// start starts pgproxy against the cluster.
func (f *fixture) start(t *testing.T, o proxytest.Options) *proxytest.Proxy {
	t.Helper()
	o.Watched = true // Otherwise pgproxy sends function calls to the primary.
	return proxytest.StartWith(t, binary, f.Cluster, o)
}

// awaitStandbys waits until pgproxy sends reads to standbys, which it does only after loading the catalog.
func (f *fixture) awaitStandbys(t *testing.T, p *proxytest.Proxy) {
	t.Helper()
	f.count(t)
	await.Until(t, "a standby serves a read", func(ctx context.Context) error {
		conn := connect(t, p)
		sql, tag := f.mark("SELECT abs(1)")
		_, err := queryValue(ctx, conn, simple, "", sql)
		must(t, err)
		must(t, conn.Close(ctx))
		if role := f.role(t, tag); !strings.Contains(role, "standby") {
			return fmt.Errorf("the read ran on %q", role)
		}
		return nil
	})
}

// mark appends a unique comment to sql, and also returns that comment for searching the server logs.
func (f *fixture) mark(sql string) (marked, tag string) {
	f.tag++
	tag = fmt.Sprintf("/* #%d */", f.tag)
	return sql + " " + tag, tag
}

// log returns what a server has logged since the last call.
func (f *fixture) log(t *testing.T, s *pgtest.Server) []byte {
	t.Helper()
	file, err := os.Open(s.LogFile)
	must(t, err)
	defer file.Close()
	b, err := io.ReadAll(io.NewSectionReader(file, f.read[s], 1<<40))
	must(t, err)
	f.read[s] += int64(len(b))
	return b
}

// count returns, for each of texts, how often each server has logged it since the logs were last read.
func (f *fixture) count(t *testing.T, texts ...string) []map[string]int {
	t.Helper()
	counts := make([]map[string]int, len(texts))
	for _, s := range f.Servers {
		log := f.log(t, s)
		for i, text := range texts {
			if counts[i] == nil {
				counts[i] = make(map[string]int)
			}
			counts[i][s.Name] = bytes.Count(log, []byte(text))
		}
	}
	return counts
}

// ranOn returns the names of the servers that have logged tag since the logs were last read.
func (f *fixture) ranOn(t *testing.T, tag string) []string {
	t.Helper()
	var names []string
	for _, s := range f.Servers {
		if f.count1(t, s, tag) > 0 {
			names = append(names, s.Name)
		}
	}
	return names
}

func (f *fixture) count1(t *testing.T, s *pgtest.Server, text string) int {
	t.Helper()
	return bytes.Count(f.log(t, s), []byte(text))
}

// role returns where the statement with tag ran: "primary", "standby", "primary and standby" or "nowhere".
func (f *fixture) role(t *testing.T, tag string) string {
	t.Helper()
	var roles []string
	for _, name := range f.ranOn(t, tag) {
		role := "standby"
		if name == f.Primary().Name {
			role = "primary"
		}
		if !slices.Contains(roles, role) {
			roles = append(roles, role)
		}
	}
	if len(roles) == 0 {
		return "nowhere"
	}
	slices.Sort(roles)
	return strings.Join(roles, " and ")
}

// protocol is a way to send a statement.
type protocol int

const (
	simple   protocol = iota // a Query message
	extended                 // Parse, Bind and Execute in one batch
	prepared                 // Parse in one batch, then Bind and Execute in another
	protocols
)

// String returns the name used in scripts.
func (p protocol) String() string { return [...]string{"simple", "extended", "prepared"}[p] }

// queryValue runs a query and returns its first value, or "" if there is none. A value that preceded an error is
// returned with that error. name is the statement name for the prepared protocol.
func queryValue(ctx context.Context, conn *pgconn.PgConn, p protocol, name, sql string) (string, error) {
	var results []*pgconn.Result
	var err error
	switch p {
	case simple:
		results, err = conn.Exec(ctx, sql).ReadAll()
	case extended:
		results, err = oneResult(conn.ExecParams(ctx, sql, nil, nil, nil, nil))
	case prepared:
		if _, err := conn.Prepare(ctx, name, sql, nil); err != nil {
			return "", fmt.Errorf("prepare: %w", err)
		}
		results, err = oneResult(conn.ExecPrepared(ctx, name, nil, nil, nil))
	default:
		return "", fmt.Errorf("no protocol %d", p)
	}
	if len(results) == 0 || len(results[0].Rows) == 0 || len(results[0].Rows[0]) == 0 {
		return "", err
	}
	return string(results[0].Rows[0][0]), err
}

func oneResult(r *pgconn.ResultReader) ([]*pgconn.Result, error) {
	result := r.Read()
	return []*pgconn.Result{result}, result.Err
}

// connect opens a session through pgproxy as the application role.
func connect(t *testing.T, p *proxytest.Proxy) *pgconn.PgConn {
	t.Helper()
	conn, err := pgconn.Connect(t.Context(), p.DSN(pgtest.AppDatabase, pgtest.AppUser))
	must(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// connectPgx is like connect but returns a pgx.Conn, which the caller must close.
func connectPgx(ctx context.Context, p *proxytest.Proxy) (*pgx.Conn, error) {
	conn, err := pgx.Connect(ctx, p.DSN(pgtest.AppDatabase, pgtest.AppUser))
	if err != nil {
		return nil, fmt.Errorf("connect to pgproxy: %w", err)
	}
	return conn, nil
}

// code returns the SQLSTATE of err, or its message if it has none.
func code(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	if err != nil {
		return err.Error()
	}
	return "no error"
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		late.Fatal(t, err)
	}
}
