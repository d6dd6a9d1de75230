package run

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// childVariable is the environment variable that tells the test binary that it runs as the child process.
const childVariable = "PGPROXY_TEST_PRIVILEGES"

// TestPrivileges runs itself the way systemd runs pgproxy: with two ambient capabilities, and with a raised priority
// if that is allowed. It checks what a command inherits.
func TestPrivileges(t *testing.T) {
	if os.Getenv(childVariable) != "" {
		checkPrivileges(t)
		return
	}
	// In its own user namespace, the child is allowed to have these capabilities.
	cmd := exec.Command("/proc/self/exe", "-test.run=^TestPrivileges$")
	cmd.Env = append(os.Environ(), childVariable+"=1")
	uid, gid := os.Getuid(), os.Getgid()
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: uid, HostID: uid, Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: gid, HostID: gid, Size: 1}},
		AmbientCaps: []uintptr{unix.CAP_NET_ADMIN, unix.CAP_NET_RAW},
	}
	err := With(Capabilities|Priority, func() error {
		if err := unix.Setpriority(unix.PRIO_PROCESS, 0, -1); err != nil {
			t.Logf("the priority is not tested, because it cannot be raised: %v", err)
		}
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

func checkPrivileges(t *testing.T) {
	out, _ := exec.Command("nice").Output()
	own, err := strconv.Atoi(strings.TrimSpace(string(out)))
	if err != nil {
		t.Fatal(err)
	}
	const both = 1<<unix.CAP_NET_ADMIN | 1<<unix.CAP_NET_RAW
	for keep, want := range map[Privileges]struct{ ambient, nice int }{
		NoPrivileges:            {0, max(own, 0)},
		Capabilities:            {both, max(own, 0)},
		Capabilities | Priority: {both, own},
	} {
		c := Command{Args: []string{"sh", "-c", "grep CapAmb /proc/self/status; nice; exit 1"}, Timeout: time.Minute, Keep: keep, PublicArgs: true}
		if got, want := fmt.Sprint(c.Run(t.Context())), fmt.Sprintf("exit status 1: CapAmb:\t%016x; %d", want.ambient, want.nice); got != want {
			t.Errorf("Run with Keep %b = %q, want %q", keep, got, want)
		}
	}
}
