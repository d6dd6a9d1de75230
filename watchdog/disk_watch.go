package watchdog

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/pgproxy/pgproxy/internal/cluster/timing"
)

// ineligibleFor is how long a member does not stand for election after a write to its Raft log has failed.
// The ban must expire by itself: without a leader the member writes nothing, so it would never notice that
// its disk works again.
const ineligibleFor = 5 * time.Second

// diskWatch observes whether writes to the Raft log succeed. It is safe for concurrent use.
type diskWatch struct {
	dir     string
	log     *slog.Logger
	changed func()                   // called when writes start or stop failing
	wrote   func(took time.Duration) // called after each successful write
	// lastWrite is when an earlier process last wrote the Raft log, or zero if there was no log. A leader
	// commits an entry every writeInterval, so this is roughly when that process last had a leader.
	lastWrite  time.Time
	testFailed atomic.Bool // result of the last testWrite

	mu struct {
		sync.Mutex
		began  time.Time // start of the write in progress, or zero
		failed time.Time // time of the last write if it failed, otherwise zero
		cause  string    // cause of the last failed write
	}
}

func newDiskWatch(dir string, log *slog.Logger, changed func()) *diskWatch {
	d := &diskWatch{dir: dir, log: log, changed: changed, wrote: func(time.Duration) {}}
	if info, err := os.Stat(filepath.Join(dir, "raft.db")); err == nil {
		d.lastWrite = info.ModTime()
	}
	return d
}

// observe runs a write and records its result.
func (d *diskWatch) observe(write func() error) error {
	began := time.Now()
	d.mu.Lock()
	d.mu.began = began
	d.mu.Unlock()
	hangs := time.AfterFunc(timing.OutageAfter, func() {
		d.log.Error("watchdog: a write to data_dir is hanging", "data_dir", d.dir, "after", timing.OutageAfter)
	})
	err := write()
	hangs.Stop()
	if err == nil {
		d.wrote(time.Since(began))
	}

	d.mu.Lock()
	failedBefore := !d.mu.failed.IsZero()
	d.mu.began, d.mu.failed = time.Time{}, time.Time{}
	if err != nil {
		d.mu.failed, d.mu.cause = time.Now(), causeOf(err)
	}
	d.mu.Unlock()
	switch {
	case err != nil && !failedBefore:
		d.log.Error("watchdog: cannot write to data_dir, so this member cannot serve clients", "data_dir", d.dir, "err", err)
		d.changed()
	case err == nil && failedBefore:
		d.log.Info("watchdog: data_dir is writable again", "data_dir", d.dir)
		d.changed()
	}
	return err
}

// causeOf describes a failed write for the operator. It returns the text of the disk-related errno in err, or
// "see its log" if there is none. It also searches the error text, because bbolt does not wrap all errors.
func causeOf(err error) string {
	for _, errno := range []syscall.Errno{syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EIO} {
		if errors.Is(err, errno) || strings.Contains(err.Error(), errno.Error()) {
			return errno.Error()
		}
	}
	return "see its log"
}

// DiskFault returns the reason why this member cannot store the Raft log, or "" if it can. A write may hang for
// Timers.DiskStall, unless the member has given up its clients meanwhile.
func (w *Watchdog) DiskFault() string {
	if now := time.Now(); now.Before(w.LeaseEnd()) || now.Before(w.AddressesKept()) {
		return w.disk.fault(w.tolerant().DiskStall())
	}
	return w.disk.fault(timing.OutageAfter)
}

// hanging returns the age of the write in progress, or 0 if there is none.
func (d *diskWatch) hanging() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.began.IsZero() {
		return 0
	}
	return time.Since(d.mu.began)
}

// fault is like DiskFault, with the given limit for a write in progress.
func (d *diskWatch) fault(limit time.Duration) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case !d.mu.failed.IsZero():
		return fmt.Sprintf("its data_dir %s takes no writes: %s", d.dir, d.mu.cause)
	case !d.mu.began.IsZero() && time.Since(d.mu.began) >= limit:
		return fmt.Sprintf("its data_dir %s takes no writes: the disk does not respond", d.dir)
	}
	return ""
}

// testWrite reports whether a file can be created and flushed in data_dir, as a takeover requires. A test that takes
// longer than writeTimeout fails, because the caller's knowledge is outdated by then.
func (d *diskWatch) testWrite() bool {
	path, began := filepath.Join(d.dir, "write-test"), time.Now()
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_SYNC, 0o600)
	if err == nil {
		_, err = f.Write(make([]byte, 64<<10))
		err = errors.Join(err, f.Close(), os.Remove(path))
	}
	if err != nil && !d.testFailed.Load() {
		d.log.Error("watchdog: cannot write to data_dir, so this member cannot serve clients", "data_dir", d.dir, "err", err)
	}
	d.testFailed.Store(err != nil)
	return err == nil && time.Since(began) < writeTimeout
}

// LastMajority estimates when the previous process of this member was last connected to a leader, from the
// time at which that process last wrote raft.db. It returns the zero time if data_dir was empty.
func (w *Watchdog) LastMajority() time.Time { return w.disk.lastWrite }

// checkEligible returns an error if a recent write failure means that this member should not become the
// leader.
func (d *diskWatch) checkEligible() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.mu.failed) < ineligibleFor {
		return errors.New("this member cannot write to its data_dir")
	}
	return nil
}

// watchedLog is a raft.LogStore that reports the result of each write to a diskWatch.
type watchedLog struct {
	raft.LogStore
	disk *diskWatch
}

// StoreLog implements raft.LogStore.
func (l watchedLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (l watchedLog) StoreLogs(entries []*raft.Log) error {
	return l.disk.observe(func() error { return l.LogStore.StoreLogs(entries) })
}

// termStore is a raft.StableStore that stops the member if a new term cannot be stored. Raft would panic on
// that error, and it is unsafe to continue without the stored term.
type termStore struct {
	raft.StableStore
	fail func(error)
	dir  string
	// started is closed when Raft is running. Before that, a failed write is left to make Raft panic, and
	// Watchdog.open turns the panic into an error.
	started <-chan struct{}
}

// SetUint64 implements raft.StableStore. If the write fails while Raft is running, SetUint64 stops the member
// and never returns, because Raft would panic on the error.
func (s termStore) SetUint64(key []byte, value uint64) error {
	err := s.StableStore.SetUint64(key, value)
	if errors.Is(err, bbolterrors.ErrDatabaseNotOpen) {
		// Raft's shutdown does not wait for a goroutine that handles a heartbeat. The disk has not failed, and the
		// member may already run a new Raft. Ending the goroutine closes its connection without a response.
		runtime.Goexit()
	}
	select {
	case <-s.started:
		if err != nil {
			s.fail(fmt.Errorf("cannot write to data_dir %s: %w", s.dir, err))
			select {}
		}
	default:
	}
	return err
}

// candidateTransport keeps a member with a failing disk from requesting votes. Such a member's Raft log may
// be as long as the others', so it could win one election after another and fail to write its first entry
// each time. The same holds for a member that has just resigned.
type candidateTransport struct {
	repeatingTransport
	disk *diskWatch
	node *node
}

// RequestPreVote implements raft.WithPreVote.
func (t candidateTransport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, q *raft.RequestPreVoteRequest, a *raft.RequestPreVoteResponse) error {
	if err := errors.Join(t.disk.checkEligible(), t.node.checkNotResigned()); err != nil {
		return err
	}
	return t.repeatingTransport.RequestPreVote(id, to, q, a)
}
