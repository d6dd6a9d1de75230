package proxy

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"testing"

	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/admission"
)

// leavingConn shuts down its sending side after its first write, and calls left when the peer has acknowledged that.
type leavingConn struct {
	*net.TCPConn
	t    *testing.T
	left func()
}

func (c leavingConn) Write(b []byte) (int, error) {
	before := bytesAcked(c.TCPConn)
	n, err := c.TCPConn.Write(b)
	if err == nil && c.CloseWrite() == nil {
		await.True(c.t, "the FIN has arrived", func() bool { return bytesAcked(c.TCPConn) > before+uint64(n) })
		c.left()
	}
	return n, err
}

// TestHandshakesWaitForASlot checks that waiting clients are served, except for one that has left.
func TestHandshakesWaitForASlot(t *testing.T) {
	cfg := testConfig(t)
	withTLS(&cfg, fake.NewAuthority(t), admission.TLSRequire)
	s := serveTest(t, cfg, newFakeCluster(testState()), Deps{}, func(s *Server) { s.handshakes = cpulimit.New(1) })
	if err := s.handshakes.Acquire(t.Context()); err != nil {
		t.Fatal(err)
	}
	config := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"postgresql"}}
	patient := []*tls.Conn{tls.Client(dialTest(t, s.Addr()), config), tls.Client(dialTest(t, s.Addr()), config)}
	for _, conn := range patient {
		go func() { _ = conn.Handshake() }() // send reports the error
	}
	await.True(t, "the handshakes wait", s.handshakes.Backlogged)

	leaving := leavingConn{dialTest(t, s.Addr()).(*net.TCPConn), t, s.handshakes.Release}
	if err := tls.Client(leaving, config).Handshake(); !errors.Is(err, io.EOF) {
		t.Errorf("the handshake of the client that has left ended with %v, want EOF instead of a response", err)
	}
	for _, conn := range patient {
		send(t, conn, startupFor("user", "alice"))
		wantLoggedIn(t, conn)
	}
}
