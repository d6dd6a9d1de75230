package pgproc

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// LockFile is the content of postmaster.pid, or of the lock file next to a Unix socket (pidfile.h in the PostgreSQL
// source). A starting server writes the lines one after another. A field is zero if its line is missing or malformed.
type LockFile struct {
	PID             int  // never negative
	SingleUser      bool // the process is postgres --single, and not a postmaster
	DataDirectory   string
	Port            int
	SocketDirectory string // the first of unix_socket_directories
	Status          string // "starting", "ready", "standby" or "stopping"

	memoryKey uint64 // of the System V shared memory; PostgreSQL writes a negative key as an unsigned number
	memoryID  int
}

// PIDFile returns the path of postmaster.pid in the data directory dir.
func PIDFile(dir string) string { return filepath.Join(dir, "postmaster.pid") }

// ReadLockFile reads a lock file. It does not check that the process exists, and a killed server leaves its files
// behind. After an error, all fields are zero.
func ReadLockFile(path string) (LockFile, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return LockFile{}, fmt.Errorf("read lock file: %w", err)
	}
	var lines [8]string
	copy(lines[:], strings.Split(string(content), "\n"))
	pid := number(lines[0]) // postgres --single writes a negative ID
	l := LockFile{
		PID: max(pid, -pid), SingleUser: pid < 0, DataDirectory: lines[1], Port: number(lines[3]), SocketDirectory: lines[4],
		Status: strings.TrimSpace(lines[7]),
	}
	if _, err := fmt.Sscan(lines[6], &l.memoryKey, &l.memoryID); err != nil {
		l.memoryKey = 0
	}
	return l, nil
}

func number(line string) int {
	n, err := strconv.ParseInt(strings.TrimSpace(line), 10, 32)
	if err != nil {
		return 0
	}
	return int(n)
}
