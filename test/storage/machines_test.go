package storage

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

// machines controls the virtual machines h1 and h2, which share a DRBD disk.
type machines struct {
	t     *testing.T
	build string
	env   []string // additional environment of run.sh
}

// bootMachines builds and boots both virtual machines. They run a whole Debian if systemd is true, and BusyBox otherwise.
func bootMachines(t *testing.T, systemd bool) *machines {
	t.Helper()
	build, err := filepath.Abs("../../bin/storage")
	if err != nil {
		t.Fatal(err)
	}
	suitelock.Hold(t)
	m, scripts := &machines{t: t, build: build}, []string{"pair/build.sh"}
	if systemd {
		m.env, scripts = []string{"IMAGE=" + build + "/debian.img", "DISK=512M", "MEMORY=1G"}, append(scripts, "pair/debian.sh")
	}
	for _, script := range scripts {
		if out, err := exec.Command(script, build).CombinedOutput(); err != nil {
			t.Fatalf("build the machines: %v\n%s", err, out)
		}
	}
	m.lab("down")
	t.Cleanup(func() { m.lab("down") })
	m.lab("up")
	return m
}

// startMachines boots the machines with BusyBox, and connects their disks in a synchronized state.
func startMachines(t *testing.T) *machines {
	t.Helper()
	m := bootMachines(t, false)
	for _, h := range []string{"h1", "h2"} {
		m.must(h, "drbdadm create-md --force r0 >/dev/null 2>&1 && drbdadm up r0")
	}
	m.until("h1", "drbdadm cstate r0 | grep -q Connected")
	// both disks are empty, so skip the initial synchronization
	m.must("h1", "drbdadm -- --clear-bitmap new-current-uuid r0")
	return m
}

// lab runs pair/run.sh, which controls the machines' power and network. It fails the test on an error.
func (m *machines) lab(args ...string) {
	m.t.Helper()
	if out, err := m.script(args...); err != nil {
		m.t.Fatalf("run.sh %s: %v\n%s", strings.Join(args, " "), err, out)
	}
}

func (m *machines) script(args ...string) (string, error) {
	cmd := exec.Command("pair/run.sh", args...)
	cmd.Env = append(append(os.Environ(), "BUILD="+m.build), m.env...)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.WaitDelay = time.Second // background processes of the script keep its output open
	err := cmd.Run()
	if errors.Is(err, exec.ErrWaitDelay) {
		err = nil
	}
	return out.String(), err
}

// run runs a shell command on a machine. The exit code is 125 if the machine does not respond.
func (m *machines) run(host, command string) (output string, code int) {
	m.t.Helper()
	out, err := m.script(host, command)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return out, exit.ExitCode()
	}
	if err != nil {
		m.t.Fatalf("%s: %s: %v", host, command, err)
	}
	return out, 0
}

func (m *machines) must(host, command string) string {
	m.t.Helper()
	out, code := m.run(host, command)
	if code != 0 {
		m.t.Fatalf("%s: %s: exit status %d\n%s", host, command, code, out)
	}
	return out
}

// until waits about a minute at most for a shell condition to become true on a machine.
func (m *machines) until(host, condition string) {
	m.t.Helper()
	m.must(host, fmt.Sprintf(`i=0; until %s; do i=$((i+1)); [ $i -lt 300 ] || { drbdadm status r0; exit 1; }; sleep 0.2; done`, condition))
}
