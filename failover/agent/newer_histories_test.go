package agent

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestRemoveNewerHistories checks that a newer timeline counts as foreign only while no promotion can have created it.
func TestRemoveNewerHistories(t *testing.T) {
	for name, c := range map[string]struct {
		state   *cluster.State
		removes bool
	}{
		"stable":     {&cluster.State{Primary: "h1", Timeline: 10}, true},
		"no primary": {&cluster.State{Timeline: 10}, false},
		"switchover": {&cluster.State{Primary: "h1", Timeline: 10, Operation: &cluster.Operation{}}, false},
	} {
		a := idleAgent(t)
		a.deps.State = func() *cluster.State { return c.state }
		wal := filepath.Join(a.server.DataDir(), "pg_wal")
		own, newer := wal+"/0000000A.history", wal+"/0000000B.history"
		if err := errors.Join(os.MkdirAll(wal, 0o700), os.WriteFile(own, nil, 0o600), os.WriteFile(newer, nil, 0o600)); err != nil {
			t.Fatal(err)
		}
		if removed, err := a.removeNewerHistories(); removed != c.removes || err != nil {
			t.Errorf("%s: removeNewerHistories() = %t, %v, want %t", name, removed, err, c.removes)
		}
		if got, want := [2]bool{disk.Exists(own), disk.Exists(newer)}, [2]bool{true, !c.removes}; got != want {
			t.Errorf("%s: the own and the newer history exist: %v, want %v", name, got, want)
		}
	}
}
