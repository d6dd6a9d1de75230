package robustness

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

const megabyte = 1 << 20

// large returns the size of a message that pgproxy must stream instead of buffering. Without the race
// detector, it exceeds maxGrowth.
func large() int { return amount(200, 100) * megabyte }

// endless is a query whose result is too large to read to the end. Its rows start arriving immediately,
// because a set-returning function in the select list is not materialized.
const endless = "SELECT repeat('x', 1000), generate_series(1, 1000000000)"

// TestSizes checks that pgproxy's memory stays limited with very large messages, results and pipelines.
func TestSizes(t *testing.T) {
	pgtest.Long(t)
	r := startRig(t, 1, proxytest.Options{})
	must(t, r.cluster.Primary().Exec(t.Context(), pgtest.AppDatabase,
		"CREATE UNLOGGED TABLE large (v text); ALTER TABLE large OWNER TO app"))
	r.run(t, "one large CopyData", func(t *testing.T) { r.bounded(t, func() { testCopyData(t, r) }) })
	r.run(t, "a large parameter", func(t *testing.T) { r.bounded(t, func() { testLargeBind(t, r) }) })
	r.run(t, "a statement of 50 MB", func(t *testing.T) { r.bounded(t, func() { testLargeStatement(t, r) }) })
	r.run(t, "a large row", func(t *testing.T) { r.bounded(t, func() { testLargeRow(t, r) }) })
	r.run(t, "a long pipeline", func(t *testing.T) { r.bounded(t, func() { testPipeline(t, r) }) })
	r.run(t, "a client that does not read", func(t *testing.T) { r.bounded(t, func() { testNotReading(t, r) }) })
	r.run(t, "a client that stops in a result", func(t *testing.T) { r.bounded(t, func() { testStoppedReader(t, r) }) })
}

// testCopyData runs one COPY with a single huge message, and another with many small messages.
func testCopyData(t *testing.T, r *rig) {
	w := r.wire(t)
	const many, size = 3000, 10_000
	w.query("COPY large FROM STDIN")
	w.expect(pgwire.CopyInResponse)
	w.sendLarge(pgwire.CopyData, nil, large(), []byte("\n"))
	w.send(pgwire.AppendEmpty(nil, pgwire.CopyDone))
	w.expect(pgwire.ReadyForQuery)
	if got := w.value("SELECT sum(length(v)) FROM large"); got != fmt.Sprint(large()) {
		t.Errorf("%s bytes have arrived, want %d", got, large())
	}
	w.exec("TRUNCATE large")
	w.query("COPY large FROM STDIN")
	w.expect(pgwire.CopyInResponse)
	line := pgwire.AppendMessage(nil, pgwire.CopyData, append(bytes.Repeat([]byte("y"), size), '\n'))
	for range many {
		w.send(line)
	}
	w.send(pgwire.AppendEmpty(nil, pgwire.CopyDone))
	w.expect(pgwire.ReadyForQuery)
	if got := w.value("SELECT sum(length(v)) FROM large"); got != fmt.Sprint(many*size) {
		t.Errorf("%s bytes have arrived, want %d", got, many*size)
	}
	w.exec("TRUNCATE large")
}

func testLargeBind(t *testing.T, r *rig) {
	w := r.wire(t)
	const bytea = 17
	w.send(pgwire.AppendParse(nil, "", "SELECT length($1)", []uint32{bytea}))
	// This Bind has an unnamed portal and statement, and one binary parameter.
	head := binary.BigEndian.AppendUint32([]byte{0, 0, 0, 1, 0, 1, 0, 1}, uint32(large()))
	w.sendLarge(pgwire.Bind, head, large(), []byte{0, 0})
	w.send(pgwire.AppendSync(pgwire.AppendMessage(nil, pgwire.Execute, make([]byte, 5))))
	row := w.expect(pgwire.DataRow)
	w.expect(pgwire.ReadyForQuery)
	if got := string(row.head[6:]); got != fmt.Sprint(large()) {
		t.Errorf("%s bytes have arrived, want %d", got, large())
	}
}

// testLargeStatement sends a 50 MB statement as a simple query and as a Parse message.
func testLargeStatement(t *testing.T, r *rig) {
	w := r.wire(t)
	const size = 50 * megabyte
	w.sendLarge(pgwire.Query, []byte("SELECT length('"), size, []byte("')\x00"))
	row := w.expect(pgwire.DataRow)
	w.expect(pgwire.ReadyForQuery)
	if got := string(row.head[6:]); got != fmt.Sprint(size) {
		t.Errorf("simple: %s bytes have arrived, want %d", got, size)
	}
	w.sendLarge(pgwire.Parse, []byte("big\x00SELECT length('"), size, []byte("')\x00\x00\x00"))
	w.send(pgwire.AppendSync(nil))
	w.expect(pgwire.ReadyForQuery)
	w.send(pgwire.AppendMessage(nil, pgwire.Bind, []byte("\x00big\x00\x00\x00\x00\x00\x00\x00")))
	w.send(pgwire.AppendSync(pgwire.AppendMessage(nil, pgwire.Execute, make([]byte, 5))))
	row = w.expect(pgwire.DataRow)
	w.expect(pgwire.ReadyForQuery)
	if got := string(row.head[6:]); got != fmt.Sprint(size) {
		t.Errorf("extended: %s bytes have arrived, want %d", got, size)
	}
}

func testLargeRow(t *testing.T, r *rig) {
	w := r.wire(t)
	w.query(fmt.Sprintf("SELECT repeat('x', %d)", large()))
	if row := w.expect(pgwire.DataRow); row.size != 2+4+large() {
		t.Errorf("a row of %d bytes, want %d", row.size, 2+4+large())
	}
	w.expect(pgwire.ReadyForQuery)
}

// pipeline returns about 10 MB of extended-protocol messages and the number of statements in them. Each
// statement returns a value of answer bytes.
func pipeline(answer int) (b []byte, statements int) {
	const each = 2_000
	parameter := bytes.Repeat([]byte("p"), each)
	b = pgwire.AppendParse(b, "s", fmt.Sprintf("SELECT rpad($1, %d)", answer), nil)
	for len(b) < 10*megabyte {
		body := binary.BigEndian.AppendUint32([]byte("\x00s\x00\x00\x00\x00\x01"), each)
		body = append(append(body, parameter...), 0, 0)
		b = pgwire.AppendMessage(b, pgwire.Bind, body)
		b = pgwire.AppendMessage(b, pgwire.Execute, make([]byte, 5))
		if statements++; statements%100 == 0 {
			b = pgwire.AppendSync(b)
		}
	}
	return pgwire.AppendSync(b), statements
}

// testPipeline writes a long pipeline while it reads the responses.
func testPipeline(t *testing.T, r *rig) {
	w := r.wire(t)
	b, statements := pipeline(8_000)
	written := make(chan error, 1)
	go func() {
		_, err := w.Write(b)
		written <- err
	}()
	rows, syncs := 0, statements/100+1
	for syncs > 0 {
		m, err := w.read()
		must(t, err)
		switch m.typ {
		case pgwire.DataRow:
			rows++
		case pgwire.ReadyForQuery:
			syncs--
		case pgwire.ErrorResponse:
			t.Fatalf("%s %s", m.code(), m.text())
		}
	}
	must(t, <-written)
	if rows != statements {
		t.Errorf("%d rows for %d statements", rows, statements)
	}
	if got := w.value("SELECT 1"); got != "1" {
		t.Errorf("after the pipeline: %q", got)
	}
}

// testNotReading writes pipelines without reading. Its writes must eventually block without affecting other
// sessions, and it must receive all responses when it starts reading.
func testNotReading(t *testing.T, r *rig) {
	w := r.wire(t)
	// The outstanding responses to a pipeline could fit into the socket buffers. This response does not.
	const blocking = "/* pgproxy: primary */ SELECT repeat('x', 100000000)"
	w.query(blocking)
	b, statements := pipeline(8_000)
	const times = 4 // enough to overfill the socket buffers
	written := make(chan error, 1)
	go func() {
		var err error
		for i := 0; i < times && err == nil; i++ {
			_, err = w.Write(b)
		}
		written <- err
	}()
	// Backpressure must reach the server, which then blocks on writing.
	r.stalled(t, w.pid)
	select {
	case err := <-written:
		t.Fatalf("%d MB were taken from a client that does not read (%v)", times*len(b)>>20, err)
	default:
	}
	for range 3 {
		other := r.wire(t)
		if got := other.value("SELECT count(*) FROM generate_series(1, 10000)"); got != "10000" {
			t.Errorf("another session got %q", got)
		}
		must(t, other.Close())
	}
	w.expect(pgwire.DataRow)
	w.expect(pgwire.ReadyForQuery)
	rows := 0
	for ready := 0; ready < times*(statements/100+1); {
		m, err := w.read()
		must(t, err)
		switch m.typ {
		case pgwire.DataRow:
			rows++
		case pgwire.ReadyForQuery:
			ready++
		case pgwire.ErrorResponse: // From the second pipeline on, statement s already exists.
			if m.code() != "42P05" {
				t.Fatalf("%s %s", m.code(), m.text())
			}
		}
	}
	must(t, <-written)
	// In each repeated pipeline, the error skips the 100 statements before the first Sync.
	if want := statements*times - 100*(times-1); rows != want {
		t.Errorf("%d rows, want %d", rows, want)
	}

	// A second client disconnects without ever reading.
	w = r.wire(t)
	w.query(blocking)
	go func() {
		var err error
		for err == nil {
			_, err = w.Write(b)
		}
		written <- err
	}()
	r.stalled(t, w.pid)
	must(t, w.Close())
	if err := <-written; !errors.Is(err, net.ErrClosed) {
		t.Errorf("write to the end: %v", err)
	}
}

// stalled waits until a server process on the primary is blocked on writing to its client.
func (r *rig) stalled(t *testing.T, pid uint32) {
	t.Helper()
	r.onPrimary(t, `SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = %d AND wait_event = 'ClientWrite')
		OR EXISTS (SELECT FROM pg_stat_activity WHERE datname = 'app' AND wait_event = 'ClientWrite')`, pid)
}

// testStoppedReader reads part of an endless result, stops reading, and then closes or resets the connection.
// The query on the server must end too.
func testStoppedReader(t *testing.T, r *rig) {
	for _, route := range []struct {
		hint   string
		server *pgtest.Server
		open   func(*testing.T) *wire
	}{{"primary", r.cluster.Primary(), r.wire}, {"standby", r.cluster.Standbys()[0], r.standbyWire}} {
		for _, end := range []func(*wire){func(w *wire) { must(t, w.Close()) }, (*wire).reset} {
			w := route.open(t)
			w.query("/* pgproxy: " + route.hint + " */ " + endless)
			for range 1000 {
				w.expect(pgwire.DataRow)
			}
			r.on(t, route.server, "SELECT count(*) = 1 FROM pg_stat_activity WHERE query LIKE '%%1000000000%%' AND wait_event = 'ClientWrite'")
			end(w)
			r.on(t, route.server, "SELECT NOT EXISTS (SELECT FROM pg_stat_activity WHERE query LIKE '%%1000000000%%' AND state = 'active' AND pid <> pg_backend_pid())")
		}
	}
}
