package pcp

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// TestNodesShowWhoConfirms checks each standby's synchronous state and the time at which it began.
func TestNodesShowWhoConfirms(t *testing.T) {
	start := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	s := cluster.State{Format: cluster.Format, Epoch: 1, Primary: "h1", Timeline: 1, Backends: []cluster.Backend{
		{Name: "h1", Status: cluster.StatusUp, Role: cluster.RolePrimary, Since: start},
		{Name: "h2", Status: cluster.StatusUp, Role: cluster.RoleStandby, Since: start},
		{Name: "h3", Status: cluster.StatusUp, Role: cluster.RoleStandby, Since: start},
	}}
	choose := func(method cluster.SyncMethod, names ...string) cluster.Command {
		rule := cluster.SyncRule{Method: method, Standbys: 1}
		return cluster.Command{Kind: cluster.KindGuarantee, Chosen: &cluster.Chosen{Rule: rule, Num: 1, Names: names}}
	}
	inForce := cluster.Command{Kind: cluster.KindInForce}
	for i, step := range []struct {
		command cluster.Command
		h2, h3  string // sync_state as the primary reports it
		want    string
	}{
		{choose(cluster.SyncFirst, "h2"), "sync", "async", "potential 1, async 0"},
		{inForce, "sync", "async", "sync 2, async 0"},
		{choose(cluster.SyncFirst, "h3"), "async", "sync", "async 3, potential 3"},
		{inForce, "async", "sync", "async 3, sync 4"},
		{choose(cluster.SyncAny, "h2", "h3"), "quorum", "quorum", "quorum 5, quorum 4"},
		{inForce, "quorum", "quorum", "quorum 5, quorum 5"},
	} {
		step.command.Expect, step.command.At = s.Epoch, start.Add(time.Duration(i+1)*time.Second)
		var err error
		if s, err = cluster.Apply(s, step.command); err != nil {
			t.Fatal(err)
		}
		observed := make(map[string]cluster.Observation)
		for name, state := range map[string]string{"h2": step.h2, "h3": step.h3} {
			observed[name] = cluster.Observation{At: start, Alive: true, Ready: true, SyncState: state}
		}
		var got []string
		for _, n := range Nodes(&s, observed)[1:] {
			if n.SyncSince == nil {
				t.Fatalf("after %s: %s is %s, and nobody knows since when", step.command, n.Name, n.SyncState)
			}
			got = append(got, fmt.Sprint(n.SyncState, " ", n.SyncSince.Second()))
		}
		if all := strings.Join(got, ", "); all != step.want {
			t.Errorf("after %s: %s, want %s", step.command, all, step.want)
		}
	}
}
