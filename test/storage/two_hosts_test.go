package storage

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// TestDiskWithoutWitness loses first the peer and then the disk owner of a cluster with two members.
func TestDiskWithoutWitness(t *testing.T) {
	pgtest.Long(t)
	s := startModelHosts(t, rig.Options{Servers: 2, Watchdog: "two_hosts: primary_continues\n"})
	h2 := s.Hosts[1]
	says := func(verb, text string) {
		t.Helper()
		await.Until(s.t, text, func(ctx context.Context) error {
			if out, _ := h2.PCP(ctx, verb); !strings.Contains(out, text) {
				return fmt.Errorf("%s shows:\n%s", verb, out)
			}
			return nil
		})
	}
	s.await("h1")
	w := write(t, s.connect)
	s.awaitDisksInSync()

	t.Log("the peer is lost, and the disk owner continues")
	s.powerOff(1)
	awaitWrite(t, w)
	s.must(h2.StartMember())
	says("events", "takes over without h2")
	s.awaitDisksInSync()
	says("watchdog", " follower ")

	t.Log("the disk owner is lost, and an operator takes over")
	s.powerOff(0)
	says("status", "HAS NO MAJORITY")
	s.pcp("takeover", "--yes", "--accept-loss", "--ignore-stopped") // The network of a simulated host stays up.
	s.await("h2")
	awaitWrite(t, w)
	w.Finish(0)
}

// fenceLines replaces the witness in memberFile. The agent confirms that h1 is off only after the test has
// cut that machine's power and created /run/h1.off.
const fenceLines = `  two_hosts: fence
  fence:
    devices: [{member: h1, agent: /run/fence}, {member: h2, agent: /run/fence}]
`

// TestRealFence cuts the power of the disk owner in a cluster without a witness.
func TestRealFence(t *testing.T) {
	pgtest.Long(t)
	c := startServer(t, "/run/state")
	c.withoutWitness = true
	for _, h := range []string{"h1", "h2"} {
		c.must(h, `printf '#!/bin/sh\ngrep -q action=status || [ -e /run/h1.off ]\n' >/run/fence && chmod 755 /run/fence`)
		c.startMember(h)
	}
	t.Cleanup(func() {
		if t.Failed() || t.Skipped() { // package late skips a test that will be retried
			out, _ := c.run("h2", "tail -60 /run/pgproxy.log")
			t.Log(out)
		}
	})
	c.awaitPrimary("h1", true)
	w := write(t, connect)
	awaitWrite(t, w)
	c.lab("kill", "h1")
	c.must("h2", "touch /run/h1.off")
	c.awaitPrimary("h2", false)
	awaitWrite(t, w)
	w.Finish(0)
}
