package failover

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

func TestOnlyWriterIsFollowed(t *testing.T) {
	healthy := stepScene{}.mode(ModeExternal).probe("h1 primary no-wal").probe("h2 standby no-wal").probe("h3 standby no-wal")
	back, two := healthy.noPrimary(), healthy.probe("h2 primary no-wal")
	promoted := two.recorded("h1 down").stopped("h1")
	checkStepCommands(t, followOnlyWriter, []stepCase[string]{
		{"the recorded primary is the only one", healthy.recorded("h1 down"), ""},
		{"a second primary runs", two, "clear primary, wait"},
		{"two other primaries run", promoted.probe("h3 primary no-wal"), "clear primary, wait"},

		{"the former primary is back", back, "adopt primary h1"},
		{"a standby may have been promoted", back.probe("h2 dead=1"), ""},
		{"pgproxy manages the servers", back.mode(ModeManaged), ""},
		{"a failover is under way", back.during(cluster.Failover, cluster.PhaseDetach), ""},
		{"the servers provide WAL positions", back.probe("h1 primary"), ""},
		{"the cluster has never had a primary", healthy.newCluster(), ""},

		{"a standby has replaced the lost primary", promoted, "adopt primary h2"},
		{"the old primary is a standby", two.probe("h1 standby no-wal"), "adopt primary h2"},
		{"the old primary is detached, but runs", two.noPrimary().recorded("h1 detached"), "adopt primary h2"},
		{"the old primary shuts down", two.probe("h1 starting").probeDetail("h1", func(v *cluster.ProbeResult) { v.StartsOrStops = true }), "adopt primary h2"},
		{"the old primary has missed a probe", two.probe("h1 dead=1"), ""},
		{"the new primary was no standby", promoted.recorded("h2 down unknown"), ""},
		{"the mode is off", promoted.mode(ModeOff), ""},
	})
}
