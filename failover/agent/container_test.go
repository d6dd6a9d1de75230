package agent

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/pgproc"
)

// TestServerOfAContainer checks that a process in another mount namespace is not mistaken for this server,
// even if its directory has the same path and postmaster.pid names it.
func TestServerOfAContainer(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	ours, theirs := filepath.Join(dir, "data"), filepath.Join(dir, "other")
	for _, d := range []string{ours, theirs} {
		if err := os.Mkdir(d, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	stay := "cd %s; exec " + postgresIn(t) + " -c 'echo here; read x'"
	container := startIn(t, fmt.Sprintf("mount --bind %s %s; "+stay, theirs, ours, ours), ownMounts())
	if cwd, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", container)); err != nil || cwd != ours {
		t.Fatalf("the other process is in %q, %v: the test shows nothing", cwd, err)
	}
	if err := os.WriteFile(filepath.Join(ours, "postmaster.pid"), fmt.Appendf(nil, "%d\n", container), 0o600); err != nil {
		t.Fatal(err)
	}
	pids, err := pgproc.In(ours)
	if pid := postmasterOf(t, ours); len(pids) != 0 || pid != 0 || err != nil {
		t.Errorf("processes %v, postmaster %d, %v: want none", pids, pid, err)
	}
	if err := killAll(t.Context(), ours); err != nil {
		t.Error(err)
	}
	if err := syscall.Kill(container, 0); err != nil {
		t.Errorf("the other process was killed: %v", err)
	}
	// an unrelated process in the data directory
	shell := startIn(t, fmt.Sprintf("cd %s; echo here; exec cat", ours), nil)
	here := startIn(t, fmt.Sprintf(stay, ours), nil)
	if pids, err := pgproc.In(ours); len(pids) != 1 || pids[0] != here {
		t.Errorf("processes %v, %v, want %d and not %d", pids, err, here, shell)
	}
}

// ownMounts returns the attributes that give a process its own mount namespace.
func ownMounts() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}},
	}
}

// TestMountPoint checks that a mount point that prevents renaming or emptying a directory is detected before
// a base backup begins.
func TestMountPoint(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	data, wal := filepath.Join(dir, "a disk"), filepath.Join(dir, "data", "pg_wal")
	for _, d := range []string{data, wal} {
		if err := os.MkdirAll(d, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	container := startIn(t, fmt.Sprintf("mount --bind '%[1]s' '%[1]s'; mount --bind %[2]s %[2]s; echo here; exec cat", data, wal), ownMounts())
	table := fmt.Sprintf("/proc/%d/mountinfo", container)
	for _, d := range []string{data, wal, filepath.Dir(wal)} {
		if itself, err := isMountPoint(mountTable, d); itself || err != nil {
			t.Errorf("%s: %t, %v", d, itself, err)
		}
		itself, err := isMountPoint(table, d)
		if below := d == filepath.Dir(wal); itself == below || (err != nil) != below {
			t.Errorf("%s is a mount point: %t, %v", d, itself, err)
		}
	}
}

// postgresIn returns the path of a shell that is named postgres, so that its process counts as a server
// process.
func postgresIn(t *testing.T) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), "postgres")
	if err := copyFile("/bin/sh", program); err != nil {
		t.Fatal(err)
	}
	return program
}

// startIn starts a shell script, waits for its first output, and returns its process ID. The script is killed
// when the test ends.
func startIn(t *testing.T, script string, attr *syscall.SysProcAttr) int {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	cmd := exec.CommandContext(ctx, "sh", "-ec", script)
	cmd.SysProcAttr = attr
	var stderr strings.Builder
	cmd.Stderr = &stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cancel()
		stdin.Close()
		_ = cmd.Wait() // fails because the process was killed
	})
	if _, err := bufio.NewReader(stdout).ReadString('\n'); err != nil {
		t.Fatalf("%v: %s", err, stderr.String())
	}
	return cmd.Process.Pid
}
