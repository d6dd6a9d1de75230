package netpoll

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"
)

// echo sends back what it reads. It writes from its loop or from another goroutine, and occasionally moves to
// another loop.
type echo struct {
	Conn
	loops []*Loop

	mu       sync.Mutex // plays the role of a session's lock
	queue    []byte     // bytes that the socket has not accepted yet
	everRead int
}

func (e *echo) Readable(l *Loop) (again bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.queue) > 0 {
		return false
	}
	n, err := e.Read(l.Buffer()[:1+rand.IntN(20_000)])
	if err != nil {
		if !errors.Is(err, ErrWouldBlock) {
			_ = e.Close()
		}
		return false
	}
	e.queue = bytes.Clone(l.Buffer()[:n])
	if e.everRead++; e.everRead%3 == 0 {
		go e.Writable(l)
		return false
	}
	e.write()
	if e.everRead%7 == 0 && len(e.queue) == 0 {
		_ = e.Move(e.loops[rand.IntN(len(e.loops))]) // fails if the connection is closed
	}
	return len(e.queue) == 0
}

func (e *echo) Writable(*Loop) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.write(); len(e.queue) == 0 {
		e.Resume()
	}
}

func (e *echo) write() {
	half := len(e.queue) / 2
	n, err := e.Write([][]byte{e.queue[:half], e.queue[half:]})
	if err != nil {
		n = len(e.queue) // discard the queue, because the client has disconnected
	}
	e.queue = e.queue[n:]
}

// tcpPair returns both ends of a TCP connection: a descriptor for a loop, and its peer.
func tcpPair(t *testing.T) (fd int, peer *net.TCPConn) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer listener.Close()
	client, err := net.Dial("tcp", listener.Addr().String())
	must(t, err)
	t.Cleanup(func() { client.Close() })
	server, err := listener.Accept()
	must(t, err)
	defer server.Close()
	fd, err = Dup(server.(syscall.Conn))
	must(t, err)
	return fd, client.(*net.TCPConn)
}

// TestEachGetsItsBytes checks that many concurrent clients each get back exactly their own bytes, while some
// disconnect in the middle.
func TestEachGetsItsBytes(t *testing.T) {
	a, _ := start(t)
	b, _ := start(t)
	do(b, dropRing)
	seed := rand.Uint64()
	t.Log("seed", seed)
	until := time.Now().Add(time.Second)
	var clients sync.WaitGroup
	for id := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, id))
		clients.Go(func() {
			for time.Now().Before(until) {
				fd, client := tcpPair(t)
				if id%4 == 0 { // small buffers, so that the responses cause partial writes
					must(t, client.SetReadBuffer(32<<10))
				}
				e := &echo{loops: []*Loop{a, b}}
				must(t, a.Add(&e.Conn, fd, e))
				for range random.IntN(20) {
					exchange(t, client, random)
				}
				_, err := client.Write(make([]byte, random.IntN(10_000)))
				must(t, err)
				must(t, client.Close())
			}
		})
	}
	clients.Wait()
}

// exchange sends random bytes and checks that they come back.
func exchange(t *testing.T, client *net.TCPConn, random *rand.Rand) {
	must(t, client.SetDeadline(time.Now().Add(30*time.Second)))
	sent := make([]byte, 1+random.IntN([]int{100, 5000, 300_000}[random.IntN(3)]))
	for i := range sent {
		sent[i] = byte(random.Uint32())
	}
	written := make(chan error, 1)
	go func() {
		_, err := client.Write(sent)
		written <- err
	}()
	got := make([]byte, len(sent))
	if n, err := io.ReadFull(client, got); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("of %d bytes %d came back, %v; the same: %t", len(sent), n, err, bytes.Equal(got[:n], sent[:n]))
	}
	must(t, <-written)
}
