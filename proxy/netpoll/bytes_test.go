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

// echo sends back what it reads: by its loop or another goroutine, and from time to time by another loop.
type echo struct {
	Conn
	loops []*Loop

	mu       sync.Mutex // as a session's
	queue    []byte     // what the socket has not taken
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
		_ = e.Move(e.loops[rand.IntN(len(e.loops))]) // fails when it is closed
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
		n = len(e.queue) // the client has gone
	}
	e.queue = e.queue[n:]
}

// tcpPair returns a descriptor for a loop, and its peer, which are connected by TCP.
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

// TestEachGetsItsBytes: many clients at once get back what they have sent, and nothing of each other. Some leave in the middle.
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
				if id%4 == 0 { // its answers do not fit into the sockets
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

// exchange sends random bytes and wants them back.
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
