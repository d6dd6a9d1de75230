package proxy

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/internal/monotonic"
	"github.com/pgproxy/pgproxy/proxy/netpoll"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// runLoop runs an event loop until the end of the test.
func runLoop(t *testing.T) *netpoll.Loop {
	t.Helper()
	l, err := netpoll.New(nil, monotonic.Now)
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	var run sync.WaitGroup
	run.Go(func() {
		if err := l.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() {
		stop()
		run.Wait()
	})
	return l
}

// secureSocket returns a TLS socket on a running event loop, and the peer's end of the connection.
func secureSocket(t *testing.T) (*socket, *tls.Conn) {
	t.Helper()
	l := runLoop(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	client := dialTest(t, listener.Addr())
	conn, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	a := fake.NewAuthority(t)
	server := tls.Server(&tlsTransport{Conn: conn}, &tls.Config{Certificates: []tls.Certificate{a.Pair("127.0.0.1")}})
	var shaken sync.WaitGroup
	shaken.Go(func() {
		if err := server.Handshake(); err != nil {
			t.Error(err)
		}
	})
	peer := tlsOver(t, client, a)
	shaken.Wait()
	k, err := newSocket(l, server, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { k.Close() })
	return k, peer
}

// TestSecureSocketWaitsForItsPeer checks that tryWrite writes only part of its input while the peer does not
// read, and that the peer eventually gets all of it.
func TestSecureSocketWaitsForItsPeer(t *testing.T) {
	k, peer := secureSocket(t)
	content := bytes.Repeat([]byte("0123456789abcdef"), 1<<20) // larger than the kernel's socket buffers
	sent := 0
	put := func() bool {
		n, err := k.tryWrite([][]byte{content[sent:min(sent+100, len(content))], content[min(sent+100, len(content)):]})
		if err != nil {
			t.Fatal(err)
		}
		sent += n
		return sent == len(content) && !k.hasPendingWrite()
	}
	for range 10 { // repeat, because the kernel may briefly accept more data
		if put() {
			t.Fatal("everything is taken although nobody reads")
		}
		if len(k.transport.pending) > 2*maxTLSWrite {
			t.Fatalf("%d bytes wait for a full socket", len(k.transport.pending))
		}
	}
	sum := make(chan [32]byte)
	go func() {
		h := sha256.New()
		_, _ = io.CopyN(h, peer, int64(len(content)))
		sum <- [32]byte(h.Sum(nil))
	}()
	for !put() {
	}
	if got := <-sum; got != sha256.Sum256(content) {
		t.Error("the peer has read something else")
	}
}

// TestSecureSocketGivesOutAll checks that reads return all data and then EOF, for any sizes of records, reads
// and buffers.
func TestSecureSocketGivesOutAll(t *testing.T) {
	k, peer := secureSocket(t)
	if !k.Quiet() {
		t.Error("something has come before anything was sent") // messages of TLS itself do not count
	}
	content := bytes.Repeat([]byte("0123456789abcdef"), 1<<16)
	go func() {
		for rest := content; len(rest) > 0; {
			n := min(len(rest), 1+len(rest)%40000)
			_, _ = peer.Write(rest[:n])
			rest = rest[n:]
		}
		_ = peer.Close()
	}()
	var got []byte
	for buf := make([]byte, 5000); ; {
		n, err := k.Read(buf)
		got = append(got, buf[:n]...)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if !bytes.Equal(got, content) {
		t.Errorf("%d bytes, want %d", len(got), len(content))
	}
	if k.Quiet() {
		t.Error("quiet after the end")
	}
}

// TestSessionsWithTLS runs sessions with TLS to both the client and the server.
func TestSessionsWithTLS(t *testing.T) {
	a := fake.NewAuthority(t)
	pg := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	enableTLS(t, pg, a, "127.0.0.1")
	for _, mode := range []pool.Mode{pool.Session, pool.Transaction} {
		t.Run(string(mode), func(t *testing.T) {
			if err := pg.Exec(t.Context(), "postgres", "DROP SCHEMA IF EXISTS pgproxy CASCADE"); err != nil {
				t.Fatal(err)
			}
			s := servePostgres(t, pg, func(cfg *Config) {
				withTLS(cfg, a, admission.TLSRequire)
				cfg.BackendTLS = backend.TLSConfig{Mode: backend.SSLVerifyFull, CAFile: a.File}
				cfg.Pool.Mode = mode
			})
			var clients sync.WaitGroup
			for range 4 {
				clients.Go(func() { useSession(t, s) })
			}
			clients.Wait()
		})
	}
}

// useSession sends large query strings and COPY data through a session.
func useSession(t *testing.T, s *Server) {
	conn, err := pgx.Connect(t.Context(), strings.Replace(appDSN(s, ""), "sslmode=disable", "sslmode=require", 1))
	if err != nil {
		t.Error(err)
		return
	}
	defer conn.Close(context.WithoutCancel(t.Context()))
	for range 20 {
		var n int
		if err := conn.QueryRow(t.Context(), "SELECT $1::int + 1", 41).Scan(&n); err != nil || n != 42 {
			t.Errorf("%d, %v", n, err)
			return
		}
	}
	var text string
	err = conn.QueryRow(t.Context(), "SELECT string_agg(md5(i::text), '') FROM generate_series(1, 50000) AS i").Scan(&text)
	if err != nil || len(text) != 32*50000 || text[:32] != "c4ca4238a0b923820dcc509a6f75849b" {
		t.Errorf("%d bytes, %v", len(text), err)
	}
	var back int
	if err := conn.QueryRow(t.Context(), "SELECT length($1::text)", text).Scan(&back); err != nil || back != len(text) {
		t.Errorf("%d, %v", back, err)
	}
	var out bytes.Buffer
	if _, err := conn.PgConn().CopyTo(t.Context(), &out, "COPY (SELECT i FROM generate_series(1, 99999) AS i) TO STDOUT"); err != nil || out.Len() != 588888 {
		t.Errorf("%d bytes, %v", out.Len(), err)
	}
}
