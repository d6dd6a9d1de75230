package datadir

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

// SetSignal creates or removes standby.signal, which determines the role in which the server starts. It
// always removes recovery.signal.
func SetSignal(dataDir string, standby bool) error {
	if err := disk.Remove(filepath.Join(dataDir, "recovery.signal")); err != nil {
		return err
	}
	path := filepath.Join(dataDir, "standby.signal")
	if !standby {
		return disk.Remove(path)
	}
	return disk.WriteData(path, nil)
}

// othersWrite is a permission bit that makes PostgreSQL refuse to start on a data directory (checkDataDir in
// miscinit.c). The bit grants no actual access, because other users still cannot enter the directory.
const othersWrite = 0o002

// SetStartable allows or prevents any start of a server on dataDir, by changing the permissions of the
// directory.
func SetStartable(dataDir string, startable bool) error {
	info, err := os.Stat(dataDir)
	if err != nil {
		return fmt.Errorf("examine data directory: %w", err)
	}
	mode := info.Mode() | othersWrite
	if startable {
		mode &^= othersWrite
	}
	if err := os.Chmod(dataDir, mode); err != nil {
		return fmt.Errorf("change mode of data directory: %w", err)
	}
	return atomicfile.SyncDir(dataDir)
}

// Startable reports whether dataDir exists and SetStartable has not blocked it.
func Startable(dataDir string) bool {
	info, err := os.Stat(dataDir)
	return err == nil && info.Mode().Perm()&othersWrite == 0
}

// IsUnstartedBackup reports whether dir holds a base backup, or the result of pg_rewind, that has not been
// started yet. Before PostgreSQL 15, a server also has a backup_label during an exclusive backup. If it
// crashes then, postmaster.opts distinguishes it from a base backup. postmaster.pid cannot be used for that,
// because a failed start removes it.
func IsUnstartedBackup(dir string) bool {
	path := filepath.Join(dir, "backup_label")
	label, err := os.ReadFile(path)
	ownBackup := err == nil && bytes.Contains(label, []byte("BACKUP METHOD: pg_start_backup\n")) && disk.Exists(filepath.Join(dir, "postmaster.opts"))
	return disk.Exists(path) && !ownBackup
}
