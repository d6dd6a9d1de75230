package plan

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestServersStopDuringRestore(t *testing.T) {
	const stops, waits = "stop: a restore is under way", "none: a restore is under way"
	checkVariants(t, Next, func(v *View) { noPrimaryRecorded(v); v.State.Restore = &cluster.Restore{Backend: "h3"} }, []variant{
		{"a standby runs", nil, stops},
		{"a primary runs", runsAsPrimary, stops},
		{"the server is starting", func(v *View) { serverBecomes(v, cluster.ServerStarting) }, stops},
		{"the server is stopped", stoppedAsStandby, waits},
		{"the server belongs to another cluster", func(v *View) { v.Server.SystemID = 9 }, waits},
		{"the server is detached", func(v *View) { ownBackend(v).Status = cluster.StatusDetached }, "none: detached by an operator"},
		{"the server is not a backend", removedFromCluster, "none: h2 is not a backend of the cluster"},
		{"this host restores", func(v *View) { v.State.Restore.Backend = "h2" }, "none: pgproxy restore controls the server"},
	})
}
