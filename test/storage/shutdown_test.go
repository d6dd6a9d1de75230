package storage

import (
	"context"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/drbdpair"
	"github.com/pgproxy/pgproxy/internal/testing/ledger"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// stop stops pgproxy on host n as systemd would. If shutdown is true, the whole host appears to be shutting
// down.
func (s *modelCluster) stop(n int, shutdown bool) {
	s.t.Helper()
	s.with(func(p *drbdpair.Pair) { p.Host(n).ShuttingDown = shutdown })
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	s.must(s.Hosts[n].StopMember(ctx))
}

// checkStillOwner checks that host n still has the disk mounted. Its server must run unless the host is shutting down.
func (s *modelCluster) checkStillOwner(n int) {
	s.t.Helper()
	s.with(func(p *drbdpair.Pair) {
		if mounted, runs, want := p.Host(n).Mounted(), s.Hosts[n].ServerRuns(), !p.Host(n).ShuttingDown; !mounted || runs != want {
			s.t.Fatalf("on %s, the disk is mounted: %t, and the server runs: %t; want true and %t", s.Hosts[n].Name, mounted, runs, want)
		}
	})
}

// TestHolderShutsDown checks that the server moves when the disk owner's host shuts down, but not when only
// pgproxy restarts. With DRBD 9, shutting down the DRBD primary marks the other disk Outdated, so the server
// must move before that.
func TestHolderShutsDown(t *testing.T) {
	s := startModelCluster(t, false)
	s.with(func(p *drbdpair.Pair) { p.Nine = true })
	s.await("h1")
	w := write(t, s.connect)
	s.awaitDisksInSync()

	t.Log("a restart of pgproxy moves nothing")
	s.stop(0, false)
	s.checkStillOwner(0)
	s.must(s.Hosts[0].StartMember())
	s.await("h1")
	awaitWrite(t, w)

	t.Log("a shutdown moves the server")
	s.stop(0, true)
	s.with(func(p *drbdpair.Pair) {
		if p.Host(0).Mounted() {
			t.Fatal("pgproxy has ended, and h1 still has the disk")
		}
		p.Host(0).Shutdown()
	})
	s.await("h2")
	awaitWrite(t, w)
	w.Finish(0)
}

// TestHolderShutsDownAlone checks that pgproxy stops the server without moving it if a move is impossible or not
// allowed during a host shutdown.
func TestHolderShutsDownAlone(t *testing.T) {
	pgtest.Long(t)
	s := startModelCluster(t, false)
	s.await("h1")
	s.awaitDisksInSync()
	for _, c := range []struct{ before, after []string }{
		{[]string{"failover", "off"}, []string{"failover", "on"}},
		{[]string{"detach", "h2"}, []string{"attach", "h2"}},
	} {
		t.Log(c.before)
		// run on h1, so that h1 has applied the command before it stops
		_, err := s.Hosts[0].PCP(t.Context(), c.before...)
		s.must(err)
		s.stop(0, true)
		s.checkStillOwner(0)
		s.with(func(p *drbdpair.Pair) { p.Host(0).ShuttingDown = false })
		s.must(s.Hosts[0].StartMember())
		s.await("h1")
		s.pcp(c.after...)
	}

	t.Log("the other members are gone")
	s.must(pgserver.Signal(append(s.Hosts[1].MemberProcesses(), s.Hosts[2].MemberProcesses()...), syscall.SIGKILL))
	s.stop(0, true)
	s.checkStillOwner(0)
}

// TestRealMaintenance checks maintenance on real DRBD: suspend-io, a changed fencing option, a detached disk,
// and a shutdown of the disk owner's host.
func TestRealMaintenance(t *testing.T) {
	pgtest.Long(t)
	c := startCluster(t, "/run/state")
	c.awaitPrimary("h1", true)
	w := write(t, connect)
	awaitWrite(t, w)

	t.Log("writes stay suspended for longer than the timeouts of the health checks")
	c.must("h1", "drbdadm suspend-io r0")
	for began := time.Now(); time.Since(began) < 45*time.Second; {
		c.must("h1", "drbdsetup status r0 | grep -q suspended:user && sleep 1")
	}
	t.Log(c.pcp("status"))
	if !c.disksInSync() || !strings.Contains(c.pcp("health"), "drbdadm resume-io r0") {
		t.Errorf("want two disks that count, and the command that ends the suspension:\n%s\nh1:\n%s", c.pcp("health"),
			c.must("h1", "head -c 30000 /run/pgproxy.log"))
	}
	c.must("h1", "drbdadm resume-io r0")
	awaitWrite(t, w)

	t.Log("the kernel loses its fencing, and the files keep it")
	c.must("h1", "drbdsetup disk-options 0 --fencing=dont-care")
	c.await("the disk of h2 does not count", func() bool { return strings.Contains(c.pcp("status"), "h2: its DRBD disk lacks") })
	if events := c.pcp("events"); !strings.Contains(events, "fencing dont-care") {
		t.Errorf("no event names the option:\n%s", events)
	}
	if out, code := c.run("h1", `su postgres -c "GODEBUG=cpu.all=off pgproxy check -c /etc/pgproxy/pgproxy.yaml" 2>&1`); code == 0 || !strings.Contains(out, "fencing dont-care") {
		t.Errorf("check ends with %d:\n%s", code, out)
	}
	c.must("h1", "drbdadm adjust r0")
	c.awaitPrimary("h1", true)

	t.Log("the disk of the waiting host fails, and is attached again")
	c.must("h2", "drbdadm detach --force r0")
	c.until("h2", "grep -q action=renew /run/disk.log && drbdadm dstate r0 | grep -q UpToDate/UpToDate")
	c.awaitPrimary("h1", true)

	t.Log("h1 shuts down; the machines have no systemd, so a script answers in its place")
	c.must("h1", `mount -t tmpfs none /usr/sbin && printf '#!/bin/sh\necho stopping; exit 1\n' >/usr/sbin/systemctl && chmod 755 /usr/sbin/systemctl`)
	began := time.Now()
	c.must("h1", `kill $(cat /run/systemd) $(ps | awk '/[p]gproxy run/ && !/vmexec|sh -c/ {print $1}')`)
	c.until("h1", "! ps | grep -v 'sh -c' | grep -q '[p]gproxy run'")
	c.must("h1", "drbdadm role r0 | grep -q ^Secondary && drbdadm down r0")
	c.lab("kill", "h1")
	c.awaitPrimary("h2", false)
	awaitWrite(t, w)
	t.Logf("no writes for %v during the shutdown", ledger.LongestGap(w.Attempts(), began).Round(100*time.Millisecond))
	w.Finish(0)
}
