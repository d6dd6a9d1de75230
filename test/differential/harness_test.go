package differential

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// program is the path of the pgproxy binary under test.
var program string

func TestMain(m *testing.M) { os.Exit(proxytest.Main(m, &program)) }

// An answer is the response to a statement, in a comparable and printable form.
type answer struct {
	text string // rows and command tag, or the error message
	code string // SQLSTATE; empty on success
}

// String formats the answer for failure messages.
func (a answer) String() string {
	if a.code != "" {
		return a.code + " " + a.text
	}
	return a.text
}

// answerOf converts pgconn's results to an answer. An error that did not come from the server gets SQLSTATE
// 08006 (connection_failure).
func answerOf(results []*pgconn.Result, err error) answer {
	if pgErr, ok := errors.AsType[*pgconn.PgError](err); ok {
		return answer{text: pgErr.Message, code: pgErr.Code}
	}
	if err != nil {
		return answer{text: err.Error(), code: "08006"}
	}
	var b strings.Builder
	for _, r := range results {
		for _, row := range r.Rows {
			b.WriteString("(")
			for i, v := range row {
				if i > 0 {
					b.WriteString(", ")
				}
				if v == nil {
					b.WriteString("NULL")
				}
				b.Write(v)
			}
			b.WriteString(") ")
		}
		b.WriteString(r.CommandTag.String())
	}
	return answer{text: b.String()}
}

// query runs sql as a simple query.
func query(ctx context.Context, conn *pgconn.PgConn, sql string) answer {
	return answerOf(conn.Exec(ctx, sql).ReadAll())
}

// execute runs a named prepared statement. If first is true, it prepares the statement beforehand.
func execute(ctx context.Context, conn *pgconn.PgConn, name, sql string, first bool) answer {
	if first {
		if _, err := conn.Prepare(ctx, name, sql, nil); err != nil {
			return answerOf(nil, err)
		}
	}
	r := conn.ExecPrepared(ctx, name, nil, nil, nil).Read()
	return answerOf([]*pgconn.Result{r}, r.Err)
}

// connect opens a session.
func connect(ctx context.Context, dsn string) (*pgconn.PgConn, error) {
	conn, err := pgconn.Connect(ctx, dsn)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	return conn, nil
}

// setUp runs setup-sql in the application's database, as docs/installation.md describes, so that pgproxy is
// notified of schema changes there.
func setUp(t *testing.T, s *pgtest.Server) {
	t.Helper()
	sql, err := exec.CommandContext(t.Context(), program, "setup-sql", "--user", pgtest.MonitorUser).Output()
	must(t, err)
	must(t, s.Exec(t.Context(), pgtest.AppDatabase, string(sql)))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		late.Fatal(t, err)
	}
}
