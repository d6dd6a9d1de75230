package netpoll

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// handler is a Handler that calls the given functions. A nil function does nothing.
type handler struct {
	readable func(l *Loop) (again bool)
	writable func(l *Loop)
}

func (h *handler) Readable(l *Loop) bool { return h.readable != nil && h.readable(l) }

func (h *handler) Writable(l *Loop) {
	if h.writable != nil {
		h.writable(l)
	}
}

type task func(l *Loop)

func (f task) Turn(l *Loop) { f(l) }

// start runs a loop until stop is called or the test ends. The loop uses io_uring if the kernel allows it.
func start(t *testing.T) (l *Loop, stop func()) {
	t.Helper()
	began := time.Now()
	l, err := New(t, func() int64 { return int64(time.Since(began)) })
	must(t, err)
	_ = l.UseRing() // eachDriver reports why io_uring is unavailable
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- l.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		must(t, <-ended)
	})
	t.Cleanup(stop)
	return l, stop
}

// do runs f on the loop's goroutine and waits for it to return.
func do(l *Loop, f func(l *Loop)) {
	done := make(chan struct{})
	l.Post(task(func(l *Loop) {
		f(l)
		close(done)
	}))
	<-done
}

// turns waits until the loop has handled all events that were pending at the time of the call.
func turns(l *Loop) {
	for range 3 {
		do(l, func(*Loop) {})
	}
}

// pair returns two connected sockets: a descriptor for a loop, and its peer.
func pair(t *testing.T) (fd int, peer *os.File) {
	t.Helper()
	both, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	peer = os.NewFile(uintptr(both[1]), "peer")
	t.Cleanup(func() { peer.Close() })
	return both[0], peer
}

// add creates a socket pair, registers one end with the loop, and returns both ends.
func add(t *testing.T, l *Loop, h *handler) (*Conn, *os.File) {
	t.Helper()
	fd, peer := pair(t)
	c := &Conn{}
	must(t, l.Add(c, fd, h))
	return c, peer
}

// collector is a Handler that reads a connection until EOF, with one read of a fixed size per iteration.
type collector struct {
	Conn
	buffer int
	got    bytes.Buffer // owned by the loop until ended is closed
	err    error
	ended  chan struct{}
}

func newCollector(buffer int) *collector {
	return &collector{buffer: buffer, ended: make(chan struct{})}
}

func (c *collector) Readable(l *Loop) (again bool) {
	if c.err != nil {
		return false
	}
	b := l.Buffer()[:c.buffer]
	n, err := c.Read(b)
	if errors.Is(err, ErrWouldBlock) {
		return false
	}
	c.got.Write(b[:n])
	if c.err = err; err != nil {
		close(c.ended)
	}
	return n > 0
}

func (c *collector) Writable(*Loop) {}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// random returns a random number generator and n bytes from it.
func random(t *testing.T, n int) (*rand.Rand, []byte) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(r.Uint32())
	}
	return r, b
}

// sendAll writes b in pieces of random size, and then closes the writer.
func sendAll(r *rand.Rand, to io.WriteCloser, b []byte) error {
	for len(b) > 0 {
		n := min(len(b), 1+r.IntN(20_000))
		if _, err := to.Write(b[:n]); err != nil {
			return err
		}
		b = b[n:]
	}
	return to.Close()
}

// TestPost checks that Post wakes the loop, and that the tasks of each goroutine run in order, including
// tasks that the loop posts itself.
func TestPost(t *testing.T) {
	l, _ := start(t)
	const posters, each = 4, 500
	var got [posters][]int
	var all sync.WaitGroup
	all.Add(posters * each * 2)
	var posting sync.WaitGroup
	for p := range posters {
		posting.Go(func() {
			for i := range each {
				l.Post(task(func(l *Loop) {
					got[p] = append(got[p], i)
					l.Post(task(func(*Loop) { all.Done() }))
					all.Done()
				}))
			}
		})
	}
	posting.Wait()
	all.Wait()
	do(l, func(*Loop) {
		for p := range got {
			if len(got[p]) != each || !slices.IsSorted(got[p]) {
				t.Errorf("%d tasks of %d, or out of order", len(got[p]), p)
			}
		}
	})
}

// TestFairness checks that a connection is served in the first iteration after its data arrives, even while
// another connection always has more to read.
func TestFairness(t *testing.T) {
	l, _ := start(t)
	var much, little *Conn
	var littlePeer *os.File
	reads, sentAt := 0, 0
	var waited []int
	done := make(chan struct{})
	little, littlePeer = add(t, l, &handler{readable: func(*Loop) bool {
		var b [1]byte
		if n, _ := little.Read(b[:]); n == 1 {
			waited = append(waited, reads-sentAt)
		}
		return false
	}})
	much, muchPeer := add(t, l, &handler{readable: func(*Loop) bool {
		var b [1]byte
		n, err := much.Read(b[:])
		if errors.Is(err, ErrWouldBlock) {
			return true
		}
		if err != nil {
			close(done)
			return false
		}
		if reads += n; n > 0 && reads%100 == 0 {
			sentAt = reads
			if _, err := littlePeer.Write(b[:]); err != nil {
				t.Error(err)
			}
		}
		return true
	}})
	do(l, func(*Loop) {
		if _, err := muchPeer.Write(make([]byte, 50_000)); err != nil {
			t.Error(err)
		}
		if err := muchPeer.Close(); err != nil {
			t.Error(err)
		}
	})
	<-done
	turns(l)
	do(l, func(*Loop) {
		if len(waited) != 500 || slices.Max(waited) > 1 {
			t.Errorf("served %d times of 500, after %d reads of the other at most", len(waited), slices.Max(waited))
		}
	})
}

// TestEnd checks that all connections are closed when Run returns, including ones that are added later, and
// that no descriptor leaks.
func TestEnd(t *testing.T) {
	descriptors(t) // lets the Go runtime open its own descriptors first
	before := descriptors(t)
	l, stop := start(t)
	var peers []*os.File
	for range 10 {
		c, peer := add(t, l, &handler{})
		peers = append(peers, peer)
		if len(peers)%2 == 0 {
			must(t, c.Close())
		}
	}
	stop()
	for _, peer := range peers {
		if b, err := io.ReadAll(peer); len(b) > 0 || err != nil {
			t.Errorf("%q, %v", b, err)
		}
		must(t, peer.Close())
	}
	l.Post(task(func(*Loop) { t.Error("a task was done after the end") }))
	fd, peer := pair(t)
	if err := l.Add(&Conn{}, fd, &handler{}); !errors.Is(err, ErrClosed) {
		t.Errorf("add: %v", err)
	}
	must(t, peer.Close())
	if after := descriptors(t); after > before {
		t.Errorf("%d descriptors, %d before", after, before)
	}
}

// descriptors counts the open descriptors of the process.
func descriptors(t *testing.T) int {
	t.Helper()
	all, err := os.ReadDir("/proc/self/fd")
	must(t, err)
	return len(all)
}
