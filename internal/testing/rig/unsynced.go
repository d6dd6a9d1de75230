package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// These are EXT4_IOC_SHUTDOWN and its flag EXT4_GOING_FLAGS_NOLOGFLUSH, with which the file system stops at once and
// writes neither its dirty pages nor its journal.
const (
	shutdownIoctl = 0x8004587d
	noLogFlush    = 2
)

// Sync makes all writes to the host's disks durable. A test calls it after a change of its own that must survive a
// power cut. It does nothing without Options.Disk.
func (h *Host) Sync() (err error) {
	for _, d := range h.Disks.distinct() {
		d.mu.Lock()
		if !d.mu.stalled {
			err = errors.Join(err, d.control("sync", unix.Syncfs))
		}
		d.mu.Unlock()
	}
	return err
}

// control calls do with a descriptor of the disk's mount point.
func (d *Disk) control(verb string, do func(fd int) error) error {
	dir, err := os.Open(d.dir)
	if err == nil {
		defer dir.Close()
		err = do(int(dir.Fd()))
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", verb, d.dir, err)
	}
	return nil
}

// losePower kills the host's processes, which must have been stopped, and discards the unsynced writes of its disks.
// It keeps the server logs whole, because the tests read them. A stalled disk has no unsynced writes.
func (h *Host) losePower() (err error) {
	var running []*Disk
	for _, d := range h.Disks.distinct() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if !d.mu.stalled {
			running = append(running, d)
		}
	}
	if len(running) == 0 {
		return h.signalAll(syscall.SIGKILL)
	}
	logs := map[string][]byte{}
	for _, path := range h.Logs()[1:] { // the member's log is not on a disk
		if text, err := os.ReadFile(path); err == nil {
			logs[path] = text
		}
	}
	for _, d := range running {
		err = errors.Join(err, d.control("shut down", func(fd int) error { return unix.IoctlSetPointerInt(fd, shutdownIoctl, noLogFlush) }))
	}
	for _, d := range running {
		err = errors.Join(err, h.killAndRemount(context.Background(), d))
	}
	for path, text := range logs {
		if failed := h.c.bin.WriteFile(path, string(text)); !errors.Is(failed, unix.ENOSPC) {
			err = errors.Join(err, failed)
		}
	}
	return err
}

// killAndRemount kills all processes on the host, and mounts one of its disks again. The caller holds d.mu.
func (h *Host) killAndRemount(ctx context.Context, d *Disk) error {
	err := await.Poll(ctx, "the disk of "+h.Name+" is unmounted", func(context.Context) error {
		// Kill the member first, so that it does not see its server die.
		if err := pgserver.Signal(h.MemberProcesses(), unix.SIGKILL); err != nil {
			return err
		}
		pids, err := h.Net.Processes()
		if err != nil {
			return err
		}
		if len(pids) > 0 {
			return errors.Join(fmt.Errorf("processes %v are left", pids), pgserver.Signal(pids, unix.SIGKILL))
		}
		return unix.Unmount(d.dir, 0)
	})
	if err != nil {
		return err
	}
	// Removing the mount point also unmounts the copies that other mount namespaces have inherited.
	if err := errors.Join(os.Remove(d.dir), os.Mkdir(d.dir, 0o711)); err != nil {
		return fmt.Errorf("replace mount point: %w", err)
	}
	if err := d.mount(); err != nil {
		return err
	}
	if err := d.tryWrite(); err != nil && !errors.Is(err, unix.ENOSPC) {
		return fmt.Errorf("write after the new mount: %w", err)
	}
	return nil
}
