package watchdog

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// raftTimeout bounds one exchange of raft, and the connecting for it. A connection
// that a partition has frozen is given up after it, so that a healed one is found.
const raftTimeout = time.Second

// raftHandshake is the first message on a connection for raft, sent by who dials. raft
// itself does not check whom it asks for a vote: without the handshake a member that lost
// its disk would vote in the name of its former self.
type raftHandshake struct {
	To      string `json:"to"`      // id of the server that is meant
	Cluster string `json:"cluster"` // that the dialer belongs to
}

// maxRaftHandshake bounds a handshake, in bytes. Its length stands before it, in two bytes.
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
		return g, fmt.Errorf("read handshake: %d bytes", n)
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

// streams is raft's network: the connections of its protocol that the listener let
// in, and those that it dials.
type streamLayer struct {
	in             *connQueue
	address        raft.ServerAddress // of this server, as the others know it
	dial           dialFunc
	dialing        context.Context // ends attempts to connect with stopDialing
	stopDialing    context.CancelFunc
	clusterID      func() string             // that this server belongs to; "" none yet
	checkHandshake func(raftHandshake) error // of an incoming connection: whether it is for this server
	dialed         connSet
}

// Accept implements raft.StreamLayer. A dialer that is mistaken is turned away by
// raftConn when raft reads from it first.
func (s *streamLayer) Accept() (net.Conn, error) {
	c, err := s.in.Accept()
	if err != nil {
		return nil, err
	}
	return &raftConn{Conn: c, check: s.checkHandshake}, nil
}

// Close implements raft.StreamLayer. The port belongs to the listener, and so does
// what came in by it.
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

// raftConn reads the handshake before anything else. It has one reader.
type raftConn struct {
	net.Conn
	check func(raftHandshake) error // nil: done
}

// Read implements net.Conn.
func (c *raftConn) Read(b []byte) (int, error) {
	if c.check != nil {
		if err := c.handshake(); err != nil {
			c.Close()
			return 0, io.EOF // raft logs any other error of a connection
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

// address is a server's address as a net.Addr.
type raftAddr string

// Network implements net.Addr.
func (raftAddr) Network() string { return "pgproxy" }

// String implements net.Addr.
func (a raftAddr) String() string { return string(a) }

// dial connects to a member: where the file says that it is, else at hostport,
// where raft knows it.
func (w *Watchdog) dial(ctx context.Context, member, hostport, protocol string) (net.Conn, error) {
	if m := w.cfg.member(member); m != nil {
		hostport = m.Address
	}
	if w.deps.Identity == nil || hostport == "" {
		return nil, errors.New("this member is alone")
	}
	conn, err := w.dialer(ctx, "tcp", hostport)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", member, err)
	}
	c := tls.Client(conn, w.deps.Identity.ClientTLS(protocol))
	if err := c.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, fmt.Errorf("connect to %s at %s: %w", member, hostport, err)
	}
	return c, nil
}
