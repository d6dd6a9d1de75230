package pgserver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// SharedDir returns the directory in which all processes of this user keep what they
// share: the templates, and whatever else callers put there. It makes it. The servers'
// user can pass through it.
func SharedDir() (string, error) {
	dir := filepath.Join(os.TempDir(), fmt.Sprintf("pgproxy-servers-%d", os.Geteuid()))
	if err := os.Mkdir(dir, 0o711); err != nil && !os.IsExist(err) {
		return "", fmt.Errorf("make directory: %w", err)
	}
	// The name can be guessed, and the temporary directory is everybody's.
	info, err := os.Lstat(dir)
	if err != nil {
		return "", fmt.Errorf("make directory: %w", err)
	}
	if st, ok := info.Sys().(*syscall.Stat_t); !ok || !info.IsDir() || int(st.Uid) != os.Geteuid() {
		return "", fmt.Errorf("make directory %s: it belongs to somebody else", dir)
	}
	if err := os.Chmod(dir, 0o711); err != nil { // whatever the umask is
		return "", fmt.Errorf("make directory: %w", err)
	}
	return dir, nil
}

// LockFile opens path and locks it for this process. Closing the file, or the end of
// the process, unlocks it. Where another has the lock, LockFile waits.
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
