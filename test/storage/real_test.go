package storage

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestRealTakeover cuts the power of the disk owner and checks that the other host takes over without losing
// rows. It is the only test with real DRBD that every release must pass.
func TestRealTakeover(t *testing.T) {
	pgtest.Long(t)
	c := startCluster(t, "/run/state")
	c.awaitPrimary("h1", true)
	w := write(t, connect)
	awaitWrite(t, w)
	c.lab("kill", "h1")
	c.awaitPrimary("h2", false)
	awaitWrite(t, w)
	w.Finish(0)
}

// TestRealDisk runs failures like those of TestOneServerOnTwoHosts on real DRBD, which also shows whether the
// acknowledged rows are really on the disk. With -v it prints each time without writes, and the events and
// disk steps during that time.
func TestRealDisk(t *testing.T) {
	pgtest.Long(t)
	c := startCluster(t, "/run/state")
	c.awaitPrimary("h1", true)
	w := write(t, connect)
	awaitWrite(t, w)
	// strike injects a fault and waits until writes resume with the primary on host.
	strike := func(what, host string, fault func()) {
		t.Helper()
		steps := func() string { return c.must(host, "cat /run/disk.log") }
		before := steps()
		began := time.Now()
		t.Logf("%s: %s", began.UTC().Format("15:04:05.000"), what)
		fault()
		c.awaitPrimary(host, false)
		awaitWrite(t, w)
		t.Logf("no writes for %v\n%s", ledger.LongestGap(w.Attempts(), began).Round(100*time.Millisecond), strings.TrimPrefix(steps(), before))
	}

	strike("moved by order", "h2", func() { t.Log(c.pcp("promote", "h2")) })
	c.awaitPrimary("h2", true)

	strike("PostgreSQL is killed", "h2", func() { c.must("h2", "kill -9 $(head -1 /data/pg/postmaster.pid)") })

	c.must("h2", "psql -U postgres -Xqc 'INSERT INTO rows VALUES (current_user, -1)'")
	strike("the holder is cut off from everybody", "h1", func() {
		c.lab("cut", "h2")
		c.must("h2", "(psql -U postgres -Xqc 'INSERT INTO rows VALUES (current_user, -2)'; echo $? >/run/direct) >/dev/null 2>&1 &")
	})
	c.lab("join", "h2")
	c.awaitPrimary("h1", true)
	// logged when DRBD calls unfence-peer
	c.until("h1", "grep -q 'DRBD reports that both disks are up to date' /run/disk.log")
	t.Log(c.must("h1", "grep 'DRBD reports' /run/disk.log; grep 'disk: rejoin' /run/pgproxy.log"))
	c.until("h2", "[ -s /run/direct ]")
	if c.must("h2", "cat /run/direct") == "0\n" {
		t.Error("both disks have completed writes: a client on the host that was cut off has committed")
	}

	t.Log(c.pcp("vip", "move", "10.88.0.100/24", "h1"))
	c.await("h1 has the address", func() bool { return strings.Contains(c.pcp("status"), "10.88.0.100/24 on h1") })
	awaitWrite(t, w)
	changes := c.pcp("history")
	strike("pgproxy is killed on the holder: only the address moves", "h1", func() {
		c.must("h1", "kill $(cat /run/systemd); killall -9 pgproxy")
	})
	if now := c.pcp("history"); strings.Count(now, "failover") != strings.Count(changes, "failover") {
		t.Errorf("the server was moved:\n%s", now)
	}
	strike("then PostgreSQL is killed, and the disks are still connected", "h2", func() {
		c.must("h1", "kill -9 $(head -1 /data/pg/postmaster.pid)")
	})
	c.startMember("h1")
	c.awaitPrimary("h2", true)

	strike("the holder loses its power", "h1", func() { c.lab("kill", "h2") })
	c.powerOn("h2")
	c.awaitPrimary("h1", true)
	strike("moved by order", "h2", func() { t.Log(c.pcp("promote", "h2")) })
	c.awaitPrimary("h2", true)

	strike("only the link between the disks is cut", "h2", func() { c.cutDisks("h1") })
	rows := len(w.Acked())
	for began := time.Now(); time.Since(began) < time.Minute; {
		awaitWrite(t, w)
	}
	t.Logf("the holder is lost a minute later: only it has %d acknowledged rows", len(w.Acked())-rows)
	c.lab("kill", "h2")
	c.awaitMissingCommits("h1")
	c.lab("whole")
	c.powerOn("h2")
	c.awaitPrimary("h2", true)
	awaitWrite(t, w)
	w.Finish(0)
}

// TestRealPowerCut cuts the power of both hosts and turns them on one after the other. It checks that a host
// with an outdated disk waits, unless an operator accepts the loss.
func TestRealPowerCut(t *testing.T) {
	pgtest.Long(t)
	c := startCluster(t, "/state")
	c.awaitPrimary("h1", true)
	w := write(t, connect)
	awaitWrite(t, w)

	t.Log("the holder is back late: the other host has everything, and takes its place")
	c.lab("kill", "h1")
	c.lab("kill", "h2")
	c.powerOn("h2")
	c.awaitPrimary("h2", false)
	awaitWrite(t, w)
	c.powerOn("h1")
	c.awaitPrimary("h2", true)

	t.Log("the link is cut, and then the power: the host that is back first lacks commits, and waits for the other one")
	c.cutDisks("h1")
	awaitWrite(t, w)
	c.lab("kill", "h2")
	c.lab("kill", "h1")
	c.lab("whole")
	c.powerOn("h1")
	c.awaitMissingCommits("h1")
	c.powerOn("h2")
	holder, other := c.holder() // a slow start can look like a failure and move the server again
	awaitWrite(t, w)
	w.Finish(0)

	t.Log("the holder is lost for good when only it has the last commits, and an operator gives them up")
	c.cutDisks(other)
	c.must(holder, "psql -U postgres -Xqc 'CREATE TABLE lost (i int)'")
	c.lab("kill", holder)
	c.lab("whole")
	c.awaitMissingCommits(other)
	t.Log(c.pcp("promote", other, "--accept-loss"))
	c.awaitPrimary(other, false)
	c.must(other, "psql -U postgres -Xqc 'CREATE TABLE found (i int)'")

	t.Log("it comes back after all: nothing is thrown away until somebody has typed what status says")
	c.powerOn(holder)
	command := regexp.MustCompile("split brain: .* To discard the writes of " + holder + ", run on that host: (.*)")
	c.await("both have written without each other", func() bool { return command.MatchString(c.pcp("status")) })
	t.Log(c.pcp("status"))
	c.must(holder, command.FindStringSubmatch(c.pcp("status"))[1])
	c.awaitPrimary(other, true)
	c.must(other, "psql -U postgres -Xqc 'TABLE found'")
}
