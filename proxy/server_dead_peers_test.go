package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/admission"
)

// TestDeadPeersWithDataInFlight cuts connections of each kind, next to a live client that does not read.
func TestDeadPeersWithDataInFlight(t *testing.T) {
	// The margin is for the cleanup on a busy machine.
	const keepalive, margin = 2 * time.Second, 4 * time.Second
	relay := &lossyLink{t: t}
	l := newLeased(t, 0, func(cfg *Config, s *Server) {
		cfg.Listen.Keepalive = admission.KeepaliveConfig{Idle: keepalive / 2, Interval: keepalive / 2, Count: 1}
		if s != nil {
			address := s.cluster.State().Backend("h1").Address
			link := fake.NewServer(t, func(conn net.Conn) { relay.relay(conn, address) })
			s.cluster.Dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
				return s.dialBackend(ctx, network, link.Address)
			}
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), testPatience)
	defer cancel()

	// The server will be lost for a connection outside the event loops, and for that of a session.
	own, err := l.cluster.Dial(ctx, "tcp", "")
	if err != nil {
		t.Fatal(err)
	}
	defer own.Close()
	send(t, own, startupFor("user", "app"))
	readOne(t, own)
	writer := l.client()
	value(t, writer, "pg_advisory_lock(2)::text")
	relay.mu.Lock()
	dead := &lossyLink{t: t, conns: slices.Clone(relay.conns)}
	relay.mu.Unlock()

	const large = "SELECT repeat('x', 100000) FROM generate_series(1, 1000)"
	paused, stopped, running := l.client().PgConn(), l.client().PgConn(), l.client().PgConn()
	result := paused.Exec(ctx, large)
	open := l.blockStatements("h1")
	running.Exec(ctx, "BEGIN; LOCK t IN ACCESS SHARE MODE; SELECT "+waits)
	l.await("h1", ofClients(waiting), "1")
	stopped.Exec(ctx, "BEGIN; LOCK t IN ACCESS SHARE MODE; "+large)
	l.await("h1", ofClients("wait_event = 'ClientWrite'"), "2")
	dead.conns = append(dead.conns, stopped.Conn().(*net.TCPConn), running.Conn().(*net.TCPConn))
	for _, conn := range dead.conns {
		_ = conn.SetKeepAlive(false) // a dead host does not reset its connections; this fails only for a closed one
	}
	dead.cut()
	open()
	began := time.Now()

	send(t, own, []byte{'p'})
	_, err = writer.Exec(ctx, "INSERT INTO t VALUES (1)")
	wantCode(t, err, pgerrcode.TransactionResolutionUnknown)
	_ = own.SetReadDeadline(time.Now().Add(testPatience))
	if _, err := own.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("a read from the dead server returned %v, want EOF", err)
	}
	l.await("h1", "SELECT count(*)::text FROM pg_locks WHERE relation = 't'::regclass", "0")
	if took := time.Since(began); took > keepalive+margin {
		t.Errorf("the dead connections ended after %v, want the keepalive time of %v and at most %v more", took, keepalive, margin)
	}
	dead.restore()
	if err := result.Close(); err != nil {
		t.Errorf("the client that had only paused got %v, want its result", err)
	}
}
