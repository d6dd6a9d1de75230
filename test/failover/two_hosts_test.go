package failover

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// TestPrimaryContinues loses the standby's host, and then the primary's.
func TestPrimaryContinues(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	p := startPair(t, "on", "two_hosts: primary_continues\n")
	p.must(powerOff(p.h2))
	lost := time.Now()
	p.says(p.h1, "events", "takes over without h2")
	p.writes()
	t.Logf("writes resumed after %v", time.Since(lost))
	p.powerOn(p.h2)
	p.whole(p.h1)

	p.must(powerOff(p.h1))
	p.says(p.h2, "status", "HAS NO MAJORITY")
	p.refused(p.h2, "may have continued alone", "takeover", "--yes")
	p.order(p.h2, "takeover", "--yes", "--accept-loss")
	p.writes()
	p.powerOn(p.h1)
	p.whole(p.h2)
}

// TestTwoHostsNeedsManagedMode checks that primary_continues has no effect if another tool manages the servers.
func TestTwoHostsNeedsManagedMode(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	in := startWithTimers(t.Context(), t, rig.Options{Servers: 2, Watchdog: pairWatchdog + "two_hosts: primary_continues\n", Sections: "failover: {mode: external}\n"})
	p := &pair{Installation: in, t: t, h1: in.Hosts[0], h2: in.Hosts[1]}
	p.says(p.h1, "status", diagnosis.HostNeeded("h1", "h2"))
}

// TestFence loses each host in turn, and then stops the primary's member in order.
func TestFence(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	power := newPowerSwitch(t)
	power.write("broken", "")
	p := startPairWith(t, "on", power.config(), func(p *pair) {
		p.says(p.h1, "status", "watchdog.two_hosts")
		p.must(os.Remove(filepath.Join(power.dir, "broken")))
	})
	power.connect(p.Hosts)

	// After a cut of the link, the primary fences first.
	p.must(p.h2.Net.Cut())
	lost := time.Now()
	p.says(p.h1, "events", "h2 was switched off")
	p.writes()
	t.Logf("writes resumed %v after the cut", time.Since(lost))
	power.switchOn(p.h2)
	p.whole(p.h1)

	power.write("broken", "")
	p.must(powerOff(p.h1))
	p.says(p.h2, "status", "fencing has failed", "exit status 1")
	p.must(os.Remove(filepath.Join(power.dir, "broken")))
	lost = time.Now()
	p.says(p.h2, "events", "h1 was switched off")
	p.writes()
	t.Logf("writes resumed %v after the repair of the device", time.Since(lost))
	power.switchOn(p.h1)
	p.whole(p.h2)

	// An orderly stop of the primary's member is no reason to switch off its host.
	p.must(p.h2.StopMember(t.Context()))
	p.says(p.h1, "status", "HAS NO MAJORITY")
	time.Sleep(10 * time.Second) // longer than the silence and watchdog.fence.delay together
	if power.isOff(p.h2) {
		t.Fatal("h2 was switched off")
	}
	p.must(p.h2.StartMember())
	p.writes()
}
