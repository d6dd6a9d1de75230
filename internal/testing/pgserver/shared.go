package pgserver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// SharedDir returns a directory that all processes of the current user share, and creates it if necessary. It
// contains the templates and any files that callers add. The PostgreSQL user can traverse it.
func SharedDir() (string, error) {
	dir := filepath.Join(os.TempDir(), fmt.Sprintf("pgproxy-servers-%d", os.Geteuid()))
	if err := os.Mkdir(dir, 0o711); err != nil && !os.IsExist(err) {
		return "", fmt.Errorf("make directory: %w", err)
	}
	// Check the owner, because the name is predictable and any user can write to the temporary directory.
	info, err := os.Lstat(dir)
	if err != nil {
		return "", fmt.Errorf("make directory: %w", err)
	}
	if st, ok := info.Sys().(*syscall.Stat_t); !ok || !info.IsDir() || int(st.Uid) != os.Geteuid() {
		return "", fmt.Errorf("make directory %s: the path exists, but is not a directory owned by the current user", dir)
	}
	if err := os.Chmod(dir, 0o711); err != nil { // Mkdir applied the umask
		return "", fmt.Errorf("make directory: %w", err)
	}
	return dir, nil
}

// LockFile opens path and waits for an exclusive lock on it. The lock is released when the file is closed or
// the process exits.
func LockFile(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open lock file: %w", err)
	}
	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX)
		if errors.Is(err, syscall.EINTR) {
			continue
		}
		if err != nil {
			f.Close()
			return nil, fmt.Errorf("lock %s: %w", path, err)
		}
		return f, nil
	}
}
