package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/hbablock"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

const (
	// blockInterval is how often the block is checked while the members stay the same.
	blockInterval = 5 * time.Second
	// blockWait limits how long a start or a promotion waits for the block, because its disk may hang.
	blockWait = time.Second
	// reloadDueFile exists in data_dir from before a change of the block until the server has loaded it.
	reloadDueFile = "hba_reload_due"
)

// A blockKeeper keeps the members' lines current in the pg_hba.conf of the agent's server (package hbablock).
type blockKeeper struct {
	hosts       func() []string            // result of memberHosts
	changed     func() <-chan struct{}     // closed when the result of hosts may have changed
	file        func() string              // path of the server's HBA file
	settled     func() bool                // the server runs, and no rewind or rebuild may be replacing its file
	reload      func() error               // makes the server read its files again, if it runs
	invalidLine func() (string, time.Time) // agent.Agent.InvalidHBALine
	findEarlier func() string              // result of EarlierSetUp
	findUnit    func() string              // value of cluster.Report.ServerUnit
	marker      string                     // path of reloadDueFile
	log         *slog.Logger

	requests chan chan struct{}     // each is closed after an update
	failure  atomic.Pointer[string] // error of the last update; nil after a success
	earlier  atomic.Pointer[string] // last result of findEarlier; nil before the first update
	unit     atomic.Pointer[string] // the same for findUnit

	// Only run uses the remaining fields.
	lastHosts  []string // addresses of the last update
	updatedAt  time.Time
	reloadDue  bool
	reloadedAt time.Time // time of the reload whose success is not known yet, or zero
}

// newBlockKeeper returns the keeper for the server of m.agent, which must exist before the keeper runs.
func (m *member) newBlockKeeper() *blockKeeper {
	return &blockKeeper{
		hosts:   func() []string { return memberHosts(m.running().Config, m.caughtUpState()) },
		changed: m.main.watchdog.Changed, file: m.hbaFile,
		settled: func() bool {
			l := m.agent.Local()
			return (l.Server == cluster.ServerPrimary || l.Server == cluster.ServerStandby) && l.Task == ""
		},
		reload:      func() error { return reloadServer(m.agent.Paths().Data) },
		invalidLine: func() (string, time.Time) { return m.agent.InvalidHBALine() },
		findEarlier: func() string {
			if m.reloader == nil {
				return ""
			}
			return EarlierSetUp(m.running().Config, m.reloader.path)
		},
		findUnit: func() string { return unitToLeave("/", m.running().Config) },
		marker:   filepath.Join(m.cfg.DataDir, reloadDueFile), log: m.log, requests: make(chan chan struct{}),
	}
}

// run updates the block whenever the members change, until ctx is canceled.
func (k *blockKeeper) run(ctx context.Context) error {
	_, err := os.Stat(k.marker)
	k.reloadDue = err == nil
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		changed := k.changed()
		if k.settled() {
			k.update(false)
		}
		select {
		case <-ctx.Done():
			return nil
		case done := <-k.requests:
			k.update(true)
			close(done)
		case <-changed:
		case <-tick.C:
		}
	}
}

// updateNow updates the block before the agent starts or promotes its server. A failure prevents neither.
func (k *blockKeeper) updateNow(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, blockWait)
	defer cancel()
	done := make(chan struct{})
	select {
	case k.requests <- done:
		select {
		case <-done:
		case <-ctx.Done():
		}
	case <-ctx.Done():
	}
}

// update rewrites the block if it is due or force is set, and records the result.
func (k *blockKeeper) update(force bool) {
	hosts := k.hosts()
	if hosts == nil || !force && slices.Equal(hosts, k.lastHosts) && time.Since(k.updatedAt) < blockInterval {
		return
	}
	k.lastHosts, k.updatedAt = hosts, time.Now()
	if !force {
		k.earlier.Store(new(k.findEarlier()))
		k.unit.Store(new(k.findUnit()))
	}
	file := k.file()
	hasBlock, err := hbablock.Update(file, hosts, func() {
		k.reloadDue, k.reloadedAt = true, time.Time{}
		_ = os.WriteFile(k.marker, nil, 0o600) // It matters only if this process dies before the reload.
	})
	if err == nil && hasBlock {
		err = k.load(file)
	}
	if err == nil {
		k.failure.Store(nil)
		return
	}
	text := fmt.Sprintf("%s: %v", file, err)
	if before := k.failure.Swap(&text); before == nil || *before != text {
		k.log.Warn("cannot update the members in pg_hba.conf", "file", file, "err", err)
	}
}

// load makes the server use the block. A server ignores a file with an invalid line and only logs that, so the reload
// stays due until the agent has found the file valid.
func (k *blockKeeper) load(file string) error {
	switch place, readAt := k.invalidLine(); {
	case place != "":
		k.reloadedAt = time.Time{}
		return fmt.Errorf("the server ignores this file, and would not start, because %s is invalid; see pg_hba_file_rules", place)
	case !k.reloadDue:
	case k.reloadedAt.IsZero():
		if err := k.reload(); err != nil {
			return err
		}
		k.reloadedAt = time.Now()
		k.log.Info("updated the members in pg_hba.conf", "file", file)
	case readAt.After(k.reloadedAt):
		k.reloadDue = false
		_ = os.Remove(k.marker) // A leftover causes one needless reload.
	}
	return nil
}

// findings returns the values of cluster.Report.HBAFault and EarlierSetUp.
func (k *blockKeeper) findings() (failure, earlier string) {
	return *cmp.Or(k.failure.Load(), new("")), *cmp.Or(k.earlier.Load(), new(""))
}

// reloadServer makes the server in a data directory read its files again, if it runs.
func reloadServer(dataDirectory string) error {
	dir, err := filepath.EvalSymlinks(dataDirectory)
	if err != nil {
		return err
	}
	lock, err := pgproc.ReadLockFile(pgproc.PIDFile(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	pids, listErr := pgproc.In(dir)
	if err = errors.Join(err, listErr); err != nil || !slices.Contains(pids, lock.PID) {
		return err
	}
	return syscall.Kill(lock.PID, syscall.SIGHUP)
}
