package failover

import (
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

func TestRestartOfStandbyEnds(t *testing.T) {
	const (
		done      = "restart standby h2 off"
		taken     = done + ": the server was taken out of service"
		noPrimary = done + ": the primary is down or is being replaced"
		stopped   = done + ": the server is not running; see its server log; set status h2 down..."
	)
	ordered := opHealthy.operator("restart h2")
	updated := opHealthy.apply(cluster.Command{Kind: cluster.KindRestartStandby, Backend: "h2", Cause: &cause.Cause{Code: cause.Updated}})
	restarted := ordered.server("h2", "standby restart")
	checkOpStep(t, finishStandbyRestart, []opCase{
		{"the restarted standby streams", restarted, done},
		{"it has not been restarted yet", ordered, ""},
		{"only the primary is restarted", opHealthy.operator("restart h1"), ""},
		{"its probes fail", restarted.unready("h2"), ""},
		{"the probes date from before its start", ordered.server("h2", "starting restart").probed("h2", "standby"), ""},
		{"it does not stream", restarted.probed("h2", "standby idle"), ""},
		{"it is delayed", ordered.server("h2", "standby restart delayed").probed("h2", "standby idle"), ""},
		{"it is delayed after an update", updated.server("h2", "standby restart delayed").probed("h2", "standby idle"), done},
		{"it does not stream after an update", updated.server("h2", "standby restart").probed("h2", "standby idle"), ""},
		{"the restart has failed", ordered.server("h2", "standby restart=failed"), done + ": it did not work"},
		{"an earlier one has failed", ordered.server("h2", "standby restart=failed").report("h2", func(r *cluster.Report) { r.Local.Restart.Request-- }), ""},
		{"the server is stopped", ordered.server("h2", "stopped"), stopped},
		{"its data is missing", ordered.server("h2", "missing"), stopped},
		{"it is stopped and detached", ordered.server("h2", "stopped").operator("detach h2"), taken},
		{"it is stopped and quarantined", ordered.server("h2", "stopped").status("h2", cluster.StatusQuarantined), taken},
		{"it is removed", ordered.operator("remove h2"), taken},
		{"another tool manages the servers", ordered.input(func(in *Input) { in.Mode = ModeExternal }), taken},
		{"the primary is down", ordered.status("h1", cluster.StatusDown), noPrimary},
		{"a switchover has begun", ordered.operator("promote h3").after(time.Second), noPrimary},
	})
}

func TestRestartNamesItsServer(t *testing.T) {
	checkOpRule(t, func(p *pass) []bool { return []bool{p.restarting("h1"), p.restarting("h2")} }, []opCase{
		{"nothing is restarted", opHealthy, "[false false]"},
		{"the standby is restarted", opHealthy.operator("restart h2"), "[false true]"},
		{"the primary is restarted", opHealthy.operator("restart h1"), "[true false]"},
		{"it is replaced", opHealthy.operator("promote h2"), "[false false]"},
	})
}
