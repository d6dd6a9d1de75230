package watchdog

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"
)

// TestRaftWarningsRepeat checks that an isolated member logs one warning for each peer, not one for each
// election.
func TestRaftWarningsRepeat(t *testing.T) {
	var said strings.Builder
	raft, refused := newRaftLogger(slog.New(slog.NewTextHandler(&said, nil))), errors.New("connection refused")
	for n := range uint64(10) {
		for _, peer := range []string{"h2", "h3"} {
			raft.Error("failed to make requestVote RPC", "target", peer, "error", refused, "term", n)
			raft.Error("failed to heartbeat to", "peer", peer, "backoff time", time.Duration(n), "error", refused)
		}
	}
	if lines := strings.Count(said.String(), "\n"); lines != 4 {
		t.Errorf("%d lines, want 4:\n%s", lines, &said)
	}
}
