package transparency

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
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

// batch is the client's messages for one round trip.
type batch []pgproto3.FrontendMessage

func bind(values ...string) *pgproto3.Bind {
	b := &pgproto3.Bind{}
	for _, v := range values {
		b.Parameters = append(b.Parameters, []byte(v))
	}
	return b
}

// read returns the batch that libpq's PQexecParams and node-postgres send.
func read(sql string, values ...string) batch {
	return batch{&pgproto3.Parse{Query: sql}, bind(values...), &pgproto3.Describe{ObjectType: 'P'}, &pgproto3.Execute{}, &pgproto3.Sync{}}
}

// describe and execute return the two batches that lib/pq sends.
func describe(sql string) batch {
	return batch{&pgproto3.Parse{Query: sql}, &pgproto3.Describe{ObjectType: 'S'}, &pgproto3.Sync{}}
}

func execute(values ...string) batch {
	return batch{bind(values...), &pgproto3.Execute{}, &pgproto3.Sync{}}
}

func simple(sql string) batch { return batch{&pgproto3.Query{String: sql}} }

// wire is a connection on which a test exchanges protocol messages.
type wire struct {
	*pgproto3.Frontend
	conn   net.Conn
	cancel func(context.Context) error
}

func dial(t *testing.T, dsn string) *wire {
	t.Helper()
	c, err := pgconn.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close(context.Background()) })
	return &wire{Frontend: c.Frontend(), conn: c.Conn(), cancel: c.CancelRequest}
}

func (w *wire) send(b batch) error {
	for _, m := range b {
		w.Send(m)
	}
	if err := w.conn.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		return err
	}
	return w.Flush()
}

// responses returns the responses to b, one on each line.
func (w *wire) responses(b batch) string {
	var lines bytes.Buffer
	for _, sent := range b {
		_, sync := sent.(*pgproto3.Sync)
		_, query := sent.(*pgproto3.Query)
		for ready := !sync && !query; !ready; {
			m, err := w.Receive()
			if err == nil {
				err = json.NewEncoder(&lines).Encode(m)
			}
			if err != nil {
				return lines.String() + err.Error()
			}
			_, ready = m.(*pgproto3.ReadyForQuery)
		}
	}
	return lines.String()
}

func (w *wire) run(b batch) string {
	if err := w.send(b); err != nil {
		return err.Error()
	}
	return w.responses(b)
}

// pair is one session through pgproxy and one directly on the primary, which receive the same messages.
type pair struct {
	t               *testing.T
	cluster         *pgtest.Cluster
	proxy           *proxytest.Proxy
	database        string
	through, direct *wire
}

func newPair(t *testing.T, c *pgtest.Cluster, proxy *proxytest.Proxy, database string) *pair {
	return &pair{
		t: t, cluster: c, proxy: proxy, database: database,
		through: dial(t, proxy.DSN(database, pgtest.AppUser)), direct: dial(t, c.Primary().DSN(database, pgtest.AppUser)),
	}
}

// same sends the batches on both sessions, and fails the test unless the responses are equal. It returns those to
// the last batch.
func (p *pair) same(batches ...batch) (last string) {
	p.t.Helper()
	for _, b := range batches {
		want := p.direct.run(b)
		if last = p.through.run(b); last != want {
			sent, _ := json.Marshal(b)
			p.t.Fatalf("%s\nthrough pgproxy:\n%s\ndirectly:\n%s", sent, last, want)
		}
	}
	return last
}

// often is enough executions for pgproxy to prepare a statement, and for PostgreSQL to choose a generic plan.
const often = 16

// nonstop is for checks that cause the awaited state themselves: pgproxy prepares only the reads that repeat often.
var nonstop = await.Every(0)

// promptly ends a wait before pgproxy would reload the catalog and the defaults of a login anyway, after a minute.
var promptly = await.Limit(30 * time.Second)

// counted returns how many reads f has added to the metric for one way of running.
func (p *pair) counted(run string, f func()) int {
	before := p.proxy.PrepareReads(p.t, run)
	f()
	return p.proxy.PrepareReads(p.t, run) - before
}

// repeat calls same with the batches often times.
func (p *pair) repeat(batches ...batch) func() {
	return func() { p.same(slices.Repeat(batches, often)...) }
}

// prepared repeats the batches until pgproxy runs each repetition as a prepared statement.
func (p *pair) prepared(batches ...batch) {
	p.t.Helper()
	await.True(p.t, "the read is prepared", func() bool { return p.counted("prepared", p.repeat(batches...)) >= often }, nonstop, promptly)
}

// unnamed repeats the batches, and checks that pgproxy prepares none of them.
func (p *pair) unnamed(batches ...batch) {
	p.t.Helper()
	if n := p.counted("prepared", p.repeat(batches...)); n > 0 {
		sent, _ := json.Marshal(batches)
		p.t.Errorf("%d reads were prepared: %s", n, sent)
	}
}

// exec runs SQL directly on the primary.
func (p *pair) exec(sql string) {
	p.t.Helper()
	if err := p.cluster.Primary().Exec(p.t.Context(), p.database, "SET ROLE app; "+sql); err != nil {
		p.t.Fatal(err)
	}
}

// alter changes the schema directly on the primary, and waits until pgproxy has loaded the new catalog. It
// recognizes that by a new table, whose reads are not prepared earlier.
func (p *pair) alter(sql string) {
	p.t.Helper()
	marker := fmt.Sprintf("marker_%d", time.Now().UnixNano())
	p.exec(sql + "; CREATE TABLE public." + marker + " ()")
	await.True(p.t, "the new schema is known", func() bool {
		return p.counted("prepared", func() { p.through.run(read("SELECT FROM public." + marker)) }) > 0
	}, nonstop, promptly)
}

// onServer returns how many statements pgproxy has prepared for the only connection to the primary, among those
// whose text contains part.
func (p *pair) onServer(part string) int {
	rows := p.through.run(simple("SELECT 1 FROM pg_prepared_statements WHERE statement LIKE '%" + part + "%'"))
	return strings.Count(rows, `"DataRow"`)
}
