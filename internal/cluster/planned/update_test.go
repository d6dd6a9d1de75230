package planned

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// updatedCluster has the primary h1 and two streaming standbys. All three are ready for their restart.
type updatedCluster struct {
	*cluster.State
	reports    cluster.Reports
	h1, h2, h3 *cluster.Local
}

func newUpdatedCluster() *updatedCluster {
	v := viewOf("h2", "h3")
	for _, r := range v.Reports {
		r.Local.Streamed, r.Local.Update = 1, &cluster.Update{Ready: true}
	}
	return &updatedCluster{v.State, v.Reports, v.agent("h1"), v.agent("h2"), v.agent("h3")}
}

// raise leaves only the primary outdated, with a limit of 200 in its files. h2 and h3 run with the given values.
func (c *updatedCluster) raise(h2, h3 uint64) {
	c.h1.Limits = []cluster.Limit{{Name: "max_connections", Running: 100, Configured: 200}}
	c.h2.Update, c.h2.Limits, c.h3.Update, c.h3.Limits = nil, []cluster.Limit{{Running: h2}}, nil, []cluster.Limit{{Running: h3}}
}

func TestPlanUpdate(t *testing.T) {
	type C = *updatedCluster
	now, failed := time.Unix(1e9, 0), &cluster.Restart{ID: 5, Request: 5, Updated: "h2", Failed: "broken"}
	newPrimary := []cluster.Event{{Epoch: 7, Kind: cluster.EventPrimary, Backend: "h1"}}
	const stopped, unfinished = "the restart of h2 has failed", "a run of pgproxy restart is unfinished"
	for _, tt := range []struct {
		name   string
		change func(C)
		want   string // Next or Obstacle
	}{
		{"all at once", func(C) {}, "h2"},
		{"disconnected", func(c C) { c.h3.Streamed, c.Backends[2].Status = 0, cluster.StatusDown }, "h3"},
		{"only the primary", func(c C) { c.h2.Update, c.h3.Update = nil, nil }, "h1"},
		{"absent and detached", func(c C) { c.reports["h2"], c.Backends[2].Status = cluster.Reported{}, cluster.StatusDetached }, "h1"},
		{"stopped", func(c C) { c.h2.Server = cluster.ServerStopped }, "h3"},
		{"unchecked", func(c C) { c.h3.Update = &cluster.Update{} }, ""},
		{"one installs", func(c C) { c.h2.Update = &cluster.Update{Installing: true} }, "h3"},
		{"the last installs", func(c C) { c.h2.Update, c.h3.Update = nil, &cluster.Update{Installing: true} }, "a package manager is still running on h3"},
		{"key", func(c C) { c.h2.Update, c.h3.Update = nil, &cluster.Update{Off: true} }, "failover.restart_after_update is false on h3"},
		{"failed check", func(c C) { c.h1.Update = &cluster.Update{Fault: "broken"} }, "h1 would not start again"},
		{"failover off", func(c C) { c.FailoverOff = true }, "failover is off"},
		{"pause", func(c C) { c.Paused = &cluster.Pause{} }, "the primary is paused"},
		{"operation", func(c C) { c.Operation = &cluster.Operation{} }, ""},
		{"rebuild", func(c C) { c.Backends[2].Recovery = &cluster.Recovery{} }, "h3 is being rebuilt"},
		{"rewind", func(c C) { c.h3.Task = "rewind" }, "the agent of h3 is busy"},
		{"undone setting", func(c C) { c.h2.Update, c.h2.Shared.Rejected = nil, []cluster.Rejection{{Step: cluster.RejectedStart}} }, "h2 does not start with a shared setting"},
		{"full disk", func(c C) { c.h1.Storage = "full" }, "h1 cannot write its files"},
		{"delayed with a spare", func(c C) { c.h2.Delayed, c.Sync = true, cluster.Sync{Num: 1, Standbys: []string{"h2"}} }, "h2"},
		{"delayed and needed", func(c C) { c.h2.Delayed, c.Sync = true, cluster.Sync{Num: 2, Standbys: []string{"h2", "h3"}} }, "commits depend on the delayed standby h2"},
		{"operator's run", func(c C) { c.Restart = &cluster.Restart{Since: now} }, unfinished},
		{"forgotten run", func(c C) { c.Restart = &cluster.Restart{Due: []string{"h3"}} }, "h2"},
		{"old failed run", func(c C) { c.Restart, c.Backends[2].Status = &cluster.Restart{Due: []string{"h3"}}, cluster.StatusDown }, unfinished},
		{"raised limit", func(c C) { c.raise(100, 200) }, "it would raise max_connections on the primary before h2 has that value"},
		{"unknown limit", func(c C) { c.raise(200, 200); c.h3.Limits = nil }, "it would raise max_connections on the primary before h3 has that value"},
		{"raised on the standbys", func(c C) { c.raise(200, 200) }, "h1"},
		{"raised, and a standby is outdated", func(c C) { c.raise(100, 100); c.h3.Update = &cluster.Update{Ready: true} }, "h3"},
		{"cannot reconnect", func(c C) { c.h2.Update, c.h3.Update, c.h3.Readiness = nil, nil, lacking(cluster.CanFollow, "h1") }, "h3 could not follow h1"},
		{"the old program refuses logins", func(c C) {
			c.h2.Update, c.h3.Update, c.h3.Readiness, c.h1.Readiness = nil, nil, lacking(cluster.CanFollow, "h1"), lacking(cluster.AllAbilities, "")
		}, "h1"},
		{"failed", func(c C) { c.Restart = failed }, stopped},
		{"repaired", func(c C) { c.Restart, c.h2.Update = failed, nil }, "h3"},
		{"failed and detached", func(c C) { c.Restart, c.Backends[1].Status = failed, cluster.StatusDetached }, "h3"},
		{"interrupted by a failover", func(c C) { c.Restart, c.Events = failed, newPrimary }, "h2"},
		{"failed before a failover", func(c C) {
			c.Restart, c.Events, c.h2.Update, c.h2.Server = failed, newPrimary, nil, cluster.ServerStopped
		}, stopped},
		{"primary did not stop", func(c C) { c.Restart, c.Events = &cluster.Restart{ID: 5, Updated: "h1"}, newPrimary }, "the restart of h1 has failed"},
	} {
		c := newUpdatedCluster()
		tt.change(c)
		if got := (View{Now: now, State: c.State, Reports: c.reports}).PlanUpdate(); got.Next+got.Obstacle != tt.want {
			t.Errorf("%s: PlanUpdate = %+v, want %q", tt.name, got, tt.want)
		}
	}
}
