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

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// diskProbe repeatedly tests whether a small write to the data directory reaches the disk. A hanging write
// cannot be canceled, so its goroutine may outlive the agent.
type diskProbe struct {
	path    func() string // returns the data directory
	segment func() uint64 // returns the size of a WAL segment, or 0 if it is unknown

	mu struct {
		sync.Mutex
		began     time.Time // start of the write in progress; zero if there is none
		took      time.Duration
		errorText string    // why the server's writes are expected to fail; "" if the last probe succeeded
		fullAt    time.Time // when a probe last found no free space

		flushedTo  cluster.LSN // WAL position that a primary has flushed; 0 on a standby
		progressAt time.Time   // when flushedTo last advanced or no WAL was waiting to be flushed
		observedAt time.Time   // when flushedTo was last queried
	}
}

// probeFile is the file that the probe writes. Base backups and pg_rewind skip it because of its prefix
// (PG_TEMP_FILE_PREFIX in the PostgreSQL source).
const probeFile = "pgsql_tmp_pgproxy_probe"

// slow reports whether the current write, or else the last one, took longer than limit. It starts a new write
// if none is in progress.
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

// recordFlush records a primary's flushed WAL position (to) and insert position (end). Both are 0 for a
// standby.
func (d *diskProbe) recordFlush(to, end cluster.LSN) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.observedAt = time.Now(); to != d.mu.flushedTo || end <= to {
		d.mu.flushedTo, d.mu.progressAt = to, d.mu.observedAt
	}
}

// hangs returns how long the disk has appeared stuck, or 0 if no probe write is pending. The time counts from
// the start of the pending write, or from the last time that a primary's WAL flushing made progress,
// whichever is later. The WAL matters because a small write can be slow during a large checkpoint, while
// commits still succeed.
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

// writeHangs returns how long the probe's write has been pending, or 0 if no write is pending.
func (d *diskProbe) writeHangs() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.began.IsZero() {
		return 0
	}
	return max(time.Since(d.mu.began), 1)
}

// walStalled returns how long a primary has had unflushed WAL without flushing any of it.
func (d *diskProbe) walStalled() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.flushedTo == 0 {
		return 0
	}
	return d.mu.observedAt.Sub(d.mu.progressAt)
}

// writeError returns the reason why the server's writes are expected to fail, or "".
func (d *diskProbe) writeError() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.errorText
}

// fullMemory is how long a disk counts as recently full. It exceeds the longest delay between two starts of the server.
const fullMemory = 2 * time.Minute

// recentlyFull reports whether a probe has found no free space within fullMemory.
func (d *diskProbe) recentlyFull() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return time.Since(d.mu.fullAt) < fullMemory
}

func (d *diskProbe) write(dir string) {
	errorText, noSpace := "", false
	if disk.Exists(filepath.Join(dir, "PG_VERSION")) {
		wal := disk.Resolve(filepath.Join(dir, "pg_wal"))
		full, filling := disk.Full(datadir.ServerDirs(dir), d.segment())
		dataErr, walErr := writeProbeFile(filepath.Join(dir, probeFile)), createUnnamed(wal)
		errorText = cmp.Or(full, describeWriteError(dir, dataErr), describeWriteError(wal, walErr))
		// A file system that is only read-only is not filling.
		err := errors.Join(dataErr, walErr)
		noSpace = full != "" && filling != "" || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.took, d.mu.began, d.mu.errorText = time.Since(d.mu.began), time.Time{}, errorText
	if noSpace {
		d.mu.fullAt = time.Now()
	}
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

// createUnnamed tests whether dir is writable by creating an unnamed file, which leaves nothing behind.
// statfs is not sufficient, because it does not show that ext4 has become read-only after an error.
func createUnnamed(dir string) error {
	fd, err := unix.Open(dir, unix.O_WRONLY|unix.O_TMPFILE|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

// describeWriteError describes the error of a write to dir if the server's own writes would get the same
// error. Otherwise it returns "".
func describeWriteError(dir string, err error) string {
	errno, _ := errors.AsType[syscall.Errno](err)
	if slices.Contains([]syscall.Errno{syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EIO, syscall.EACCES}, errno) {
		return "a write to " + dir + " fails: " + errno.Error()
	}
	return ""
}
