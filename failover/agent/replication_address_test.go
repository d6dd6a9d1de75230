package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestReplicationAddress checks that a standby streams from the replication address and follows a change of
// it, and that an address of another server is found before a rewind or a rebuild.
func TestReplicationAddress(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1}, "h1")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	second := func(h *host) string { return fmt.Sprintf("localhost:%d", h.server.Port) }
	var address atomic.Value
	address.Store(second(h1))
	h2.replicationAddress = func(string) string { return address.Load().(string) }
	h2.run()
	const streamsFrom = "SELECT count(*) = 1 FROM pg_stat_wal_receiver WHERE status = 'streaming' AND sender_host = "
	h2.waitTrue(streamsFrom + "'localhost'")
	address.Store("")
	h2.waitTrue(streamsFrom + "'127.0.0.1'")
	h2.stop()

	conn, err := h1.agent.server.Connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer query.Close(conn)
	primary, err := Identify(t.Context(), conn.PgConn)
	if err != nil {
		t.Fatal(err)
	}
	probed := func() map[string]cluster.Observation { return map[string]cluster.Observation{"h1": primary} }
	a, state := h2.agent, w.log.State()
	a.deps.Observations = probed
	address.Store(second(h1))
	if err := a.checkSameServer(t.Context(), state.Backend("h1")); err != nil {
		t.Errorf("the right address: %v", err)
	}

	address.Store(second(h2))
	different := func(text string) bool { return strings.Contains(text, "leads to a different server") }
	for name, step := range map[string]func(context.Context, *task, *cluster.Backend) error{"rewind": a.rewind, "rebuild": a.rebuild} {
		if err := step(t.Context(), &task{state: state}, state.Backend("h1")); err == nil || !different(err.Error()) {
			t.Errorf("%s from the wrong address: %v", name, err)
		}
	}
	servers := Servers{Backends: state.Backends, ReplicationAddress: h2.replicationAddress, Identified: probed}
	if lacks, err := Missing(t.Context(), h2.cfg, "h2", a.deps.Password, servers, Bounds{}); err != nil || !slices.ContainsFunc(lacks, different) {
		t.Errorf("the check of the wrong address: %q, %v", lacks, err)
	}

	closed := pgtest.FreePort(t).Address()
	address.Store(closed)
	if lacks := a.newCheck().Lacks(t.Context()); !slices.ContainsFunc(lacks, func(text string) bool { return strings.Contains(text, closed) }) {
		t.Errorf("the check of an unreachable address: %q", lacks)
	}
}
