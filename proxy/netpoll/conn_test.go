package netpoll

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// TestReadsAll checks that edge triggering loses no data and that EOF comes last, for any sizes of reads and
// writes and with other connections in the same iterations.
func TestReadsAll(t *testing.T) {
	l, _ := start(t)
	var senders sync.WaitGroup
	for _, buffer := range []int{7, 1000, readAheadLen, BufferLen} {
		c := newCollector(buffer)
		fd, peer := pair(t)
		must(t, l.Add(&c.Conn, fd, c))
		r, sent := random(t, 300_000)
		senders.Go(func() {
			if err := sendAll(r, peer, sent); err != nil {
				t.Error(err)
			}
			<-c.ended
			if !bytes.Equal(c.got.Bytes(), sent) || !errors.Is(c.err, io.EOF) {
				t.Errorf("buffer of %d: %d bytes of %d, then %v", buffer, c.got.Len(), len(sent), c.err)
			}
		})
	}
	senders.Wait()
}

// TestReadAhead checks that read-ahead bytes stay intact if the handler does not read them. They must make
// Quiet return false, and must survive a handover of the connection.
func TestReadAhead(t *testing.T) { eachDriver(t, testReadAhead) }

func testReadAhead(t *testing.T, l *Loop) {
	var slow, released, other *Conn
	var slowPeer, releasedPeer, otherPeer *os.File
	reads := true
	read := func(c **Conn) *handler {
		return &handler{readable: func(l *Loop) bool {
			if reads || *c == other {
				_, _ = (*c).Read(l.Buffer())
			}
			return false
		}}
	}
	slow, slowPeer = add(t, l, read(&slow))
	released, releasedPeer = add(t, l, read(&released))
	other, otherPeer = add(t, l, read(&other))
	say := func(text string) {
		do(l, func(*Loop) { // block the loop, so that all events arrive in the next iteration
			for _, peer := range []*os.File{slowPeer, releasedPeer, otherPeer} {
				_, err := peer.WriteString(text)
				must(t, err)
			}
		})
		turns(l)
	}
	say("hello") // the loop reads ahead only for connections that have been read before
	do(l, func(*Loop) { reads = false })
	say("first")
	do(l, func(*Loop) {
		if string(slow.mu.ahead) != "first" || slow.Quiet() || !slow.Unread() {
			t.Errorf("read ahead %q, quiet %t, unread %t", slow.mu.ahead, slow.Quiet(), slow.Unread())
		}
	})
	say("other")
	do(l, func(l *Loop) {
		if n, err := slow.Read(l.Buffer()); string(l.Buffer()[:n]) != "firstother" || err != nil {
			t.Errorf("read %q, %v", l.Buffer()[:n], err)
		}
	})
	fd, unread, err := released.Release()
	must(t, err)
	defer unix.Close(fd)
	if string(unread) != "first" {
		t.Errorf("released with %q", unread)
	}
}

// TestEndBeforeAdd checks that data and EOF that arrived before Add are still reported.
func TestEndBeforeAdd(t *testing.T) {
	l, _ := start(t)
	fd, peer := pair(t)
	_, err := peer.WriteString("last")
	must(t, err)
	must(t, peer.Close())
	c := newCollector(3)
	must(t, l.Add(&c.Conn, fd, c))
	<-c.ended
	if c.got.String() != "last" || !errors.Is(c.err, io.EOF) {
		t.Errorf("%q, then %v", c.got.String(), c.err)
	}
}

// TestReset checks that a connection reset is reported as an error, and that later writes fail.
func TestReset(t *testing.T) {
	l, _ := start(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer listener.Close()
	client, err := net.Dial("tcp", listener.Addr().String())
	must(t, err)
	server, err := listener.Accept()
	must(t, err)
	fd, err := Dup(server.(syscall.Conn))
	must(t, err)
	must(t, server.Close())
	c := newCollector(100)
	must(t, l.Add(&c.Conn, fd, c))
	must(t, client.(*net.TCPConn).SetLinger(0))
	must(t, client.Close())
	<-c.ended
	if !errors.Is(c.err, unix.ECONNRESET) {
		t.Errorf("read: %v", c.err)
	}
	if _, err := c.Write([][]byte{{1}}); !errors.Is(err, unix.EPIPE) {
		t.Errorf("write: %v", err)
	}
}

// TestWritesAll checks that after a partial write the handler is called when there is room again, until all
// data has arrived in order.
func TestWritesAll(t *testing.T) {
	l, _ := start(t)
	r, rest := random(t, 8_000_000)
	want := slices.Clone(rest)
	var c *Conn
	told := 0
	write := func(*Loop) {
		told++
		for len(rest) > 0 && c.takes() {
			var pieces [][]byte
			for b := rest; len(b) > 0 && len(pieces) < 3*maxPieces; {
				n := min(len(b), r.IntN(30_000)) // includes empty pieces
				pieces, b = append(pieces, b[:n]), b[n:]
			}
			n, err := c.Write(pieces)
			if err != nil {
				t.Errorf("write: %v", err)
				return
			}
			rest = rest[n:]
		}
	}
	c, peer := add(t, l, &handler{writable: write})
	do(l, func(l *Loop) {
		write(l)
		if n, err := c.Write([][]byte{{1}}); n != 0 || err != nil {
			t.Errorf("write to a connection that is full: %d, %v", n, err)
		}
	})
	got := make([]byte, len(want))
	_, err := io.ReadFull(peer, got) // reads concurrently with the writes
	must(t, err)
	if !bytes.Equal(got, want) {
		t.Error("other bytes arrived than were written")
	}
	do(l, func(*Loop) {
		if told < 3 {
			t.Errorf("told %d times", told)
		}
	})
}

// takes reports whether the socket accepted all of the last write.
func (c *Conn) takes() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.mu.blocked
}

// TestWriterIsToldOfTheEnd checks that a handler that is waiting to write is called when the connection ends.
func TestWriterIsToldOfTheEnd(t *testing.T) {
	l, _ := start(t)
	var c *Conn
	got := make(chan error, 1)
	c, peer := add(t, l, &handler{writable: func(*Loop) {
		_, err := c.Write([][]byte{{1}})
		got <- err
	}})
	do(l, func(*Loop) {
		for c.takes() {
			_, err := c.Write([][]byte{make([]byte, 100_000)})
			if err != nil {
				t.Error(err)
				return
			}
		}
	})
	must(t, peer.Close())
	if err := <-got; err == nil {
		t.Error("written to a peer that has gone")
	}
}

// TestCloseByAnother checks that the handler is called when another goroutine closes the connection, even
// with nothing to read. A second Close must do nothing.
func TestCloseByAnother(t *testing.T) {
	l, _ := start(t)
	c := newCollector(100)
	fd, _ := pair(t)
	must(t, l.Add(&c.Conn, fd, c))
	if n := l.Conns(); n != 1 {
		t.Errorf("%d connections", n)
	}
	var closers sync.WaitGroup
	for range 4 {
		closers.Go(func() { _ = c.Close() })
	}
	closers.Wait()
	<-c.ended
	if !errors.Is(c.err, ErrClosed) {
		t.Errorf("read: %v", c.err)
	}
	if _, err := c.Write([][]byte{{1}}); !errors.Is(err, ErrClosed) {
		t.Errorf("write: %v", err)
	}
	if err := c.Move(l); !errors.Is(err, ErrClosed) {
		t.Errorf("move: %v", err)
	}
	if n := l.Conns(); n != 0 {
		t.Errorf("%d connections", n)
	}
}

// TestPlaceOfAnother checks that a stale event is not delivered to a new connection that reuses the same slot
// and descriptor. The reuse happens while the event is fetched, or while other connections are served.
func TestPlaceOfAnother(t *testing.T) {
	for _, while := range []string{"fetched", "served"} {
		l, err := New(nil, func() int64 { return 0 })
		must(t, err)
		fd, peer := pair(t)
		newFD, _ := pair(t)
		var old, next Conn
		told := false
		must(t, l.Add(&old, fd, &handler{}))
		_, err = peer.Write([]byte{1})
		must(t, err)
		n, err := l.wait()
		must(t, err)
		replace := func() {
			must(t, old.Close())
			must(t, unix.Dup3(newFD, fd, unix.O_CLOEXEC))
			must(t, unix.Close(newFD))
			must(t, l.Add(&next, fd, &handler{readable: func(*Loop) bool {
				told = true
				return false
			}}))
		}
		if while == "fetched" {
			replace()
		}
		l.fetch(n)
		if while == "served" {
			replace()
		}
		l.serve(n)
		if next.mu.slot != old.mu.slot || told {
			t.Errorf("%s: place %d for %d, told of what another connection has got: %v", while, next.mu.slot, old.mu.slot, told)
		}
		l.shutdown()
	}
}

// TestMove checks that a connection loses no data while it moves between loops.
func TestMove(t *testing.T) {
	loops := make([]*Loop, 3)
	for i := range loops {
		loops[i], _ = start(t)
	}
	var mu sync.Mutex
	c := newCollector(5000)
	fd, peer := pair(t)
	served := make(chan struct{}, 1)
	h := &handler{readable: func(l *Loop) bool { // both loops may call the handler during a move
		mu.Lock()
		defer mu.Unlock()
		select {
		case served <- struct{}{}:
		default:
		}
		return c.Readable(l)
	}}
	must(t, loops[0].Add(&c.Conn, fd, h))
	r, sent := random(t, 2_000_000)
	var sending sync.WaitGroup
	sending.Go(func() {
		if err := sendAll(rand.New(rand.NewPCG(1, 0)), peer, sent); err != nil {
			t.Error(err)
		}
	})
	for moving := true; moving; {
		select {
		case <-c.ended:
			moving = false
		case <-served: // wait for progress, or this goroutine would starve the loops
			to := loops[r.IntN(len(loops))]
			must(t, c.Move(to))
			if !c.On(to) {
				t.Error("not where it was moved to")
			}
		}
	}
	sending.Wait()
	if !bytes.Equal(c.got.Bytes(), sent) || !errors.Is(c.err, io.EOF) {
		t.Errorf("%d bytes of %d, then %v", c.got.Len(), len(sent), c.err)
	}
	if n := loops[0].Conns() + loops[1].Conns() + loops[2].Conns(); n != 1 {
		t.Errorf("%d connections", n)
	}
}

// TestMoveIsServedThere checks that the new loop reports data that was unread at the time of the move.
func TestMoveIsServedThere(t *testing.T) {
	from, _ := start(t)
	to, _ := start(t)
	by := make(chan *Loop, 10)
	c, peer := add(t, from, &handler{readable: func(l *Loop) bool {
		by <- l
		return false
	}})
	_, err := peer.Write([]byte{1})
	must(t, err)
	if l := <-by; l != from {
		t.Error("not told by its own loop")
	}
	turns(from)
	must(t, c.Move(to))
	if l := <-by; l != to {
		t.Error("not told by the loop that it was moved to")
	}
}

// TestMoveWhileBlocked checks that the new loop reports when a partial write can continue.
func TestMoveWhileBlocked(t *testing.T) {
	from, _ := start(t)
	to, _ := start(t)
	by := make(chan *Loop, 1)
	c, peer := add(t, from, &handler{writable: func(l *Loop) { by <- l }})
	n, err := c.Write([][]byte{make([]byte, 16<<20)})
	must(t, err)
	must(t, c.Move(to))
	_, err = io.ReadFull(peer, make([]byte, n))
	must(t, err)
	if l := <-by; l != to {
		t.Error("Writable was called by the former loop, want the new one")
	}
}

// TestFailedMove checks that a connection stays usable if another loop cannot take it.
func TestFailedMove(t *testing.T) {
	from, _ := start(t)
	to, stop := start(t)
	stop()
	by := make(chan *Loop, 1)
	c, peer := add(t, from, &handler{readable: func(l *Loop) bool { by <- l; return false }})
	if err := c.Move(to); !errors.Is(err, ErrClosed) || !c.On(from) {
		t.Fatalf("Move = %v, on the former loop: %v; want %v and true", err, c.On(from), ErrClosed)
	}
	_, err := peer.Write([]byte{1})
	must(t, err)
	<-by
}

// TestMoveBeforeTheNextTurn checks that a connection that was queued for the next iteration is served by the
// loop to which it has moved.
func TestMoveBeforeTheNextTurn(t *testing.T) {
	from, _ := start(t)
	to, _ := start(t)
	var c *Conn
	by := make(chan *Loop, 10)
	c, peer := add(t, from, &handler{readable: func(l *Loop) bool {
		if l == from && !c.On(to) {
			if err := c.Move(to); err != nil {
				t.Error(err)
			}
			return true
		}
		by <- l
		return false
	}})
	turns(from) // lets the loop handle the initial events of c
	_, err := peer.Write([]byte{1})
	must(t, err)
	if l := <-by; l != to {
		t.Error("told by the old loop")
	}
	turns(from)
	turns(to)
	for len(by) > 0 {
		if l := <-by; l != to {
			t.Error("told by the old loop")
		}
	}
}

// TestResume checks that a handler that returned false is not called for the remaining data until Resume, and
// that Resume does nothing if no data remains.
func TestResume(t *testing.T) {
	l, _ := start(t)
	told := 0
	var c *Conn
	c, peer := add(t, l, &handler{readable: func(*Loop) bool {
		told++
		return false
	}})
	check := func(want int) {
		t.Helper()
		turns(l)
		do(l, func(*Loop) {
			if told != want {
				t.Errorf("told %d times, want %d", told, want)
			}
		})
	}
	c.Resume()
	check(0)
	_, err := peer.Write([]byte{1})
	must(t, err)
	check(1)
	c.Resume()
	check(2)
	if !c.Unread() || c.Quiet() {
		t.Error("a byte that nobody has read is not seen")
	}
	if n, err := c.Read(make([]byte, 10)); n != 1 || err != nil {
		t.Errorf("read: %d, %v", n, err)
	}
	if c.Unread() || !c.Quiet() {
		t.Error("a byte is seen that was read")
	}
	c.Resume()
	check(2)
}

// TestAgainOutlastsAnEvent checks that the handler is called after Again, even if another goroutine empties
// the socket between an event and the read-ahead for it.
func TestAgainOutlastsAnEvent(t *testing.T) {
	l, _ := start(t)
	told := false
	c, _ := add(t, l, &handler{readable: func(*Loop) bool {
		told = true
		return false
	}})
	// a first Read is needed to enable read-ahead
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, ErrWouldBlock) {
		t.Fatalf("read: %v", err)
	}
	do(l, func(l *Loop) {
		c.Again()
		c.recordEvents(unix.EPOLLIN)
		l.readAhead([]*Conn{c}, []unix.EpollEvent{{Events: unix.EPOLLIN}})
	})
	c.Resume()
	turns(l)
	do(l, func(*Loop) {
		if !told {
			t.Error("not told")
		}
	})
}

// TestUnreadBeforeItsEvent checks that Unread sees a byte before the loop has received its event.
func TestUnreadBeforeItsEvent(t *testing.T) {
	l, _ := start(t)
	c, peer := add(t, l, &handler{})
	do(l, func(*Loop) { // the loop fetches no events while this runs
		if _, err := peer.Write([]byte{1}); err != nil || !c.Unread() {
			t.Errorf("not seen (%v)", err)
		}
	})
}

// TestQuietKnowsTheEventsOfItsTurn checks that Quiet returns false for a connection whose EOF event is in the
// current iteration, even if called from an earlier handler.
func TestQuietKnowsTheEventsOfItsTurn(t *testing.T) {
	l, _ := start(t)
	var first, second *Conn
	quiet := make(chan bool, 1)
	second, dying := add(t, l, &handler{})
	first, asking := add(t, l, &handler{readable: func(l *Loop) bool {
		_, _ = first.Read(l.Buffer())
		quiet <- second.Quiet()
		return false
	}})
	do(l, func(*Loop) { // both events arrive in the next iteration, in this order
		_, err := asking.Write([]byte{1})
		must(t, err)
		must(t, dying.Close())
	})
	if <-quiet {
		t.Error("a connection that has ended is called quiet")
	}
}

// acceptor is a Handler that accepts a limited number of connections per iteration.
type acceptor struct {
	Conn
	atOnce int
	got    chan accepted
}

type accepted struct {
	fd   int
	from netip.AddrPort
	err  error
}

func (a *acceptor) Readable(*Loop) (again bool) {
	for range a.atOnce {
		fd, from, err := a.Accept()
		if errors.Is(err, ErrWouldBlock) {
			return false
		}
		a.got <- accepted{fd, from, err}
		if err != nil {
			return false
		}
	}
	return true
}

func (*acceptor) Writable(*Loop) {}

// TestAccept checks that all connections are accepted with the right addresses, including those that arrived
// before Add.
func TestAccept(t *testing.T) {
	for network, address := range map[string]string{"tcp": ":0", "tcp4": "127.0.0.1:0", "tcp6": "[::1]:0", "unix": filepath.Join(t.TempDir(), "s")} {
		l, stop := start(t)
		listener, err := net.Listen(network, address)
		must(t, err)
		defer listener.Close()
		var clients []net.Conn
		dial := func() {
			// connect over IPv4 to a dual-stack socket
			c, err := net.Dial(network, strings.Replace(listener.Addr().String(), "[::]", "127.0.0.1", 1))
			must(t, err)
			clients = append(clients, c)
			t.Cleanup(func() { c.Close() })
		}
		for range 3 {
			dial()
		}
		fd, err := Dup(listener.(syscall.Conn))
		must(t, err)
		a := &acceptor{atOnce: 2, got: make(chan accepted, 100)}
		must(t, l.Add(&a.Conn, fd, a))
		turns(l)
		dial()
		dial()
		for i, client := range clients {
			got := <-a.got
			must(t, got.err)
			peer := os.NewFile(uintptr(got.fd), "accepted")
			defer peer.Close()
			conn, err := net.FileConn(peer)
			must(t, err)
			defer conn.Close()
			want := netip.AddrPort{}
			if tcp, ok := client.LocalAddr().(*net.TCPAddr); ok {
				want = tcp.AddrPort()
			}
			if got.from != want {
				t.Errorf("%s: connection %d comes from %v, want %v", network, i, got.from, want)
			}
			var b [1]byte
			_, err = client.Write([]byte{byte(i)})
			must(t, err)
			if _, err := io.ReadFull(conn, b[:]); err != nil || b[0] != byte(i) {
				t.Errorf("%s: connection %d carries %d, %v", network, i, b[0], err)
			}
		}
		must(t, a.Close())
		if got := <-a.got; !errors.Is(got.err, ErrClosed) {
			t.Errorf("%s: after the end %v", network, got.err)
		}
		stop()
	}
}

// TestRelease checks that after Release the loop gets no events for the descriptor, and Close does not close
// it.
func TestRelease(t *testing.T) {
	l, _ := start(t)
	told := make(chan struct{}, 10)
	h := &handler{readable: func(*Loop) bool { told <- struct{}{}; return false }}
	c, peer := add(t, l, h)
	fd, _, err := c.Release()
	must(t, err)
	must(t, c.Close())
	_, err = peer.Write([]byte("x"))
	must(t, err)
	turns(l)
	if len(told) > 0 || l.Conns() != 0 {
		t.Errorf("told %d times of a connection that it does not have, which has %d", len(told), l.Conns())
	}
	var b [1]byte
	if n, err := unix.Read(fd, b[:]); n != 1 || err != nil || b[0] != 'x' {
		t.Errorf("read %d %q, %v", n, b, err)
	}
	must(t, unix.Close(fd))
	if _, _, err := c.Release(); !errors.Is(err, ErrClosed) {
		t.Errorf("released twice: %v", err)
	}
}
