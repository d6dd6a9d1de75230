package halfopen

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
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

// TestListenerKeepsToItsShare lowers the limit on open files to 1,024 while the listeners are open.
func TestListenerKeepsToItsShare(t *testing.T) {
	for _, limits := range []Limits{{Max: 256}, {Max: 64, MaxAdmitted: 256}} {
		port, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		l := Listen(port, limits)
		defer l.Close()
		err = exhaustiontest.KeepingLimit(t, func() error {
			var files syscall.Rlimit
			err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files)
			files.Cur = 1024
			if err = errors.Join(err, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &files)); err != nil {
				return err
			}
			for range 30 {
				client, err := net.Dial("tcp", port.Addr().String())
				if err != nil {
					return err
				}
				defer client.Close()
				conn, err := l.Accept()
				if err != nil {
					return err
				}
				defer conn.Close()
				conn.(*Conn).TryAdmit()
			}
			if open := l.limiter.Count() + int(l.admitted.Load()); open != 25 {
				t.Errorf("with %+v, %d connections are open, want 25", limits, open)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
