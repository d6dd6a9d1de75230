package rig

import (
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/pgproc"
)

// reaper is what init is on a real host: who is orphaned becomes a child of this
// process, which waits for its end. Elsewhere process 1 may take seconds for that,
// and meanwhile a server that was killed looks alive to the next one in its data
// directory (postmaster.pid, CreateLockFile).
type reaper struct {
	life struct {
		sync.Mutex
		users int    // clusters
		stop  func() // ends the goroutine and waits for it
	}
	mu struct {
		sync.Mutex
		own map[int]bool // sessions that we have started: somebody waits for them
	}
}

// orphans is shared by all clusters, because being a subreaper is an attribute of the process.
var orphans reaper

// acquire starts the reaper for its first user.
func (r *reaper) acquire() error {
	r.life.Lock()
	defer r.life.Unlock()
	if r.life.users == 0 {
		if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
			return fmt.Errorf("become the parent of orphans: %w", err)
		}
		stop := make(chan struct{})
		var running sync.WaitGroup
		running.Go(func() { r.run(stop) })
		r.life.stop = func() { close(stop); running.Wait() }
	}
	r.life.users++
	return nil
}

// run looks after each SIGCHLD, and now and then for one that came meanwhile.
func (r *reaper) run(stop <-chan struct{}) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGCHLD)
	defer signal.Stop(signals)
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		r.reap()
		select {
		case <-signals:
		case <-tick.C:
		case <-stop:
			return
		}
	}
}

// release reaps once more. After the last user, orphans go to process 1 again.
func (r *reaper) release() {
	r.life.Lock()
	defer r.life.Unlock()
	r.reap()
	if r.life.users--; r.life.users == 0 {
		r.life.stop()
		_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0) // it worked the other way round
	}
}

// except starts a process that leads its own session, and leaves waiting for it to the caller.
func (r *reaper) except(start func() (pid int, err error)) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	pid, err := start()
	if err != nil {
		return err
	}
	if r.mu.own == nil {
		r.mu.own = map[int]bool{}
	}
	r.mu.own[pid] = true
	return nil
}

// forget ends the exception for a process that has been waited for, because the kernel reuses its ID.
func (r *reaper) forget(pid int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.mu.own, pid)
}

// reap waits for the dead children that we have not started. Those are of other
// sessions than ours: the servers' processes lead one each, what pgproxy starts is
// of its session.
func (r *reaper) reap() {
	r.mu.Lock()
	defer r.mu.Unlock()
	self := os.Getpid()
	ours, err := unix.Getsid(0)
	if err != nil {
		return
	}
	all, err := pgproc.All()
	if err != nil {
		return
	}
	for _, pid := range all {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			continue // gone
		}
		// "pid (comm) state ppid pgrp session ...": comm may have parentheses (proc(5)).
		fields := strings.Fields(string(b[strings.LastIndexByte(string(b), ')')+1:]))
		if len(fields) < 4 || fields[0] != "Z" || fields[1] != strconv.Itoa(self) || fields[3] == strconv.Itoa(ours) {
			continue
		}
		if !r.mu.own[pid] {
			_, _ = syscall.Wait4(pid, nil, syscall.WNOHANG, nil) // nobody asks how it ended
		}
	}
}
