// Package fakeproc starts shell scripts that tests pass off as the processes of a server.
package fakeproc

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// Postgres returns the path of a shell that is named postgres, so that its process counts as a server
// process.
func Postgres(t *testing.T) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), "postgres")
	if out, err := exec.CommandContext(t.Context(), "cp", "/bin/sh", program).CombinedOutput(); err != nil {
		t.Fatalf("copy the shell: %v: %s", err, out)
	}
	return program
}

// Start starts a shell script, waits for its first output, and returns its process ID. The script is killed
// when the test ends.
func Start(t *testing.T, script string, attr *syscall.SysProcAttr) int {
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

// OwnMounts returns the attributes that give a process its own mount namespace.
func OwnMounts() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}},
	}
}
