package netpoll

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// eachDriver runs a test three times: with io_uring, without it, and with a ring that accepts no submissions.
func eachDriver(t *testing.T, test func(t *testing.T, l *Loop)) {
	for _, name := range []string{"io_uring", "epoll", "refusing"} {
		t.Run(name, func(t *testing.T) {
			l, _ := start(t)
			if l.ring == nil && name != "epoll" {
				t.Fatalf("the tests need io_uring (Linux 5.19, kernel.io_uring_disabled = 0): %v", RingWorks())
			}
			do(l, func(l *Loop) {
				switch name {
				case "epoll":
					dropRing(l)
				case "refusing":
					other, _ := pair(t)
					_ = unix.Close(l.ring.fd)
					l.ring.fd = other
				}
			})
			test(t, l)
		})
	}
}

// dropRing makes the loop stop using io_uring. It must run on the loop's goroutine.
func dropRing(l *Loop) {
	if l.ring != nil {
		l.ring.close()
		l.ring = nil
	}
}

// TestManyInOneTurn checks that each connection gets its own bytes if more connections are ready than fit in
// one batch, over several iterations.
func TestManyInOneTurn(t *testing.T) {
	eachDriver(t, func(t *testing.T, l *Loop) {
		const conns = 2*maxCalls + 5
		var peers [conns]*os.File
		var got [conns]string
		for i := range conns {
			var c *Conn
			c, peers[i] = add(t, l, &handler{readable: func(l *Loop) bool {
				n, _ := c.Read(l.Buffer())
				got[i] = string(l.Buffer()[:n])
				return false
			}})
		}
		for round := range 4 {
			do(l, func(*Loop) { // block the loop, so that all events arrive in the next iteration
				for i, peer := range peers {
					_, err := fmt.Fprint(peer, round, i)
					must(t, err)
				}
			})
			turns(l)
			var read [conns]string
			do(l, func(*Loop) { read = got })
			for i := range conns {
				if want := fmt.Sprint(round, i); read[i] != want {
					t.Fatalf("read %q, want %q", read[i], want)
				}
			}
		}
	})
}

// TestSendAll checks that each socket is sent as much as it accepts. Unsent bytes must not be sent later, and
// the peer must see a subsequent Close (rules S1 and S2).
func TestSendAll(t *testing.T) {
	eachDriver(t, func(t *testing.T, l *Loop) {
		names := []string{"first", "full", "closed", "peer gone", "in use", "too long", "last"}
		sends, peers := make([]Send, len(names)), make([]*os.File, len(names))
		for i, name := range names {
			sends[i].To, peers[i] = add(t, l, &handler{})
			sends[i].Bytes = []byte(name)
		}
		full, closed, gone, used, long := &sends[1], &sends[2], &sends[3], &sends[4], &sends[5]
		filled := 0
		must(t, full.To.Control(func(fd uintptr) {
			for n := 0; n >= 0; n, _ = unix.Write(int(fd), make([]byte, 1000)) {
				filled += n
			}
		}))
		must(t, errors.Join(closed.To.Close(), peers[3].Close()))
		_, long.Bytes = random(t, 8<<20)
		do(l, func(l *Loop) {
			used.To.mu.Lock()
			defer used.To.mu.Unlock()
			l.SendAll(sends)
		})

		if sends[0].Sent != len("first") || sends[6].Sent != len("last") || long.Sent == 0 || long.Sent == len(long.Bytes) ||
			full.Sent+closed.Sent+gone.Sent+used.Sent != 0 {
			for i, s := range sends {
				t.Errorf("%s: %d of %d bytes", names[i], s.Sent, len(s.Bytes))
			}
		}
		if _, err := gone.To.Write([][]byte{gone.Bytes}); !errors.Is(err, unix.EPIPE) {
			t.Errorf("write to a peer that has gone: %v", err)
		}
		_, err := io.ReadFull(peers[1], make([]byte, filled)) // makes room in the socket buffer
		must(t, err)
		turns(l)
		for i, s := range sends {
			must(t, s.To.Close())
			if s.To == gone.To {
				continue
			}
			if got, err := io.ReadAll(peers[i]); !bytes.Equal(got, s.Bytes[:s.Sent]) || err != nil {
				t.Errorf("%s: the peer has %d bytes, %v; %d were sent", names[i], len(got), err, s.Sent)
			}
		}
	})
}

// TestRingMakesCalls checks that the ring itself performs the receives and sends, and that it never blocks.
func TestRingMakesCalls(t *testing.T) {
	r, err := newRing()
	if err != nil {
		t.Fatalf("the tests need io_uring (Linux 5.19, kernel.io_uring_disabled = 0): %v", err)
	}
	defer r.close()
	var one, other Conn
	both, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0) // blocking sockets, on purpose
	must(t, err)
	one.mu.fd, other.mu.fd = both[0], both[1]
	defer unix.Close(both[0])
	defer unix.Close(both[1])
	for range 3 * maxCalls { // enough calls to wrap around both queues
		sends := []call{{conn: &one, bytes: []byte("hello"), errno: unix.EINTR}}
		r.run(opSend, sends)
		receives := []call{{conn: &one, bytes: make([]byte, 9), errno: unix.EINTR}, {conn: &other, bytes: make([]byte, 9), errno: unix.EINTR}}
		r.run(opRecv, receives)
		if got := receives[1]; sends[0].n != 5 || receives[0].errno != unix.EAGAIN || got.errno != 0 || string(got.bytes[:got.n]) != "hello" {
			t.Fatalf("sent %+v, received %+v", sends, receives)
		}
	}
}
