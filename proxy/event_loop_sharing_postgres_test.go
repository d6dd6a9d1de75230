package proxy

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/loops"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestSessionsUseSeveralLoops checks that the sessions of a test with the default configuration run on three event
// loops, and that one server connection can serve all of them.
func TestSessionsUseSeveralLoops(t *testing.T) {
	t.Setenv(loops.Variable, "")
	t.Setenv(movesVariable, "1h")
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Pool.Mode, cfg.Pool.Size = pool.Transaction, 1 })
	processes := map[string]int{}
	for range 9 { // the listener and the server connection also count as the load of a loop
		processes[value(t, l.client(), "SELECT pid FROM pg_stat_activity WHERE usename = 'app' AND state = 'active'")]++
	}
	sessions := map[int]int{}
	for _, s := range l.all() {
		sessions[s.client.loop.Load().index]++
	}
	if len(sessions) != 3 || len(processes) != 1 {
		t.Errorf("the sessions use the loops %v and the server processes %v, want 3 loops and 1 process", sessions, processes)
	}
}
