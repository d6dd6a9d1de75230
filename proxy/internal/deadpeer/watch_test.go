package deadpeer

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestUnanswered(t *testing.T) {
	const long = 100_000
	for name, c := range map[string]struct {
		info unix.TCPInfo
		want bool
	}{
		"first data after a pause":       {unix.TCPInfo{Unacked: 1, Last_ack_recv: long, Last_data_recv: long}, false},
		"slow reader during a probe":     {unix.TCPInfo{Probes: 1, Last_ack_recv: long, Last_data_recv: long}, false},
		"slow reader that discards data": {unix.TCPInfo{Retransmits: 9, Last_data_sent: long, Last_ack_recv: long, Last_data_recv: long}, false},
		"peer that still sends":          {unix.TCPInfo{Retransmits: 1, Last_data_sent: 5, Last_ack_recv: long}, false},
		"lost retransmission":            {unix.TCPInfo{Retransmits: 1, Last_data_sent: 5, Last_ack_recv: long, Last_data_recv: long}, true},
		"lost window probes":             {unix.TCPInfo{Probes: 2, Last_data_sent: long, Last_ack_recv: long, Last_data_recv: long}, true},
	} {
		if got := unanswered(&c.info); got != c.want {
			t.Errorf("%s: unanswered() = %v, want %v", name, got, c.want)
		}
	}
}

func TestClosedSocketsAreForgotten(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var w Watch
	for range 20 {
		conn, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		w.Add(conn)
		_ = conn.Close()
	}
	if got := len(w.mu.added); got > 2 {
		t.Errorf("the watch has %d sockets, want at most 2", got)
	}
}

// TestLongKeepaliveKeepsItsProbes checks that the margin does not grow beyond one sweep, which would cut an idle
// connection after fewer probes than listen.keepalive.count.
func TestLongKeepaliveKeepsItsProbes(t *testing.T) {
	const keepalive = time.Hour + 9*10*time.Second
	if got, want := fatalSilence(keepalive), time.Hour+8*10*time.Second; got <= want {
		t.Errorf("fatalSilence(%v) = %v, want more than %v, the time of the last probe", keepalive, got, want)
	}
}
