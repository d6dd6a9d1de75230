package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// TestPrimaryContinues loses the standby's host, and then the primary's.
func TestPrimaryContinues(t *testing.T) {
	pgtest.Long(t)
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

// TestFence uses fence_dummy from the package fence-agents, which keeps each host's power status in a file. The
// test acts as the power switch: it stops the host's link and processes when that file says so. The agent
// is wrapped, so that it confirms only after that has happened.
func TestFence(t *testing.T) {
	pgtest.Long(t)
	dir, err := os.MkdirTemp("", "pgproxy-fence-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o777); err != nil {
			t.Error(err)
		}
		if err := os.Chmod(filepath.Join(dir, name), 0o777); err != nil {
			t.Error(err)
		}
	}
	config := "two_hosts: fence\nfence:\n  devices:\n"
	for _, name := range []string{"h1", "h2"} {
		write(name, "on")
		write(name+".agent", fmt.Sprintf("#!/bin/sh\n[ ! -e %[1]s/broken ] && /usr/sbin/fence_dummy || exit\n"+
			"while [ \"$(cat %[1]s/%[2]s)\" = off ] && [ ! -e %[1]s/%[2]s.done ]; do sleep 0.05; done\n", dir, name))
		config += fmt.Sprintf("    - {member: %[2]s, agent: %[1]s/%[2]s.agent, options: [status_file=%[1]s/%[2]s]}\n", dir, name)
	}
	write("broken", "")
	p := startPairWith(t, "on", config, func(p *pair) {
		p.says(p.h1, "status", "watchdog.two_hosts")
		p.must(os.Remove(filepath.Join(dir, "broken")))
	})
	var switches sync.WaitGroup
	t.Cleanup(switches.Wait)
	for _, h := range p.Hosts {
		switches.Go(func() {
			for ; t.Context().Err() == nil; time.Sleep(20 * time.Millisecond) {
				if status, _ := os.ReadFile(filepath.Join(dir, h.Name)); strings.TrimSpace(string(status)) == "off" {
					if err := powerOff(h); err != nil {
						t.Error(err)
					}
					write(h.Name+".done", "")
					return
				}
			}
		})
	}

	// After a cut of the link, the primary fences first.
	p.must(p.h2.Net.Cut())
	lost := time.Now()
	p.says(p.h1, "events", "h2 was switched off")
	p.writes()
	t.Logf("writes resumed %v after the cut", time.Since(lost))
	write("h2", "on")
	p.powerOn(p.h2)
	p.whole(p.h1)

	p.must(powerOff(p.h1))
	lost = time.Now()
	p.says(p.h2, "events", "h1 was switched off")
	p.writes()
	t.Logf("writes resumed %v after the loss of the primary", time.Since(lost))
	write("h1", "on")
	p.powerOn(p.h1)
	p.whole(p.h2)

	// An orderly stop of the primary's member is no reason to switch off its host.
	p.must(p.h2.StopMember(t.Context()))
	p.says(p.h1, "status", "HAS NO MAJORITY")
	time.Sleep(10 * time.Second) // longer than the silence and watchdog.fence.delay together
	if status, err := os.ReadFile(filepath.Join(dir, "h2")); err != nil || string(status) != "on" {
		t.Fatalf("the power status of h2 is %q, %v", status, err)
	}
	p.must(p.h2.StartMember())
	p.writes()
}
