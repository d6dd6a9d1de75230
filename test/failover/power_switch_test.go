package failover

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// powerSwitch is the fence device of the hosts h1 and h2. Its agent is fence_dummy from the package fence-agents,
// which keeps each host's power status in a file. The switch stops a host's links and processes when that file says
// so. The agent is wrapped, so that it confirms only after that, and fails while the file "broken" exists.
type powerSwitch struct {
	t   *testing.T
	dir string
}

func newPowerSwitch(t *testing.T) *powerSwitch {
	t.Helper()
	dir, err := os.MkdirTemp("", "pgproxy-fence-")
	if err = errors.Join(err, os.Chmod(dir, 0o777)); err != nil { // the agent runs as pgproxy's user
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	s := &powerSwitch{t, dir}
	for _, name := range []string{"h1", "h2"} {
		s.write(name, "on")
		s.write(name+".agent", fmt.Sprintf("#!/bin/sh\n[ ! -e %[1]s/broken ] && /usr/sbin/fence_dummy || exit\n"+
			"while [ \"$(cat %[1]s/%[2]s)\" = off ] && [ ! -e %[1]s/%[2]s.done ]; do sleep 0.05; done\n", dir, name))
	}
	return s
}

// config returns the lines for the watchdog section. They end inside watchdog.fence.
func (s *powerSwitch) config() string {
	config := "two_hosts: fence\nfence:\n  devices:\n"
	for _, name := range []string{"h1", "h2"} {
		config += fmt.Sprintf("    - {member: %[2]s, agent: %[1]s/%[2]s.agent, options: [status_file=%[1]s/%[2]s]}\n", s.dir, name)
	}
	return config
}

func (s *powerSwitch) write(name, text string) {
	path := filepath.Join(s.dir, name)
	if err := errors.Join(os.WriteFile(path, []byte(text), 0o777), os.Chmod(path, 0o777)); err != nil {
		s.t.Error(err)
	}
}

// isOff reports whether the agent was told to switch off h.
func (s *powerSwitch) isOff(h *rig.Host) bool {
	status, _ := os.ReadFile(filepath.Join(s.dir, h.Name))
	return strings.TrimSpace(string(status)) == "off"
}

// connect makes the switch control the hosts until the test ends.
func (s *powerSwitch) connect(hosts []*rig.Host) {
	var switches sync.WaitGroup
	s.t.Cleanup(switches.Wait)
	for _, h := range hosts {
		switches.Go(func() {
			for wasOff := false; s.t.Context().Err() == nil; time.Sleep(20 * time.Millisecond) {
				off := s.isOff(h)
				if off && !wasOff {
					err := powerOff(h)
					for _, cable := range h.Cables {
						err = errors.Join(err, cable.Pull())
					}
					if err != nil {
						s.t.Error(err)
					}
					s.write(h.Name+".done", "")
				}
				wasOff = off
			}
		})
	}
}

// switchOn starts a host that the switch has stopped.
func (s *powerSwitch) switchOn(h *rig.Host) {
	s.t.Helper()
	<-h.MemberEnded()
	s.write(h.Name, "on")
	err := os.Remove(filepath.Join(s.dir, h.Name+".done"))
	for _, cable := range h.Cables {
		err = errors.Join(err, cable.Plug())
	}
	if err := errors.Join(err, h.Net.Heal(), h.StartMember()); err != nil {
		s.t.Fatal(err)
	}
}
