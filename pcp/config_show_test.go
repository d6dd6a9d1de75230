package pcp

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/clustertest"
)

// TestShowSettingKeptOnForSlots checks the note on a shared value that the agents of the standbys override.
func TestShowSettingKeptOnForSlots(t *testing.T) {
	f := newFixture(t)
	for _, c := range []struct {
		value     string
		protected bool
		want      string
	}{
		{"off", true, "stays on for logical slots on h2, h3 (see pgproxy slots)"},
		{"on", true, ""},
		{"off", false, ""},
	} {
		state := *f.log.State()
		state.Logical = &cluster.Logical{Slots: []cluster.LogicalSlot{{Name: "cdc", Protected: c.protected}}}
		f.deps.Cluster = clustertest.NewLog(state)
		shown := f.deps.sharedConfig(t.Context(), &cluster.Shared{Values: map[string]string{"postgresql.hot_standby_feedback": c.value}}, false)
		if got := strings.Join(shown.Values[0].Notes(), "; "); got != c.want {
			t.Errorf("%s, protected slot %t: the notes are %q, want %q", c.value, c.protected, got, c.want)
		}
	}
}
