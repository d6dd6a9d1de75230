package watchdog

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
)

// raftTimeout limits each Raft RPC and each attempt to open a Raft connection. A connection that stalls in a
// network partition is dropped after this time, so that Raft reconnects soon after the partition heals.
const raftTimeout = time.Second

// raftHandshake is the first message that the dialing side sends on a Raft connection. Raft itself does not
// check which server responds to a vote request. Without the handshake, a member that lost its disk could
// vote under its former ID.
type raftHandshake struct {
	To      string `json:"to"`      // Raft server ID of the intended recipient
	Cluster string `json:"cluster"` // ID of the sender's cluster
}

// maxRaftHandshake is the maximum size of a handshake, in bytes. A two-byte length precedes the handshake.
const maxRaftHandshake = 1024

func (g raftHandshake) write(w io.Writer) error {
	body, err := json.Marshal(g)
	if err != nil {
		return fmt.Errorf("encode handshake: %w", err)
	}
	out := binary.BigEndian.AppendUint16(nil, uint16(len(body)))
	_, err = w.Write(append(out, body...))
	return err
}

func readRaftHandshake(r io.Reader) (raftHandshake, error) {
	var g raftHandshake
	var length [2]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return g, fmt.Errorf("read handshake: %w", err)
	}
	n := binary.BigEndian.Uint16(length[:])
	if n > maxRaftHandshake {
		return g, fmt.Errorf("read handshake: length of %d bytes exceeds the limit", n)
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(r, body); err != nil {
		return g, fmt.Errorf("read handshake: %w", err)
	}
	if err := json.Unmarshal(body, &g); err != nil {
		return g, fmt.Errorf("read handshake: %w", err)
	}
	return g, nil
}

// streamLayer implements raft.StreamLayer. It takes incoming Raft connections from the listener and dials
// outgoing ones.
type streamLayer struct {
	in          *connQueue
	address     raft.ServerAddress // Raft address that this server advertises
	dial        dialFunc
	dialing     context.Context // context for dialing; canceled by stopDialing
	stopDialing context.CancelFunc
	clusterID   func() string // returns this server's cluster ID, or "" if it has none yet
	// checkHandshake returns an error if an incoming connection is not meant for this server.
	checkHandshake func(raftHandshake) error
	dialed         connSet
}

// Accept implements raft.StreamLayer. The handshake is checked later, on Raft's first read from the
// connection.
func (s *streamLayer) Accept() (net.Conn, error) {
	c, err := s.in.Accept()
	if err != nil {
		return nil, err
	}
	return &raftConn{Conn: c, check: s.checkHandshake}, nil
}

// Close implements raft.StreamLayer. It closes the outgoing connections. The listener closes the port and the
// incoming connections.
func (s *streamLayer) Close() error {
	s.stopDialing()
	s.dialed.close()
	return s.in.Close()
}

// Addr implements raft.StreamLayer.
func (s *streamLayer) Addr() net.Addr { return raftAddr(s.address) }

// Dial implements raft.StreamLayer.
func (s *streamLayer) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(s.dialing, timeout)
	defer cancel()
	id, hostport := splitAddress(to)
	c, err := s.dial(ctx, nameOf(id), hostport, protocolRaft)
	if err != nil {
		return nil, err
	}
	err = errors.Join(
		c.SetWriteDeadline(time.Now().Add(timeout)),
		raftHandshake{To: id, Cluster: s.clusterID()}.write(c),
		c.SetWriteDeadline(time.Time{}))
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("send handshake to %s: %w", to, err)
	}
	if c = s.dialed.add(c); c == nil {
		return nil, net.ErrClosed
	}
	return c, nil
}

// raftConn is an incoming Raft connection that reads and checks the handshake on the first Read. Only one
// goroutine may read from it.
type raftConn struct {
	net.Conn
	check func(raftHandshake) error // nil after the handshake has been checked
}

// Read implements net.Conn.
func (c *raftConn) Read(b []byte) (int, error) {
	if c.check != nil {
		if err := c.handshake(); err != nil {
			c.Close()
			return 0, io.EOF // Raft would log any error other than io.EOF
		}
		c.check = nil
	}
	return c.Conn.Read(b)
}

func (c *raftConn) handshake() error {
	if err := c.SetReadDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return err
	}
	g, err := readRaftHandshake(c.Conn)
	if err != nil {
		return err
	}
	if err := c.check(g); err != nil {
		return err
	}
	return c.SetReadDeadline(time.Time{})
}

// raftAddr is a Raft server address that implements net.Addr.
type raftAddr string

// Network implements net.Addr.
func (raftAddr) Network() string { return "pgproxy" }

// String implements net.Addr.
func (a raftAddr) String() string { return string(a) }

// raftPoolSize is the number of idle connections that Raft keeps to each member.
const raftPoolSize = 3

// repeatingTransport immediately repeats a Raft request whose connection this member has aborted, because its
// link was overtaken. Raft would wait before each new attempt, and the leader would step down meanwhile. Raft
// tolerates requests that arrive twice.
type repeatingTransport struct {
	*raft.NetworkTransport
	leads func(term uint64) bool
}

// Raft doubles its pause after each failure to replicate, up to 10 s, and a member that lacks an entry gets no lease. A
// request to a silent member is therefore repeated every replicationPause, and fails only after replicationPatience.
const (
	replicationPause    = 100 * time.Millisecond
	replicationPatience = 2 * time.Second
)

// repeatIfAborted calls send, and calls it again as long as it finds aborted connections in Raft's pool.
func repeatIfAborted(send func() error) error {
	err := send()
	// Compare the text, because Raft's encoder does not wrap errors.
	for i := 0; i <= raftPoolSize && err != nil && strings.Contains(err.Error(), net.ErrClosed.Error()); i++ {
		err = send()
	}
	return err
}

// AppendEntries implements raft.Transport.
func (t repeatingTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse) error {
	heartbeat := q.PrevLogEntry == 0 && len(q.Entries) == 0
	for began := time.Now(); ; time.Sleep(replicationPause) {
		// In a silence, Raft keeps sending for seconds after the leader has stepped down. A member that received such a
		// request would follow that leader again, and reject the next round of votes.
		if !t.leads(q.Term) {
			return raft.ErrLeadershipLost
		}
		err := repeatIfAborted(func() error { return t.NetworkTransport.AppendEntries(id, to, q, a) })
		if err == nil || heartbeat || errors.Is(err, syscall.ECONNREFUSED) || time.Since(began) >= replicationPatience || t.IsShutdown() {
			return err
		}
	}
}

// RequestVote implements raft.Transport.
func (t repeatingTransport) RequestVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestVoteRequest, a *raft.RequestVoteResponse) error {
	return repeatIfAborted(func() error { return t.NetworkTransport.RequestVote(id, to, q, a) })
}

// RequestPreVote implements raft.WithPreVote.
func (t repeatingTransport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, a *raft.RequestPreVoteResponse) error {
	return repeatIfAborted(func() error { return t.NetworkTransport.RequestPreVote(id, to, q, a) })
}
