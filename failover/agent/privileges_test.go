package agent

import (
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// childVariable is the environment variable that tells the test binary that it runs as the child process.
const childVariable = "PGPROXY_TEST_AMBIENT"

// TestServerInheritsNoCapability runs itself the way systemd runs pgproxy, as another user with two ambient
// capabilities. It checks that the processes that the agent starts have none.
func TestServerInheritsNoCapability(t *testing.T) {
	if os.Getenv(childVariable) != "" {
		inherited := ambient(t, func(cmd *exec.Cmd) error { return cmd.Run() })
		if inherited != 1<<unix.CAP_NET_ADMIN|1<<unix.CAP_NET_RAW {
			t.Errorf("a child of pgproxy has the ambient capabilities %#x: the test shows nothing", inherited)
		}
		dropped := ambient(t, func(cmd *exec.Cmd) error { return withoutPrivileges(cmd.Run) })
		if dropped != 0 {
			t.Errorf("what the agent starts has the ambient capabilities %#x", dropped)
		}
		return
	}
	// In its own user namespace, the child is allowed to have these capabilities.
	cmd := exec.Command("/proc/self/exe", "-test.run=^TestServerInheritsNoCapability$")
	cmd.Env = append(os.Environ(), childVariable+"=1")
	uid, gid := os.Getuid(), os.Getgid()
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: uid, HostID: uid, Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: gid, HostID: gid, Size: 1}},
		AmbientCaps: []uintptr{unix.CAP_NET_ADMIN, unix.CAP_NET_RAW},
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// ambient returns the ambient capabilities of a process that run starts.
func ambient(t *testing.T, run func(*exec.Cmd) error) uint64 {
	t.Helper()
	cmd := exec.Command("cat", "/proc/self/status")
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	cmd.Stdout = w
	if err := run(cmd); err != nil {
		t.Fatal(err)
	}
	w.Close()
	status := make([]byte, 16<<10)
	n, err := r.Read(status)
	if err != nil {
		t.Fatal(err)
	}
	m := regexp.MustCompile(`(?m)^CapAmb:\s+([0-9a-f]+)$`).FindSubmatch(status[:n])
	if m == nil {
		t.Fatalf("no ambient set in %s", status[:n])
	}
	set, err := strconv.ParseUint(string(m[1]), 16, 64)
	if err != nil {
		t.Fatal(err)
	}
	return set
}

// TestServerHasTheUsualPriority checks that the processes that the agent starts do not inherit a raised
// priority. TestMain raises the priority if it is allowed to.
func TestServerHasTheUsualPriority(t *testing.T) {
	nice := func(run func(cmd *exec.Cmd) error) int {
		t.Helper()
		var out strings.Builder
		cmd := exec.Command("nice")
		cmd.Stdout = &out
		if err := run(cmd); err != nil {
			t.Fatal(err)
		}
		n, err := strconv.Atoi(strings.TrimSpace(out.String()))
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	own := nice(func(cmd *exec.Cmd) error { return cmd.Run() })
	if got := nice(func(cmd *exec.Cmd) error { return withoutPrivileges(cmd.Run) }); got != max(own, 0) {
		t.Errorf("what the agent starts has a nice value of %d, pgproxy has %d", got, own)
	}
}
