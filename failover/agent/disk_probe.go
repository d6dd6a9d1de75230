package agent

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// disk tries again and again whether a small write to the data directory reaches
// the disk. A write that never ends cannot be given up: its goroutine ends with it,
// if need be after the agent.
type diskProbe struct {
	path func() string // of the data directory

	mu struct {
		sync.Mutex
		began     time.Time // of the write under way; zero: none
		took      time.Duration
		errorText string // see Storage in cluster.Local

		flushedTo  cluster.LSN // up to which the server has flushed its own; 0: it is no primary
		progressAt time.Time   // when it was last seen to get on with that, or to have nothing to flush
		observedAt time.Time   // when it was last asked
	}
}

// probeFile has a name that base backups and pg_rewind leave out (PostgreSQL
// source, PG_TEMP_FILE_PREFIX).
const probeFile = "pgsql_tmp_pgproxy_probe"

// slow begins a write when none is under way, and tells whether the last or present
// one took longer than bound.
func (d *diskProbe) slow(limit time.Duration) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.mu.began.IsZero() {
		return time.Since(d.mu.began) > limit
	}
	d.mu.began = time.Now()
	go func() { d.write(d.path()) }()
	return d.mu.took > limit
}

// flushed notes up to where a primary has flushed its log, and how far that goes; 0 and 0 for a
// standby.
func (d *diskProbe) recordFlush(to, end cluster.LSN) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.observedAt = time.Now(); to != d.mu.flushedTo || end <= to {
		d.mu.flushedTo, d.mu.progressAt = to, d.mu.observedAt
	}
}

// hangs returns for how long the write under way has not ended, and the server's log has not got
// any further either although there is more of it; 0: none is. Beside a large checkpoint a small
// write may take long, and commits go on.
func (d *diskProbe) hangs() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.began.IsZero() {
		return 0
	}
	since := d.mu.began
	if d.mu.flushedTo != 0 && d.mu.progressAt.After(since) {
		since = d.mu.progressAt
	}
	return time.Since(since)
}

// writeHangs returns how long the write under way has taken, or 0 if there is none.
func (d *diskProbe) writeHangs() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return since(time.Now(), d.mu.began)
}

// walStalled returns how long a primary has had WAL to flush without flushing any.
func (d *diskProbe) walStalled() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.flushedTo == 0 {
		return 0
	}
	return d.mu.observedAt.Sub(d.mu.progressAt)
}

// fault returns why the server's writes are expected to fail, or "".
func (d *diskProbe) writeError() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.errorText
}

func (d *diskProbe) write(dir string) {
	errorText := ""
	if exists(filepath.Join(dir, "PG_VERSION")) {
		wal := resolve(filepath.Join(dir, "pg_wal"))
		full, _ := fullDisks(serverDirs(dir))
		errorText = cmp.Or(full, describeWriteError(dir, writeProbeFile(filepath.Join(dir, probeFile))), describeWriteError(wal, createUnnamed(wal)))
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.took, d.mu.began, d.mu.errorText = time.Since(d.mu.began), time.Time{}, errorText
}

func writeProbeFile(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.WriteString(time.Now().UTC().Format(time.RFC3339Nano)); err != nil {
		return err
	}
	return f.Sync()
}

// createUnnamed creates a file without a name in a directory, which leaves nothing behind. ext4 does not show in statfs that
// it has become read-only after an error.
func createUnnamed(dir string) error {
	fd, err := unix.Open(dir, unix.O_WRONLY|unix.O_TMPFILE|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

// writeFault describes the error of a write to a directory if it is one that the server's writes would get, too.
func describeWriteError(dir string, err error) string {
	errno, _ := errors.AsType[syscall.Errno](err)
	if slices.Contains([]syscall.Errno{syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EIO, syscall.EACCES}, errno) {
		return "a write to " + dir + " fails: " + errno.Error()
	}
	return ""
}
