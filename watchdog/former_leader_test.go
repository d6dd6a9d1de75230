package watchdog

import (
	"io"
	"testing"

	"github.com/hashicorp/raft"
)

// TestFormerLeaderSendsNothing checks that only the heartbeat of the term in which a member leads reaches its peer.
func TestFormerLeaderSendsNothing(t *testing.T) {
	t.Parallel()
	network, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, handshakeTimeout, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	defer network.Close()
	defer network.CloseStreams()
	network.SetHeartbeatHandler(func(rpc raft.RPC) { rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil) })
	transport := repeatingTransport{network, func(term uint64) bool { return term == 7 }}
	for term, want := range map[uint64]bool{6: false, 7: true} {
		var response raft.AppendEntriesResponse
		heartbeat := raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{Addr: []byte("h1")}, Term: term}
		err := transport.AppendEntries("h2", network.LocalAddr(), &heartbeat, &response)
		if response.Success != want || (err == nil) != want {
			t.Errorf("heartbeat of term %d: received = %t with error %v, want %t", term, response.Success, err, want)
		}
	}
}
