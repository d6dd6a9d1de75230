package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/pcp"
)

func TestPlannedChangeNotes(t *testing.T) {
	const all = "--lose-unlogged --lose-slots reconnect hot_standby_feedback"
	topics := regexp.MustCompile(strings.ReplaceAll(all, " ", "|"))
	fresh := &configs.Config{DataDir: t.TempDir(), Failover: failover.Config{Mode: failover.ModeManaged}, Agent: new(agent.Config)}
	if notes := plannedChangeNotes(fresh, nil); notes != nil {
		t.Errorf("a new host gets the notes %q, want none", notes)
	}
	used := writeFiles(t, map[string]string{"raft.db": ""})
	for name, tt := range map[string]struct {
		mode    failover.Mode
		slots   cluster.SlotMode
		running *pcp.Running
		want    string
	}{
		"no member runs":             {failover.ModeManaged, "", nil, all},
		"a member of 1.5.0 runs":     {failover.ModeManaged, "", &pcp.Running{}, all},
		"another member has 1.5.0":   {failover.ModeManaged, "", &pcp.Running{Format: cluster.Release150}, all},
		"all members have 1.6.0":     {failover.ModeManaged, "", &pcp.Running{Format: cluster.Release160}, ""},
		"logical_slots is flagged":   {failover.ModeManaged, cluster.SlotsFlagged, nil, "--lose-unlogged --lose-slots"},
		"logical_slots is off":       {failover.ModeManaged, cluster.SlotsOff, nil, "--lose-unlogged"},
		"pgproxy promotes no server": {failover.ModeExternal, "", nil, ""},
	} {
		c := &configs.Config{DataDir: used, Failover: failover.Config{Mode: tt.mode, LogicalSlots: tt.slots}, Agent: new(agent.Config)}
		notes := strings.Join(plannedChangeNotes(c, tt.running), "\n")
		if got := strings.Join(topics.FindAllString(notes, -1), " "); got != tt.want {
			t.Errorf("%s: the notes name %q, want %q:\n%s", name, got, tt.want, notes)
		}
	}
}
