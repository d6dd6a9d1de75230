package cluster

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cause"
)

// updatedCluster has the primary h1 and two streaming standbys. All three are ready for their restart.
type updatedCluster struct {
	State
	reports    Reports
	h1, h2, h3 *Local
}

func newUpdatedCluster() *updatedCluster {
	c := &updatedCluster{State: State{Epoch: 9, Format: Format, Primary: "h1"}, reports: Reports{}}
	add := func(name string, role Role, server ServerState) *Local {
		l := &Local{Backend: name, Server: server, Streamed: 1, Update: &Update{Ready: true}}
		c.Backends = append(c.Backends, Backend{Name: name, Agent: name, Status: StatusUp, Role: role})
		c.reports[name] = Reported{Report: Report{Local: l}}
		return l
	}
	c.h1, c.h2, c.h3 = add("h1", RolePrimary, ServerPrimary), add("h2", RoleStandby, ServerStandby), add("h3", RoleStandby, ServerStandby)
	return c
}

func TestPlanUpdate(t *testing.T) {
	type C = *updatedCluster
	now, failed := time.Unix(1e9, 0), &Restart{ID: 5, Request: 5, Updated: "h2", Failed: "broken"}
	newPrimary := []Event{{Epoch: 7, Kind: EventPrimary, Backend: "h1"}}
	const stopped, unfinished = "the restart of h2 has failed", "a run of pgproxy restart is unfinished"
	for _, tt := range []struct {
		name   string
		change func(C)
		want   string // Next or Obstacle
	}{
		{"all at once", func(C) {}, "h2"},
		{"disconnected", func(c C) { c.h3.Streamed, c.Backends[2].Status = 0, StatusDown }, "h3"},
		{"only the primary", func(c C) { c.h2.Update, c.h3.Update = nil, nil }, "h1"},
		{"absent and detached", func(c C) { c.reports["h2"], c.Backends[2].Status = Reported{}, StatusDetached }, "h1"},
		{"stopped", func(c C) { c.h2.Server = ServerStopped }, "h3"},
		{"unchecked", func(c C) { c.h3.Update = &Update{} }, ""},
		{"one installs", func(c C) { c.h2.Update = &Update{Installing: true} }, "h3"},
		{"the last installs", func(c C) { c.h2.Update, c.h3.Update = nil, &Update{Installing: true} }, "a package manager is still running on h3"},
		{"key", func(c C) { c.h2.Update, c.h3.Update = nil, &Update{Off: true} }, "failover.restart_after_update is false on h3"},
		{"failed check", func(c C) { c.h1.Update = &Update{Fault: "broken"} }, "h1 would not start again"},
		{"failover off", func(c C) { c.FailoverOff = true }, "failover is off"},
		{"pause", func(c C) { c.Paused = &Pause{} }, "the primary is paused"},
		{"old member", func(c C) { c.Format = Release120 }, "not all members run release 1.3.0"},
		{"operation", func(c C) { c.Operation = &Operation{} }, ""},
		{"rebuild", func(c C) { c.Backends[2].Recovery = &Recovery{} }, "h3 is being rebuilt"},
		{"rewind", func(c C) { c.h3.Task = "rewind" }, "the agent of h3 is busy"},
		{"undone setting", func(c C) { c.h2.Update, c.h2.Shared.Rejected = nil, []Rejection{{Step: RejectedStart}} }, "h2 does not start with a shared setting"},
		{"full disk", func(c C) { c.h1.Storage = "full" }, "h1 cannot write its files"},
		{"delayed with a spare", func(c C) { c.h2.Delayed, c.Sync = true, Sync{Num: 1, Standbys: []string{"h2"}} }, "h2"},
		{"delayed and needed", func(c C) { c.h2.Delayed, c.Sync = true, Sync{Num: 2, Standbys: []string{"h2", "h3"}} }, "commits depend on the delayed standby h2"},
		{"operator's run", func(c C) { c.Restart = &Restart{Since: now} }, unfinished},
		{"forgotten run", func(c C) { c.Restart = &Restart{Due: []string{"h3"}} }, "h2"},
		{"old failed run", func(c C) { c.Restart, c.Backends[2].Status = &Restart{Due: []string{"h3"}}, StatusDown }, unfinished},
		{"failed", func(c C) { c.Restart = failed }, stopped},
		{"repaired", func(c C) { c.Restart, c.h2.Update = failed, nil }, "h3"},
		{"failed and detached", func(c C) { c.Restart, c.Backends[1].Status = failed, StatusDetached }, "h3"},
		{"interrupted by a failover", func(c C) { c.Restart, c.Events = failed, newPrimary }, "h2"},
		{"failed before a failover", func(c C) { c.Restart, c.Events, c.h2.Update, c.h2.Server = failed, newPrimary, nil, ServerStopped }, stopped},
		{"primary did not stop", func(c C) { c.Restart, c.Events = &Restart{ID: 5, Updated: "h1"}, newPrimary }, "the restart of h1 has failed"},
	} {
		c := newUpdatedCluster()
		tt.change(c)
		if got := c.reports.PlanUpdate(&c.State, now); got.Next+got.Obstacle != tt.want {
			t.Errorf("%s: PlanUpdate = %+v, want %q", tt.name, got, tt.want)
		}
	}
}

// TestUpdateNeedsRelease130 checks that Apply has the same results as release 1.2.0 at that release's level.
func TestUpdateNeedsRelease130(t *testing.T) {
	for _, command := range []Command{
		{Kind: KindRestartStandby, Backend: "h3"},
		{Kind: KindRestartStandby, Backend: "h2", Cause: &cause.Cause{Code: cause.Updated}},
	} {
		for level, want := range map[int]bool{Release120: false, Release130: true} {
			c := newUpdatedCluster()
			c.Format, c.Restart, c.Backends[2].Status = level, &Restart{}, StatusWaiting
			if _, err := Apply(c.State, command); (err == nil) != want {
				t.Errorf("Apply(%v) at level %d returns %v, want success %t", command, level, err, want)
			}
		}
	}
}
