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

	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// reaper adopts orphaned processes and reaps them, as init does on a real host. Process 1 in a test
// environment may take seconds to do so. Until then, a killed server looks alive to the next server that
// starts in its data directory (postmaster.pid, CreateLockFile).
type reaper struct {
	life struct {
		sync.Mutex
		users int    // number of clusters that use the reaper
		stop  func() // stops the goroutine and waits for it
	}
	mu struct {
		sync.Mutex
		own map[int]bool // IDs of the processes from startUnreaped, which their callers wait for
	}
}

// orphans is shared by all clusters, because being a subreaper is an attribute of the process.
var orphans reaper

// AdoptOrphans makes this process reap the orphaned servers of a rig other than Cluster, until release is
// called. The caller must start its own children in this process's session.
func AdoptOrphans() (release func(), err error) { return orphans.release, orphans.acquire() }

// acquire adds a user of the reaper, and starts the reaper if this is the first.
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

// run reaps after each SIGCHLD, and once a second in case a signal was missed.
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

// release reaps once more and removes a user of the reaper. After the last user, process 1 adopts orphans
// again.
func (r *reaper) release() {
	r.life.Lock()
	defer r.life.Unlock()
	r.reap()
	if r.life.users--; r.life.users == 0 {
		r.life.stop()
		_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0) // cannot fail, because setting it succeeded
	}
}

// startUnreaped calls start to launch a session leader that the reaper must not reap. The caller waits for
// the process.
func (r *reaper) startUnreaped(start func() (pid int, err error)) error {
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

// forget removes a process from startUnreaped's list after it has been waited for, because the kernel reuses
// process IDs.
func (r *reaper) forget(pid int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.mu.own, pid)
}

// reap reaps the adopted children that have exited. It recognizes them by their session, which differs from
// this process's: each PostgreSQL process leads its own session, and pgproxy's children are in pgproxy's
// session.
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
			continue // the process has exited
		}
		// The format is "pid (comm) state ppid pgrp session ...", and comm may contain parentheses (proc(5)).
		fields := strings.Fields(string(b[strings.LastIndexByte(string(b), ')')+1:]))
		if len(fields) < 4 || fields[0] != "Z" || fields[1] != strconv.Itoa(self) || fields[3] == strconv.Itoa(ours) {
			continue
		}
		if !r.mu.own[pid] {
			_, _ = syscall.Wait4(pid, nil, syscall.WNOHANG, nil) // the exit status is not needed
		}
	}
}
