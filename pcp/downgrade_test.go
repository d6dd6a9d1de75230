package pcp

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestDowngradeCommand(t *testing.T) {
	state, reports := &cluster.State{Primary: "h1", Upgrade: &cluster.Upgrade{Old: &cluster.OldVersion{Standby: "h2"}}}, cluster.Reports{}
	for _, name := range []string{"h1", "h2", "h3", "h4"} {
		state.Backends = append(state.Backends, cluster.Backend{Name: name, Agent: name})
		reports[name] = cluster.Reported{Report: cluster.Report{Local: &cluster.Local{Backend: name, OldVersion: map[string]int{"h2": 15, "h3": 15}[name]}}}
	}
	for _, c := range []struct {
		present, node string
		hostOff       bool
		want          string
	}{
		{"h2 h3 h4", "h2", true, "[h2 h3] <nil>"},
		{"h3 h4", "h3", true, "pgproxy detach h2"},
		{"h2 h3 h4", "h2", false, "PostgreSQL 15, and discards every commit"},
		{"h1 h2 h3", "h2", true, "its host is running"},
		{"h2 h3 h4", "h3", true, "promote h2"},
		{"h2 h3 h4", "h4", true, "no data of the old version"},
	} {
		command, err := downgradeCommand(state, reports, strings.Fields(c.present), c.node, c.hostOff)
		if got := fmt.Sprint(command.Due, err); !strings.Contains(got, c.want) {
			t.Errorf("%+v: got %q, want %q", c, got, c.want)
		}
	}

	state.SystemID, state.Backends[1].Rebuild = 8, true
	*reports["h2"].Local = cluster.Local{Backend: "h2", Server: cluster.ServerStandby, SystemID: 8}
	present := []string{"h2", "h3"}
	if c, err := downgradeCommand(state, reports, present, "h2", false); c.Kind != cluster.KindAcceptLoss || !c.Override || err != nil {
		t.Errorf("a linked standby gets %+v (%v), want the loss accepted with Override", c, err)
	}
	for _, node := range present {
		if _, err := downgradeCommand(state, reports, present, node, true); !strings.Contains(fmt.Sprint(err), "h2 has every commit") {
			t.Errorf("the return to %s gives %v, want the advice to promote the linked h2", node, err)
		}
	}
}
