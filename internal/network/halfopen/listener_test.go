package halfopen

import (
	"io"
	"net"
	"testing"
	"time"
)

// TestListenerLetsInWhoSpeaks checks that silent connections are evicted for a client that sends data, and
// that an admitted connection is never evicted.
func TestListenerLetsInWhoSpeaks(t *testing.T) {
	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := Listen(port, Limits{Max: 3})
	served := make(chan error, 1)
	go func() { // responds to each byte, and admits a client after its first byte
		for {
			conn, err := l.Accept()
			if err != nil {
				served <- err
				return
			}
			go func() {
				defer conn.Close()
				var b [1]byte
				for {
					if _, err := conn.Read(b[:]); err != nil {
						return
					}
					conn.(*Conn).Admit()
					_, _ = conn.Write(b[:])
				}
			}()
		}
	}()
	dial := func() net.Conn {
		t.Helper()
		conn, err := net.Dial("tcp", port.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		if err := conn.SetDeadline(time.Now().Add(time.Minute)); err != nil {
			t.Fatal(err)
		}
		return conn
	}
	ask := func(conn net.Conn) {
		t.Helper()
		var b [1]byte
		if _, err := conn.Write([]byte{7}); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(conn, b[:]); err != nil {
			t.Fatalf("who speaks gets no answer: %v", err)
		}
	}
	first := dial()
	ask(first)
	var silent []net.Conn
	for range 10 {
		silent = append(silent, dial())
	}
	ask(dial())
	ask(first)
	if _, err := silent[0].Read(make([]byte, 1)); err == nil {
		t.Error("a silent one got an answer")
	}
	if n := l.limiter.Count(); n > 3 {
		t.Errorf("%d have a slot, want 3 at most", n)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if err := <-served; err == nil {
		t.Error("Accept goes on")
	}
}
