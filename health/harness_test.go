package health

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeServer simulates a backend over net.Pipe. It passes each connection to serve after reading the startup
// message.
type fakeServer struct {
	serve  atomic.Pointer[func(*pgproto3.Backend)] // if nil, connections are refused
	frozen atomic.Bool                             // if true, only existing connections get responses
	deaf   atomic.Bool                             // if true, queries get no response until wake is called
	dials  atomic.Int64
	logins atomic.Int64

	mu struct {
		sync.Mutex
		conns []net.Conn    // connections that have logged in
		woken chan struct{} // closed by wake; nil if no query is blocked
	}
}

// hangUp closes all connections.
func (f *fakeServer) hangUp() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.mu.conns {
		_ = c.Close()
	}
	f.mu.conns = nil
}

// listen blocks while the server is ignoring queries.
func (f *fakeServer) listen() {
	if !f.deaf.Load() {
		return
	}
	f.mu.Lock()
	if f.mu.woken == nil {
		f.mu.woken = make(chan struct{})
	}
	woken := f.mu.woken
	f.mu.Unlock()
	<-woken
}

// wake makes the server respond again, including to the queries that it ignored.
func (f *fakeServer) wake() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.woken != nil {
		close(f.mu.woken)
		f.mu.woken = nil
	}
}

func (f *fakeServer) be(serve func(*pgproto3.Backend)) {
	if serve == nil {
		f.serve.Store(nil)
		return
	}
	f.serve.Store(&serve)
}

func (f *fakeServer) config(string) (*pgconn.Config, error) {
	cfg, err := pgconn.ParseConfig("host=h port=1 user=u database=d sslmode=disable")
	if err != nil {
		return nil, err
	}
	cfg.LookupFunc = func(_ context.Context, host string) ([]string, error) { return []string{host}, nil }
	cfg.DialFunc = func(context.Context, string, string) (net.Conn, error) {
		f.dials.Add(1)
		serve := f.serve.Load()
		if serve == nil {
			return nil, syscall.ECONNREFUSED
		}
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			b := pgproto3.NewBackend(pausableConn{f, server}, server)
			if _, err := b.ReceiveStartupMessage(); err != nil {
				return
			}
			if f.frozen.Load() {
				hang(b)
				return
			}
			f.logins.Add(1)
			f.mu.Lock()
			f.mu.conns = append(f.mu.conns, server)
			f.mu.Unlock()
			(*serve)(b)
		}()
		return client, nil
	}
	return cfg, nil
}

// pausableConn is the server's end of a connection. Its reads block while the server is ignoring queries.
type pausableConn struct {
	f *fakeServer
	net.Conn
}

func (e pausableConn) Read(b []byte) (int, error) {
	n, err := e.Conn.Read(b)
	e.f.listen()
	return n, err
}

// hang never responds, and returns when the connection closes.
func hang(b *pgproto3.Backend) {
	for {
		if _, err := b.Receive(); err != nil {
			return
		}
	}
}

// refuse returns a handler that rejects the login with a fatal error.
func refuse(code string) func(*pgproto3.Backend) {
	return func(b *pgproto3.Backend) {
		b.Send(&pgproto3.ErrorResponse{Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: code, Message: "not now"})
		_ = b.Flush() // the test may have closed the connection already
	}
}

// answer returns a handler that accepts the login and responds to each query with the given rows.
func answer(tables ...[][]byte) func(*pgproto3.Backend) { return answers(false, tables) }

// answers is like answer, but if once is true, the handler returns after the first query.
func answers(once bool, tables [][][]byte) func(*pgproto3.Backend) {
	return func(b *pgproto3.Backend) {
		b.Send(&pgproto3.AuthenticationOk{})
		b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
		for b.Flush() == nil {
			m, err := b.Receive()
			q, ok := m.(*pgproto3.Query)
			if err != nil || !ok {
				return
			}
			if q.String == "" {
				b.Send(&pgproto3.EmptyQueryResponse{})
				b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
				continue
			}
			for _, row := range tables {
				fields := make([]pgproto3.FieldDescription, len(row))
				b.Send(&pgproto3.RowDescription{Fields: fields})
				b.Send(&pgproto3.DataRow{Values: row})
				b.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")})
			}
			b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
			if once {
				_ = b.Flush() // the test may have closed the connection already
				return
			}
		}
	}
}

// primaryRows returns a primary's response to executeInfoSQL.
func primaryRows() [][][]byte {
	facts := texts("0/3000100", "000000020000000000000003", "", "", "2", "", "77", "150018", "1700000000000000", "16777216", "8192", "ANY 1 (h2, h3)", "", "", "", "")
	facts = append(facts, texts("4711 1", `{"TimeZone": "UTC"}`)...)
	facts = append(facts, []byte("1700000000000000"), nil, nil, []byte("97"), []byte("95"), []byte("archive 0/3000000 t"), []byte("read committed"), []byte("1"), []byte("off"), nil, nil, nil)
	return [][][]byte{facts, texts("h2", "10.0.0.2", "streaming", "sync", "")}
}

func texts(all ...string) [][]byte {
	out := make([][]byte, len(all))
	for i, s := range all {
		if s != "" {
			out[i] = []byte(s)
		}
	}
	return out
}

// running wraps a running Monitor.
type running struct {
	*Monitor
	changed <-chan struct{} // closed when a result arrives that next has not waited for
}

// next waits for the next probe result. The first call waits for the first probe.
func (r *running) next() {
	<-r.changed
	r.changed = r.Changed()
}

// watch starts a Monitor for one backend "h1" and returns it. It applies the changes before the start. It
// must be called in a synctest bubble.
func watch(t *testing.T, cfg Config, conn ConnConfig, changes ...func(*Monitor)) *running {
	primary := func() (string, uint32) { return "h1", 2 }
	m, err := New(cfg, []Target{{Name: "h1", Address: "h:1"}}, conn, primary, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	for _, change := range changes {
		change(m)
	}
	r := &running{m, m.Changed()} // get the channel before the first probe can finish
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- m.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run returned %v", err)
		}
	})
	return r
}

// pass advances the fake clock of the synctest bubble by d.
func pass(d time.Duration) { <-time.After(d) }

// bubble runs f and its cleanups in a synctest bubble.
func bubble(t *testing.T, f func(*testing.T)) { synctest.Test(t, f) }
