package robustness

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestBadInput sends invalid protocol data at every stage of a connection.
func TestBadInput(t *testing.T) {
	r := startRig(t, 1, proxytest.Options{})
	r.run(t, "before the startup message", func(t *testing.T) { r.bounded(t, func() { testBadStartup(t, r) }) })
	r.run(t, "before authentication", func(t *testing.T) { r.bounded(t, func() { testBadPassword(t, r) }) })
	r.run(t, "in a session", func(t *testing.T) { r.bounded(t, func() { testBadSession(t, r) }) })
	r.run(t, "in COPY", func(t *testing.T) { testBadCopy(t, r) })
	r.run(t, "who may not", func(t *testing.T) { testRefused(t, r) })
	r.run(t, "half-open flood", func(t *testing.T) { r.bounded(t, func() { testFlood(t, r) }) })
}

// startupParameters are the startup parameters for the application's role and database.
var startupParameters = []pgwire.Parameter{{Name: "user", Value: pgtest.AppUser}, {Name: "database", Value: pgtest.AppDatabase}}

// lengths lists values that are invalid in the length field of any message.
var lengths = []uint32{0, 1, 3, 1 << 31, 1<<32 - 1, 1<<31 - 1}

// testBadStartup sends invalid startup packets. Like PostgreSQL, pgproxy closes the connection silently
// unless the packet is well-formed enough for an error response.
func testBadStartup(t *testing.T, r *rig) {
	random := rand.New(rand.NewPCG(1, 2)) // A fixed seed gives the same bytes in each run.
	var cases [][]byte
	for _, n := range append(lengths, 4, 7, 10_005, 1<<30) {
		b := binary.BigEndian.AppendUint32(nil, n)
		cases = append(cases, append(b, make([]byte, 100)...))
	}
	for range 20 {
		b := make([]byte, 1+random.IntN(20_000))
		for i := range b {
			b[i] = byte(random.Uint32())
		}
		cases = append(cases, b)
	}
	good := pgwire.AppendStartup(nil, 196608, startupParameters)
	cases = append(cases,
		[]byte("GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"),
		good[:len(good)-1],                            // truncated packet
		append(bytes.Clone(good[:8]), "user"...),      // unterminated string
		bytes.Repeat(pgwire.AppendSSLRequest(nil), 3), // repeated SSLRequest
	)
	for i, b := range cases {
		w := r.dialRaw(t)
		// pgproxy may close the connection before the write completes.
		_, _ = w.Write(b)
		_ = w.Conn.(*net.TCPConn).CloseWrite()
		if last := w.endsRaw(); len(last) > 1 && last[0] != pgwire.ErrorResponse && last[0] != 'N' {
			t.Errorf("case %d was answered by %q", i, last)
		}
	}
	// Like PostgreSQL, pgproxy reports an unsupported protocol version.
	w := r.dialRaw(t)
	w.send(pgwire.AppendStartup(nil, 7<<16, startupParameters))
	w.fails("0A000")
	w.ends()
	w = r.dialRaw(t)
	w.send(pgwire.AppendStartup(nil, 196608, nil))
	w.fails("28000")
	w.ends()
}

// saslInitial returns a SASLInitialResponse message.
func saslInitial(mechanism, data string) []byte {
	body := binary.BigEndian.AppendUint32([]byte(mechanism+"\x00"), uint32(len(data)))
	return pgwire.AppendMessage(nil, pgwire.Password, append(body, data...))
}

// testBadPassword sends invalid messages in place of the password. pgproxy must return the same error as
// PostgreSQL or close the connection silently.
func testBadPassword(t *testing.T, r *rig) {
	sasl := saslInitial("SCRAM-SHA-256", "n,,n=,r=nonce")
	cases := [][]byte{
		pgwire.AppendQuery(nil, "SELECT 1"),
		bytes.Repeat([]byte{0xff}, 100),
		nil,
		sasl[:len(sasl)-3],
		append(sasl, sasl...),
		saslInitial("NTLM", "x"),
		pgwire.AppendMessage(nil, pgwire.Password, nil),
		saslInitial("SCRAM-SHA-256", "nonsense"),
		binary.BigEndian.AppendUint32([]byte{pgwire.Password}, 1<<30),
	}
	for _, n := range lengths {
		cases = append(cases, binary.BigEndian.AppendUint32([]byte{pgwire.Password}, n))
	}
	for _, b := range cases {
		r.compareRejection(t, b, true, func(address string) *wire {
			w := dialRaw(t, address)
			w.send(pgwire.AppendStartup(nil, 196608, startupParameters))
			w.expect(pgwire.Authentication)
			return w
		})
	}
}

// compareRejection sends b to PostgreSQL and to pgproxy, on connections created by open, and compares the
// final errors. If silence is true, pgproxy may also close the connection without an error.
func (r *rig) compareRejection(t *testing.T, b []byte, silence bool, open func(address string) *wire) {
	t.Helper()
	var end [2]string
	for i, address := range []string{r.cluster.Primary().Address(), r.proxy.Address()} {
		w := open(address)
		_, _ = w.Write(b) // The peer may close the connection before the write completes.
		_ = w.Conn.(*net.TCPConn).CloseWrite()
		if last := w.ends(); last.typ != 0 {
			end[i] = last.code() + " " + last.text()
		}
	}
	if end[0] != end[1] && (end[1] != "" || !silence) {
		t.Errorf("%.50q: the connection ends with %q, PostgreSQL's with %q", b, end[1], end[0])
	}
}

// testBadSession sends malformed messages in an established session. As in PostgreSQL, they must end only
// that session.
func testBadSession(t *testing.T, r *rig) {
	open := func(address string) *wire {
		host, port, _ := strings.Cut(address, ":")
		return openWire(t, fmt.Sprintf("host=%s port=%s dbname=%s user=%s password=%s sslmode=disable",
			host, port, pgtest.AppDatabase, pgtest.AppUser, pgtest.Password(pgtest.AppUser)))
	}
	for _, n := range lengths {
		for _, typ := range []byte{pgwire.Query, pgwire.Parse, pgwire.Bind, pgwire.Sync, pgwire.CopyData, 0, '?', 0xff} {
			r.compareRejection(t, binary.BigEndian.AppendUint32([]byte{typ}, n), false, open)
		}
	}
	// PostgreSQL rejects a message that is too long for its type without waiting for the body.
	for _, typ := range []byte{pgwire.Sync, pgwire.Describe, pgwire.Execute, pgwire.Close, pgwire.Flush, pgwire.Terminate} {
		w := r.wire(t)
		w.send(binary.BigEndian.AppendUint32([]byte{typ}, 1<<20))
		w.ends()
	}
	random := rand.New(rand.NewPCG(3, 4)) // A fixed seed gives the same bytes in each run.
	for range repetitions() {
		w := r.wire(t)
		b := make([]byte, 1+random.IntN(10_000))
		for i := range b {
			b[i] = byte(random.Uint32())
		}
		if b[0] == pgwire.Query || b[0] == pgwire.Terminate {
			b[0] = 0xff
		}
		_, _ = w.Write(b)
		_ = w.Conn.(*net.TCPConn).CloseWrite()
		w.ends()
	}
	// A correctly framed message with an invalid body does not end the session.
	w := r.wire(t)
	w.send(pgwire.AppendSync(pgwire.AppendMessage(nil, pgwire.Bind, []byte("nonsense"))))
	w.fails("08P01")
	w.expect(pgwire.ReadyForQuery)
	w.send(pgwire.AppendSync(pgwire.AppendMessage(nil, pgwire.Describe, []byte{'?', 0})))
	w.fails("08P01")
	w.expect(pgwire.ReadyForQuery)
	if got := w.value("SELECT 1"); got != "1" {
		t.Errorf("after the errors: %q", got)
	}
}

// testBadCopy interrupts COPY FROM with a query, which ends the session, and with CopyFail, which does not.
func testBadCopy(t *testing.T, r *rig) {
	w := r.wire(t)
	w.exec("CREATE TEMP TABLE copied (v text)")
	w.query("COPY copied FROM STDIN")
	w.expect(pgwire.CopyInResponse)
	w.query("SELECT 1")
	w.fails("08P01")
	w.ends()
	w = r.wire(t)
	w.exec("CREATE TEMP TABLE copied (v text)")
	w.query("COPY copied FROM STDIN")
	w.expect(pgwire.CopyInResponse)
	w.send(pgwire.AppendMessage(nil, pgwire.CopyFail, []byte("no more\x00")))
	w.fails("57014")
	w.expect(pgwire.ReadyForQuery)
	if got := w.value("SELECT count(*) FROM copied"); got != "0" {
		t.Errorf("%s rows were copied", got)
	}
}

// testRefused checks the errors for logins with a wrong password, user, database or option.
func testRefused(t *testing.T, r *rig) {
	for _, c := range []struct{ name, dsn, code, text string }{
		{"wrong password", r.proxy.DSN("app", "app") + " password=wrong", "28P01", `password authentication failed for user "app"`},
		{"unknown user", r.proxy.DSN("app", "nobody"), "28P01", `password authentication failed for user "nobody"`},
		{"unknown database", r.proxy.DSN("nowhere", "app"), "3D000", `database "nowhere" does not exist`},
		{"bad option", r.proxy.DSN("app", "app") + " options='-c no_such_setting=1'", "42704", `unrecognized configuration parameter "no_such_setting"`},
	} {
		for range repetitions() {
			_, err := pgconn.Connect(t.Context(), c.dsn)
			if e := pgError(err); e == nil || e.Code != c.code || e.Message != c.text || e.Severity != "FATAL" {
				t.Errorf("%s: %v", c.name, err)
			}
		}
	}
}

// testFlood opens thousands of connections that never finish logging in. Existing sessions must continue, and
// a new login must succeed.
func testFlood(t *testing.T, r *rig) {
	flood := amount(5000, 2500)
	var limit syscall.Rlimit
	must(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	if limit.Max < uint64(flood)+1000 {
		t.Fatalf("at most %d open files, the test needs %d (ulimit -n)", limit.Max, flood+1000)
	}
	limit.Cur = limit.Max
	must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit))
	old := r.wire(t)
	for i := range flood {
		conn, err := net.Dial("tcp", r.proxy.Address())
		must(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		switch i % 3 {
		case 1: // Send part of a startup message.
			_, _ = conn.Write([]byte{0, 0, 0})
		case 2: // Send a startup message but no password.
			_, _ = conn.Write(pgwire.AppendStartup(nil, 196608, startupParameters))
		}
		if i%500 == 499 {
			if got := old.value("SELECT 1"); got != "1" {
				t.Errorf("a session got %q behind %d half-open connections", got, i)
			}
		}
	}
	// listen.startup.max_half_open is 1000. A slot becomes free when the oldest half-open connection is one
	// second old, which is well within a client's timeout.
	w := r.wire(t)
	if got := w.value("SELECT 1"); got != "1" {
		t.Errorf("a new session got %q", got)
	}
	entries, err := os.ReadDir(procPath(r.proxy.PID(), "fd"))
	must(t, err)
	if len(entries) > 1200 {
		t.Errorf("pgproxy has %d file descriptors open", len(entries))
	}
}
