package drbd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Execute implements Run with real processes. When ctx ends, it kills the process but does not wait for it,
// because a process that is blocked on a frozen disk cannot exit until the disk is unfrozen.
func Execute(ctx context.Context, program string, args ...string) (string, error) {
	// Do not use exec.CommandContext, because it waits for the process to exit, and a process that is blocked
	// on a frozen disk cannot be killed.
	cmd := exec.Command(findProgram(program), args...)
	cmd.Env = []string{"PATH=" + strings.Join(searchPath, ":"), "LC_ALL=C"}
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	var output bytes.Buffer
	cmd.Stdout, cmd.Stderr = &output, &output
	command := strings.Join(append([]string{program}, args...), " ")
	if err := cmd.Start(); err != nil {
		return "", fmt.Errorf("run %s: %w", command, err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	select {
	case err := <-ended:
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			return output.String(), &ExitError{Command: command, Code: exit.ExitCode(), Output: output.String()}
		}
		return output.String(), err
	case <-ctx.Done():
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		return "", fmt.Errorf("%s did not finish: %w", command, context.Cause(ctx))
	}
}

// searchPath lists the directories in which root finds commands. A user who runs `pgproxy check` may not have
// all of them in PATH.
var searchPath = []string{"/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/local/bin", "/usr/bin", "/bin"}

func findProgram(program string) string {
	for _, directory := range searchPath {
		if path := filepath.Join(directory, program); unix.Access(path, unix.X_OK) == nil {
			return path
		}
	}
	return program
}
