package pcp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"
)

func TestAddActivity(t *testing.T) {
	const old, young = time.Hour, time.Millisecond
	waits := func(event string, blockers ...uint32) Activity {
		return Activity{State: "active", Age: old, WaitType: "Lock", Wait: event, Statement: "waiter", Lock: &LockWait{Blockers: blockers}}
	}
	holds := func(age time.Duration) Activity {
		return Activity{State: "idle in transaction", Age: age, Statement: "holder"}
	}
	type processes = map[uint32]Activity
	for _, tt := range []struct {
		name, runsOn string
		primary      processes // nil if the server does not respond
		want         string    // RunsOn, WaitsFor, Statement, BlockedBy, and the names of RootBlockers
	}{
		{"blocker on another member", "h1", processes{1: waits("relation", 2), 2: holds(old)}, "h1 lock waiter [h2/8] [h2/8]"},
		{"member of 1.5.0", "", processes{1: waits("relation", 2), 2: holds(old)}, "h1 lock waiter [h2/8] [h2/8]"},
		{"chain through a direct connection", "h1", processes{1: waits("relation", 3), 3: waits("relation", 2), 2: holds(old)}, "h1 lock waiter [pid 3] [h2/8]"},
		{"holders first", "h1", processes{1: waits("relation", 0, 2, 3), 2: waits("relation", 3), 3: holds(old)}, "h1 lock waiter [pid 3 prepared h2/8] [pid 3 prepared]"},
		{"deadlock", "h1", processes{1: waits("tuple", 2), 2: waits("tuple", 1)}, "h1 lock waiter [h2/8] []"},
		{"blocker whose wait is not traced", "h1", processes{1: waits("tuple", 2), 2: {WaitType: "Lock"}}, "h1 lock waiter [h2/8] []"},
		{"blocker that may serve another session", "h1", processes{1: waits("relation", 2), 2: holds(young)}, "h1 lock waiter [] []"},
		{"busy holder of an advisory lock", "h1", processes{1: waits("advisory", 2), 2: holds(young)}, "h1 lock waiter [h2/8] [h2/8]"},
		{"process that may serve another session", "h1", processes{1: holds(young)}, "h1  own [] []"},
		{"no response", "h1", nil, "h1  own [] []"},
	} {
		all := []Session{
			{Member: "h1", ID: 7, State: "active", Backend: "h1 h2", ServerPIDs: []uint32{1, 2}, RunsOn: tt.runsOn, Statement: "own"},
			{Member: "h2", ID: 8, State: "idle", Backend: "h1", ServerPIDs: []uint32{2}},
		}
		d := Deps{Logger: slog.New(slog.DiscardHandler), Activity: func(_ context.Context, backend string, _ []uint32) (processes, error) {
			switch {
			case backend == "h2":
				return processes{2: {State: "idle", Age: old, Statement: "earlier read"}}, nil
			case tt.primary == nil:
				return nil, errors.New("timeout")
			}
			return tt.primary, nil
		}}
		d.addActivity(t.Context(), all, time.Now().Add(-time.Second))
		var roots []string
		for _, b := range all[0].RootBlockers {
			roots = append(roots, b.Name())
		}
		if s := all[0]; fmt.Sprintf("%s %s %s %v %v", s.RunsOn, s.WaitsFor, s.Statement, s.BlockedBy, roots) != tt.want {
			t.Errorf("%s: the session is %+v, want %q", tt.name, s, tt.want)
		}
	}
}
