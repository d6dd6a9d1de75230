package pool

import (
	"context"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// testState returns a cluster state in which all backends are up and the first is the primary.
func testState(addresses ...string) cluster.State {
	s := cluster.State{Epoch: 1, Timeline: 1, Primary: "h1"}
	for i, a := range addresses {
		b := cluster.Backend{Name: "h" + string(rune('1'+i)), Address: a, Weight: 1, Status: cluster.StatusUp, Role: cluster.RoleStandby}
		if i == 0 {
			b.Role = cluster.RolePrimary
		}
		s.Backends = append(s.Backends, b)
	}
	return s
}

// fakeCluster implements Cluster and Lease under the control of a test.
type fakeCluster struct {
	state   atomic.Pointer[cluster.State]
	until   atomic.Pointer[time.Time]
	changed notify.Notifier
}

// newFakeCluster returns a fakeCluster whose lease outlasts every test.
func newFakeCluster(state cluster.State) *fakeCluster {
	st := &fakeCluster{}
	st.state.Store(&state)
	st.lease(1000 * time.Hour)
	return st
}

func (st *fakeCluster) State() *cluster.State     { return st.state.Load() }
func (st *fakeCluster) Changed() <-chan struct{}  { return st.changed.Next() }
func (st *fakeCluster) Left(string) time.Duration { return time.Until(*st.until.Load()) }

// lease makes the lease expire after d and signals the change.
func (st *fakeCluster) lease(d time.Duration) {
	until := time.Now().Add(d)
	st.until.Store(&until)
	st.changed.Notify()
}

// lapse expires the lease without signaling the change, as happens to a paused process.
func (st *fakeCluster) lapse() { st.until.Store(new(time.Time)) }

// change applies f to the cluster state and publishes the result.
func (st *fakeCluster) change(f func(s *cluster.State)) {
	next := *st.State()
	next.Backends = slices.Clone(next.Backends)
	next.Epoch++
	f(&next)
	st.state.Store(&next)
	st.changed.Notify()
}

// begin starts a failover in the given phase, which leaves the cluster without a primary.
func (st *fakeCluster) begin(phase cluster.Phase) {
	st.change(func(s *cluster.State) {
		s.Operation = &cluster.Operation{ID: 1, Kind: cluster.Failover, Phase: phase, Old: s.Primary}
		s.Backend(s.Primary).Role, s.Primary = cluster.RoleUnknown, ""
	})
}

// adopt ends the failover with the named backend as the primary.
func (st *fakeCluster) adopt(name string, timeline uint32) {
	st.change(func(s *cluster.State) {
		s.Operation, s.Primary, s.Timeline = nil, name, timeline
		s.Backend(name).Role = cluster.RolePrimary
	})
}

// testSettings returns default Settings with the given pool configuration and limits.
func testSettings(cfg Config, limits ...Limit) Settings {
	return Settings{Config: cfg, Hold: DefaultHold(), Limits: limits, Trust: 10 * time.Second, Retry: RetryPrimary}
}

// testDeps returns Deps whose notification callbacks do nothing.
func testDeps(st *fakeCluster, connect connector) Deps {
	return Deps{
		Cluster: st, Lease: st, Connect: connect, RequestProbe: func(string) {}, Nudge: func() {}, Waited: func(time.Duration) {},
		GoesOn: func(context.Context, string, uint64) bool { return true }, Log: slog.New(slog.DiscardHandler),
	}
}

type connector = func(context.Context, cluster.Backend, *PrimaryTerm, *Request) (*BackendConn, error)

// testRequest returns a request for user, to a database of the same name.
func testRequest(user string) *Request { return app(user, "") }

// app is like testRequest, but the key includes an application name, so that applications do not share
// connections.
func app(user, name string) *Request {
	key := Key(user + "\x00" + name)
	return NewRequest(Requester{User: User{Name: user, Database: user}, Key: key, Basis: key})
}

// testConn is a reusable connection that implements Socket.
type testConn struct {
	net.Conn
	quiet func() bool
}

func (c *testConn) Quiet() bool { return c.quiet() }

func (*testConn) ServedBy(any) bool { return true }

// newTestConn wraps conn in a BackendConn for the request r.
func newTestConn(conn net.Conn, quiet func() bool, b cluster.Backend, r *Request) *BackendConn {
	return &BackendConn{
		Conn: &testConn{conn, quiet}, Raw: conn, Backend: b.Name, User: r.User.Name, Database: r.User.Database,
		Key: r.Key, Basis: r.Basis, Params: []pgwire.Parameter{{Name: "TimeZone", Value: "UTC"}},
	}
}

// greet sends the single byte with which a fake server shows that it has accepted a connection.
func greet(conn net.Conn) { _, _ = conn.Write([]byte{0}) }

// connectTCP connects to a fake server that calls greet.
func connectTCP(ctx context.Context, b cluster.Backend, t *PrimaryTerm, r *Request) (*BackendConn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", b.Address)
	if err == nil && t != nil {
		conn, err = t.Guard(conn)
	}
	if err == nil {
		_, err = io.ReadFull(conn, make([]byte, 1))
	}
	if err != nil {
		return nil, err
	}
	return newTestConn(conn, socketCheck(conn), b, r), nil
}

// socketCheck returns a function that reports whether conn is open and has no data to read, using one system
// call that consumes nothing. The function is not safe for concurrent use.
func socketCheck(conn net.Conn) func() bool {
	rc, err := conn.(syscall.Conn).SyscallConn()
	if err != nil {
		return func() bool { return false }
	}
	quiet := false
	fds := make([]unix.PollFd, 1)
	look := func(fd uintptr) {
		fds[0] = unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}
		n, err := unix.Poll(fds, 0)
		for err == unix.EINTR {
			n, err = unix.Poll(fds, 0)
		}
		quiet = n == 0 && err == nil
	}
	return func() bool {
		quiet = false
		return rc.Control(look) == nil && quiet
	}
}

// advance moves the clock of the caller's synctest bubble forward and waits until all work that became due is
// done. It panics outside a bubble.
func advance(d time.Duration) {
	synctest.Wait()
	<-time.After(d)
	synctest.Wait()
}

func tcpPair(t *testing.T) (server, client net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if client, err = net.Dial("tcp", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if server, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close(); server.Close() })
	return server, client
}
