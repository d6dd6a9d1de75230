package backend

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

func TestDescends(t *testing.T) {
	state := &cluster.State{Timeline: 3, History: []cluster.Fork{{Timeline: 1, End: 100}}}
	now := auth.Sighting{SystemID: 7, Timeline: 3, LSN: 500, Primary: "b"}
	for then, want := range map[auth.Sighting]bool{
		{}: false,
		{SystemID: 7, Timeline: 3, LSN: 500, Primary: "b"}:             true,
		{SystemID: 7, Timeline: 3, LSN: 400}:                           false, // the standby may have had WAL that the primary has lost
		{SystemID: 7, Timeline: 3, LSN: 400, Primary: "b", Started: 1}: false, // a snapshot that has written more WAL
		{SystemID: 8, Timeline: 3, LSN: 400, Primary: "b"}:             false, // a restored dump
		{SystemID: 7, Timeline: 3, LSN: 501, Primary: "b"}:             false, // a restored snapshot
		{SystemID: 7, Timeline: 3, LSN: 400, Primary: "a"}:             false, // a copy at another address
		{SystemID: 7, Timeline: 1, LSN: 100, Primary: "a"}:             true,
		{SystemID: 7, Timeline: 1, LSN: 101, Primary: "a"}:             false, // lost in the failover
		{SystemID: 7, Timeline: 2, LSN: 50, Primary: "a"}:              false, // an abandoned timeline
	} {
		if got := descends(&now, &then, state); got != want {
			t.Errorf("descends(%+v, %+v) = %t, want %t", now, then, got, want)
		}
	}
}
