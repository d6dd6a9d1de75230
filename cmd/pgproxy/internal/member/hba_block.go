package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/hbablock"
	"github.com/pgproxy/pgproxy/internal/pgproc"
)

const (
	// blockInterval is how often the block is checked while the members stay the same.
	blockInterval = 5 * time.Second
	// blockWait limits how long a start or a promotion waits for the block, because its disk may hang.
	blockWait = time.Second
	// reloadDueFile exists in data_dir from before a change of the block until the server has been told to reload.
	reloadDueFile = "hba_reload_due"
)

// A blockKeeper keeps the members' lines current in the pg_hba.conf of the agent's server (package hbablock).
type blockKeeper struct {
	m        *member
	requests chan chan struct{}     // each is closed after an update
	failure  atomic.Pointer[string] // error of the last update; nil after a success
	earlier  atomic.Pointer[string] // result of EarlierSetUp; nil before the first update

	// Only run uses the remaining fields.
	hosts     []string // addresses of the last update
	updatedAt time.Time
	reloadDue bool
}

// run updates the block whenever the members change, until ctx is canceled.
func (k *blockKeeper) run(ctx context.Context) error {
	_, err := os.Stat(k.marker())
	k.reloadDue = err == nil
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		changed := k.m.main.watchdog.Changed()
		// A rewind or a rebuild may be replacing the file of a server that does not run.
		l := k.m.agent.Local()
		if runs := l.Server == cluster.ServerPrimary || l.Server == cluster.ServerStandby; runs && l.Task == "" {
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
	hosts := memberHosts(k.m.running().Config, k.m.caughtUpState())
	if hosts == nil || !force && slices.Equal(hosts, k.hosts) && time.Since(k.updatedAt) < blockInterval {
		return
	}
	k.hosts, k.updatedAt = hosts, time.Now()
	if was := k.earlier.Load(); !force && k.m.reloader != nil && (was == nil || *was != "") {
		k.earlier.Store(new(EarlierSetUp(k.m.running().Config, k.m.reloader.path)))
	}
	file := k.m.hbaFile()
	err := hbablock.Update(file, hosts, func() {
		k.reloadDue = true
		_ = os.WriteFile(k.marker(), nil, 0o600) // It matters only if this process dies before the reload.
	})
	if err == nil && k.reloadDue {
		if err = reloadServer(k.m.cfg.Agent.DataDirectory); err == nil {
			k.m.log.Info("updated the members in pg_hba.conf", "file", file)
			k.reloadDue = false
			_ = os.Remove(k.marker()) // A leftover causes one needless reload.
		}
	}
	if err == nil {
		k.failure.Store(nil)
		return
	}
	text := fmt.Sprintf("%s: %v", file, err)
	if before := k.failure.Swap(&text); before == nil || *before != text {
		k.m.log.Warn("cannot update the members in pg_hba.conf", "file", file, "err", err)
	}
}

// findings returns the values of cluster.Report.HBAFault and EarlierSetUp.
func (k *blockKeeper) findings() (failure, earlier string) {
	return *cmp.Or(k.failure.Load(), new("")), *cmp.Or(k.earlier.Load(), new(""))
}

func (k *blockKeeper) marker() string { return filepath.Join(k.m.cfg.DataDir, reloadDueFile) }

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
