package regress

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// repeats is how often the repeater runs a query. PostgreSQL considers a generic plan after five executions.
const repeats = 7

var (
	// oneSelect matches a query string that holds a single SELECT.
	oneSelect = regexp.MustCompile(`(?is)^\s*select\s[^;]*;?\s*$`)
	// mayChange matches a SELECT that may have another result when it is repeated, or that may be slow.
	mayChange = regexp.MustCompile(`(?i)\w\(|\binto\b|\$\d`)
	aggregate = regexp.MustCompile(`(?i)\b(count|sum|min|max|avg)\(`)
)

// startRepeater starts a relay to a port on 127.0.0.1, and returns its own port. Outside a transaction, the relay
// runs each simple SELECT several times, as an application would. Half of the queries use the unnamed statement. For
// every second query, the last run is inside a transaction. The client receives the result of the last run. The relay
// calls settle before such a SELECT if it is the first of its connection, or follows another kind of statement.
func startRepeater(t *testing.T, port int, settle func()) int {
	t.Helper()
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	t.Cleanup(func() {
		_ = listener.Close()
		running.Wait()
	})
	running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", fmt.Sprint("127.0.0.1:", port))
			if err != nil {
				t.Error(err)
				_ = client.Close()
				return
			}
			r := &repeater{client: client, server: server, settle: settle}
			running.Go(r.requests)
			running.Go(r.responses)
		}
	})
	address, _ := listener.Addr().(*net.TCPAddr)
	return address.Port
}

// A repeater relays one connection. psql waits for each response, so at most one query is in progress.
type repeater struct {
	client, server net.Conn
	settle         func()
	idle           atomic.Bool          // the last ReadyForQuery reported no transaction
	plan           atomic.Pointer[plan] // what replaces the query in progress, or nil
	queries        int                  // number of replaced queries
}

// A plan is a list of batches, each of which is sent after the response to the previous one.
type plan struct {
	batches [][]byte
	shown   int // index of the batch whose response the client receives
}

// planFor returns the batches that replace a simple query.
func (r *repeater) planFor(sql string) *plan {
	run := pgwire.AppendMessage(pgwire.AppendParse(nil, "", sql, nil), pgwire.Bind, make([]byte, 8))
	run = pgwire.AppendSync(pgwire.AppendMessage(pgwire.AppendDescribe(run, 'P', ""), pgwire.Execute, make([]byte, 5)))
	if r.queries%4 > 1 {
		run = pgwire.AppendQuery(nil, sql)
	}
	before := slices.Repeat([][]byte{run}, repeats-1)
	if r.queries++; r.queries%2 == 1 {
		return &plan{batches: append(before, run), shown: repeats - 1}
	}
	return &plan{batches: append(before, pgwire.AppendQuery(nil, "BEGIN"), run, pgwire.AppendQuery(nil, "COMMIT")), shown: repeats}
}

func (r *repeater) requests() {
	defer r.server.Close()
	from := bufio.NewReader(r.client)
	length, err := from.Peek(4)
	if err != nil {
		return
	}
	_, err = io.CopyN(r.server, from, int64(binary.BigEndian.Uint32(length))) // the startup packet
	for buf, settled := []byte(nil), false; err == nil; {
		typ, body, failed := pgwire.ReadMessage(from, &buf, pgwire.MaxBody)
		if failed != nil {
			return
		}
		out := pgwire.AppendMessage(nil, typ, body)
		sql, _, _ := pgwire.CString(body)
		selects := typ == pgwire.Query && r.idle.Load() && oneSelect.Match(sql)
		if selects && !settled {
			r.settle()
		}
		if settled = selects; selects && !mayChange.Match(aggregate.ReplaceAll(sql, nil)) {
			p := r.planFor(string(sql))
			r.plan.Store(p)
			out = p.batches[0]
		}
		_, err = r.server.Write(out)
	}
}

func (r *repeater) responses() {
	defer r.client.Close()
	from, at := bufio.NewReader(r.server), 0
	for buf, err := []byte(nil), error(nil); err == nil; {
		typ, body, failed := pgwire.ReadMessage(from, &buf, pgwire.MaxBody)
		p := r.plan.Load()
		switch {
		case failed != nil:
			return
		case typ == pgwire.ReadyForQuery && p != nil && at+1 < len(p.batches):
			at++
			_, err = r.server.Write(p.batches[at])
			continue
		case typ == pgwire.ReadyForQuery:
			at = 0
			r.plan.Store(nil)
			r.idle.Store(body[0] == pgwire.TxIdle)
		case p != nil && (at != p.shown || typ == pgwire.ParseComplete || typ == pgwire.BindComplete || typ == pgwire.NoData):
			continue
		}
		_, err = r.client.Write(pgwire.AppendMessage(nil, typ, body))
	}
}
