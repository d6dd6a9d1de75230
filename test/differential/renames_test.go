package differential

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestRenames checks that a statement's name means what it means on a direct connection.
func TestRenames(t *testing.T) {
	for _, mode := range []string{"transaction", "session"} {
		t.Run(mode, func(t *testing.T) {
			s := newStage(t, "mode: "+mode, plainStage)
			must(t, s.changeSchema(t.Context(), "SET ROLE app; CREATE TABLE public.runs (n int)"))
			must(t, s.awaitSchema(t.Context()))
			first, end := firstSeed(), time.Now().Add(*duration)
			for n := first; (n < first+50 || time.Now().Before(end)) && !t.Failed(); n++ {
				w := renameWriter{generator: &generator{Rand: rand.New(rand.NewPCG(n, 0))}}
				direct := dial(t, s.cluster.Primary().DSN(pgtest.AppDatabase, pgtest.AppUser))
				proxied := dial(t, s.proxy.DSN(pgtest.AppDatabase, pgtest.AppUser))
				var history strings.Builder
				for i := 0; i < 12 && !t.Failed(); i++ {
					sent := w.pipeline()
					want, got := roundTrip(t, direct, sent), roundTrip(t, proxied, sent)
					if fmt.Fprintf(&history, "> %s\n< %q\n", printed(sent), got); !slices.Equal(got, want) {
						t.Errorf("seed %d:\n%swant %q", n, &history, want)
					}
				}
				direct.Close(t.Context())
				proxied.Close(t.Context())
			}
		})
	}
}

// A renameWriter draws the messages of one session. Each statement returns a number of its own.
type renameWriter struct {
	*generator
	statements int
}

func (w *renameWriter) name() string { return w.pick("p", "p", "p", "q", strings.Repeat("long", 17)) }

func (w *renameWriter) text() string {
	w.statements++
	return fmt.Sprintf(w.pick("SELECT %d AS n", "INSERT INTO runs VALUES (%d) RETURNING n"), w.statements)
}

// command returns one SQL command, or those that replace a statement.
func (w *renameWriter) command() []string {
	name := w.name()
	prepare, drop, run := "PREPARE "+name+" AS "+w.text(), w.pick("DEALLOCATE "+name, "DEALLOCATE "+name, "DEALLOCATE ALL"), "EXECUTE "+name
	return [][]string{
		{prepare},
		{prepare},
		{drop},
		{run},
		{run},
		{drop, prepare},
		{drop, prepare, run},
		{prepare, run},
		{"EXPLAIN (VERBOSE, COSTS OFF) " + run},
		{w.text()},
	}[w.IntN(10)]
}

// pipeline returns one or two batches.
func (w *renameWriter) pipeline() (all batch) {
	for range 1 + w.IntN(2) {
		switch w.IntN(14) {
		case 0:
			all = append(all, queries(w.pick("BEGIN", "BEGIN", "BEGIN READ ONLY"))...)
		case 1, 2:
			all = append(all, queries(w.pick("COMMIT", "ROLLBACK"))...)
		case 3, 4:
			all = append(all, queries(append(w.command(), "DISCARD ALL")[:1+w.IntN(2)]...)...)
		case 5:
			all = append(all, queries(strings.Join(w.command(), "; "))...)
		case 6: // pgproxy streams a query of this length.
			all = append(all, queries(w.pick("EXECUTE ", "DEALLOCATE ")+w.name()+strings.Repeat(" ", 600_000))...)
		default:
			all = append(all, w.extended()...)
		}
	}
	return all
}

func (w *renameWriter) extended() (all batch) {
	if w.IntN(12) == 0 { // PostgreSQL accepts it only at the start of a batch.
		all = unnamed("DISCARD ALL")
	}
	for range 1 + w.IntN(4) {
		switch name := w.name(); w.IntN(12) {
		case 0, 1:
			all = append(all, &pgproto3.Parse{Name: name, Query: w.text()})
		case 2, 3:
			all = append(all, &pgproto3.Bind{PreparedStatement: name}, &pgproto3.Execute{})
		case 4:
			all = append(all, &pgproto3.Close{ObjectType: 'S', Name: name})
		case 5:
			all = append(all, &pgproto3.Describe{ObjectType: 'S', Name: name})
		case 6:
			all = append(all, &pgproto3.Flush{})
		default:
			all = append(all, unnamed(w.command()...)...)
		}
	}
	return append(all, &pgproto3.Sync{})
}

// unnamed returns the messages that run the statements as JDBC does, without the Sync.
func unnamed(statements ...string) (all batch) {
	for _, sql := range statements {
		all = append(all, &pgproto3.Parse{Query: sql}, &pgproto3.Bind{}, &pgproto3.Describe{ObjectType: 'P'}, &pgproto3.Execute{})
	}
	return all
}

func dial(t *testing.T, dsn string) *pgconn.PgConn {
	t.Helper()
	conn, err := connect(t.Context(), dsn)
	must(t, err)
	return conn
}

func printed(messages batch) string {
	var out strings.Builder
	for _, m := range messages {
		fmt.Fprintf(&out, "%T%v ", m, m)
	}
	return strings.NewReplacer("*pgproto3.", "", "&", "", " []", "", strings.Repeat(" ", 100), "").Replace(out.String())
}

// roundTrip sends whole batches at once, and returns the responses. Of errors and notices, it returns the severity and the code.
func roundTrip(t *testing.T, conn *pgconn.PgConn, messages batch) (responses []string) {
	t.Helper()
	must(t, conn.Conn().SetDeadline(time.Now().Add(stepTimeout)))
	pending := 0
	for _, m := range messages {
		switch conn.Frontend().Send(m); m.(type) {
		case *pgproto3.Query, *pgproto3.Sync, *pgproto3.FunctionCall:
			pending++
		}
	}
	must(t, conn.Frontend().Flush())
	for pending > 0 {
		m, err := conn.Frontend().Receive()
		text := ""
		switch m := m.(type) {
		case nil:
			return append(responses, fmt.Sprint("no response: ", err))
		case *pgproto3.ErrorResponse:
			if text = m.Severity + " " + m.Code; m.Severity == "FATAL" {
				return append(responses, text)
			}
		case *pgproto3.NoticeResponse:
			if m.Code == "42622" { // A failed transaction can reject a statement before it has truncated a name.
				continue
			}
			text = m.Severity + " " + m.Code
		case *pgproto3.RowDescription:
			for _, f := range m.Fields {
				text += fmt.Sprintf("%s:%d:%d ", f.Name, f.DataTypeOID, f.DataTypeSize)
			}
		case *pgproto3.DataRow:
			text = fmt.Sprintf("%s", m.Values)
		case *pgproto3.CommandComplete:
			text = string(m.CommandTag)
		case *pgproto3.ReadyForQuery:
			text, pending = "ready "+string(m.TxStatus), pending-1
		default:
			text = strings.TrimPrefix(fmt.Sprintf("%T%v", m, m), "*pgproto3.")
		}
		responses = append(responses, text)
	}
	return responses
}
