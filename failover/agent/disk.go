package agent

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/exhaustion"
)

// disk tries again and again whether a small write to the data directory reaches
// the disk. A write that never ends cannot be given up: its goroutine ends with it,
// if need be after the agent.
type disk struct {
	path func() string // of the data directory

	mu struct {
		sync.Mutex
		began time.Time // of the write under way; zero: none
		took  time.Duration
		fault string // see Storage in cluster.Local

		log      cluster.LSN // up to which the server has flushed its own; 0: it is no primary
		progress time.Time   // when it was last seen to get on with that, or to have nothing to flush
		looked   time.Time   // when it was last asked
	}
}

// probeFile has a name that base backups and pg_rewind leave out (PostgreSQL
// source, PG_TEMP_FILE_PREFIX).
const probeFile = "pgsql_tmp_pgproxy_probe"

// slow begins a write when none is under way, and tells whether the last or present
// one took longer than bound.
func (d *disk) slow(bound time.Duration) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.mu.began.IsZero() {
		return time.Since(d.mu.began) > bound
	}
	d.mu.began = time.Now()
	go func() { d.write(d.path()) }()
	return d.mu.took > bound
}

// flushed notes up to where a primary has flushed its log, and how far that goes; 0 and 0 for a
// standby.
func (d *disk) flushed(to, end cluster.LSN) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.looked = time.Now(); to != d.mu.log || end <= to {
		d.mu.log, d.mu.progress = to, d.mu.looked
	}
}

// hangs returns for how long the write under way has not ended, and the server's log has not got
// any further either although there is more of it; 0: none is. Beside a large checkpoint a small
// write may take long, and commits go on.
func (d *disk) hangs() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.began.IsZero() {
		return 0
	}
	since := d.mu.began
	if d.mu.log != 0 && d.mu.progress.After(since) {
		since = d.mu.progress
	}
	return time.Since(since)
}

// walStalled returns how long a primary has had WAL to flush without flushing any.
func (d *disk) walStalled() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.log == 0 {
		return 0
	}
	return d.mu.looked.Sub(d.mu.progress)
}

// fault returns why the server's writes are expected to fail, or "".
func (d *disk) fault() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.fault
}

func (d *disk) write(dir string) {
	fault := ""
	if exists(filepath.Join(dir, "PG_VERSION")) {
		err := writeProbeFile(filepath.Join(dir, probeFile))
		fault, _ = fullDisks(dir)
		if errno, ok := errors.AsType[syscall.Errno](err); ok && fault == "" && errno != syscall.ENOENT && !exhaustion.Caused(err) {
			fault = "a write to " + dir + " fails: " + errno.Error()
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.took, d.mu.began, d.mu.fault = time.Since(d.mu.began), time.Time{}, fault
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
