package failover

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

func TestUpdateRestartsServers(t *testing.T) {
	outdated := opHealthy.server("h2", "standby update")
	ordered := opHealthy.apply(cluster.Command{Kind: cluster.KindRestartStandby, Backend: "h2", Cause: &cause.Cause{Code: cause.Updated}})
	restarted := ordered.apply(cluster.Command{Kind: cluster.KindRestartStandby, Backend: "h2", Off: true})
	checkOpStep(t, restartUpdatedServers, []opCase{
		{"a standby runs a replaced program", outdated, "restart standby h2..."},
		{"another tool manages the servers", outdated.input(func(in *Input) { in.Mode = ModeExternal }), ""},
		{"a new leader lacks a report", outdated.elected("h3"), ""},
		{"the restarted standby is up", restarted.status("h2", cluster.StatusUp), "restart off"},
		{"it is not up yet", restarted, ""},
		{"it is delayed, and its restart has not ended", ordered.server("h2", "standby delayed"), ""},
		{"the run is an operator's", opHealthy.apply(cluster.Command{Kind: cluster.KindRestart, Due: []string{"h2"}}), ""},
	})
}
