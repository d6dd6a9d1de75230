package pool

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
)

// guard adds a connection to a new term whose lease is held.
func guard(t *testing.T, client net.Conn) (*fakeCluster, *PrimaryTerm, net.Conn) {
	t.Helper()
	st := newFakeCluster(testState("h:1"))
	tn := NewPrimaryTerm("h1", 1, st, st)
	conn, err := tn.Guard(client)
	if err != nil {
		t.Fatal(err)
	}
	return st, tn, conn
}

// TestTermTakesBackWhatWasNotTaken checks that data that the server has not acknowledged, as during a network
// partition, is discarded when the lease ends.
func TestTermTakesBackWhatWasNotTaken(t *testing.T) {
	for what, over := range map[string]func(*fakeCluster, *PrimaryTerm, io.Writer){
		"end of the term": func(_ *fakeCluster, tn *PrimaryTerm, _ io.Writer) { tn.end() },
		"write without a lease": func(st *fakeCluster, _ *PrimaryTerm, conn io.Writer) {
			st.lapse()
			_, _ = conn.Write([]byte("x"))
		},
	} {
		server, client := tcpPair(t)
		st, tn, conn := guard(t, client)
		// Write more than the server's buffer holds, but less than both buffers together.
		if err := errors.Join(server.(*net.TCPConn).SetReadBuffer(8<<10), client.(*net.TCPConn).SetWriteBuffer(200<<10)); err != nil {
			t.Fatal(err)
		}
		written, err := conn.Write(make([]byte, 180<<10))
		if err != nil {
			t.Fatal(err)
		}
		over(st, tn, conn)
		if got, err := io.Copy(io.Discard, server); !errors.Is(err, syscall.ECONNRESET) || got >= int64(written) {
			t.Errorf("%s: the server got %d of %d bytes, error %v", what, got, written, err)
		}
	}
}
