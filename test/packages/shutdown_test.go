package packages

import (
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestShutdownSwitchesOver restarts the primary's pgproxy in a cluster of two hosts, and then lets systemd shut
// that host down. The hosts have no D-Bus.
func TestShutdownSwitchesOver(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	lab := network(t)
	h1, h2 := bootWithPackage(t, lab, "h1"), bootWithPackage(t, lab, "h2")
	h1.server()
	h1.run("pgproxy init --yes --vip 10.77.0.100/24")
	h2.run(h1.invitation())

	h1.run("systemctl restart pgproxy")
	h1.awaitHealthyOf(2)
	const note = "note: an unplanned loss of h1 would stop writes" // init has set two_hosts: primary_continues
	if got := h1.run("cd /; sudo -u postgres pgproxy check"); !strings.Contains(got, note) {
		t.Errorf("check prints:\n%swant %q", got, note)
	}

	h1.stopUnits()
	h2.wait("h2 is the primary", "", "pgproxy history | grep 'shutting down'")
	h2.wait("a client writes", "", "PGPASSWORD="+password+" psql -h 10.77.0.100 -p 9999 -U app -c 'CREATE TABLE IF NOT EXISTS after ()'")
}
