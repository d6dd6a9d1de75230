package pool

import (
	"errors"
	"io"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestLeasedConn checks that a connection neither writes nor returns data after the lease has ended, even
// data that arrived earlier.
func TestLeasedConn(t *testing.T) {
	server, client := tcpPair(t)
	st, tn, conn := guard(t, client)
	var b [8]byte
	if _, err := server.Write([]byte("first")); err != nil {
		t.Fatal(err)
	}
	if n, err := io.ReadFull(conn, b[:5]); err != nil || string(b[:n]) != "first" {
		t.Fatalf("read %q, %v", b[:n], err)
	}
	if _, err := server.Write([]byte("second")); err != nil {
		t.Fatal(err)
	}
	for socketCheck(conn)() { // wait until the data is in the socket buffer
	}
	st.lapse()
	if n, err := conn.Read(b[:]); n != 0 || !errors.Is(err, ErrNoLease) {
		t.Errorf("read %d bytes, %v", n, err)
	}
	if n, err := conn.Write([]byte("x")); n != 0 || !errors.Is(err, ErrNoLease) {
		t.Errorf("wrote %d bytes, %v", n, err)
	}
	// the connection is closed even before the term ends
	if _, err := server.Read(b[:]); !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the server read: %v", err)
	}
	st.lease(time.Hour)
	st.change(func(s *cluster.State) { s.Timeline++ })
	if _, err := conn.Write([]byte("x")); !errors.Is(err, ErrNoLease) {
		t.Errorf("wrote to the primary of another timeline: %v", err)
	}
	tn.end()
	if n, err := server.Read(b[:]); n != 0 || err == nil {
		t.Errorf("the server read %q, %v", b[:n], err)
	}
	_, late := tcpPair(t)
	if _, err := tn.Guard(late); !errors.Is(err, ErrNoLease) {
		t.Errorf("a connection was added to a term that is over: %v", err)
	}
}
