package pgtest

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// makeRunDir creates the directory of one cluster, after removing the directories of dead processes. The name
// contains the owner's process ID. It is short because the paths of the Unix sockets inside are limited to
// 107 bytes.
func makeRunDir() (string, error) {
	root, err := pgserver.SharedDir()
	if err != nil {
		return "", err
	}
	if err := removeStaleRuns(root); err != nil {
		return "", err
	}
	dir, err := os.MkdirTemp(root, fmt.Sprintf("run-%d-", os.Getpid()))
	if err != nil {
		return "", fmt.Errorf("make directory: %w", err)
	}
	if err := os.Chmod(dir, 0o711); err != nil {
		return "", fmt.Errorf("make directory: %w", err)
	}
	return dir, nil
}

// removeStaleRuns kills the servers that dead test processes left behind, and removes their files. A server
// outlives its parent if it was stopped with SIGSTOP.
func removeStaleRuns(root string) error {
	left, err := filepath.Glob(filepath.Join(root, "run-*"))
	if err != nil {
		return fmt.Errorf("look for old directories: %w", err)
	}
	for _, dir := range left {
		owner, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(dir), "run-"), "-")
		pid, err := strconv.Atoi(owner)
		if err != nil || syscall.Kill(pid, 0) != syscall.ESRCH {
			continue
		}
		nodes, err := filepath.Glob(filepath.Join(dir, "*", "data"))
		if err != nil {
			return fmt.Errorf("look for old directories: %w", err)
		}
		for _, data := range nodes {
			pids, err := pgproc.In(data)
			if err != nil {
				return err
			}
			for _, p := range pids {
				_ = syscall.Kill(p, syscall.SIGKILL) // the process may have exited already
			}
			pgproc.FreeMemory(data)
		}
		if err := os.RemoveAll(dir); err != nil {
			return fmt.Errorf("remove old directory: %w", err)
		}
	}
	return nil
}
