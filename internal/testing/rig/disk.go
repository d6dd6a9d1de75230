package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// Disk is an ext4 file system on a loop device. Hosts have disks if Options.Disk is set. A disk loses its unsynced
// writes when its host loses power.
type Disk struct {
	dir  string // the mount point
	size int64

	// mu is locked during each change, because a fence device can cut the power at any time.
	mu struct {
		sync.Mutex
		stalled bool
	}
}

// Disks holds the disks of a host's three directories. Unless Options.SplitDisks is set, they are all the
// same disk.
type Disks struct {
	Member *Disk // pgproxy's data_dir
	Data   *Disk // PGDATA
	WAL    *Disk // pg_wal
}

// distinct returns the disks without duplicates.
func (d Disks) distinct() []*Disk {
	switch d.Data {
	case nil:
		return nil
	case d.WAL:
		return []*Disk{d.Data}
	}
	return []*Disk{d.Member, d.Data, d.WAL}
}

// planDisks sets h.Disks according to the options, and adjusts the host's directory paths to be on those
// disks.
func (h *Host) planDisks() {
	disk := func(name string) *Disk { return &Disk{dir: filepath.Join(h.dir, name), size: h.c.o.Disk} }
	switch {
	case h.c.o.Disk == 0:
	case h.c.o.SplitDisks:
		h.Disks = Disks{Member: disk("member-disk"), Data: disk("data-disk"), WAL: disk("wal-disk")}
		h.MemberDir, h.DataDir = filepath.Join(h.Disks.Member.dir, "pgproxy"), filepath.Join(h.Disks.Data.dir, "data")
	default:
		one := disk("")
		h.Disks = Disks{Member: one, Data: one, WAL: one}
	}
}

// makeDisks creates and mounts the host's disks, owned by the PostgreSQL user.
func (h *Host) makeDisks() error {
	for _, d := range h.Disks.distinct() {
		if err := d.create(); err != nil {
			return fmt.Errorf("make a disk: %w", err)
		}
		if err := h.c.bin.Own(d.dir); err != nil {
			return err
		}
	}
	return nil
}

// moveWAL moves pg_wal to its own disk and leaves a symbolic link, as initdb --waldir does.
func (h *Host) moveWAL(ctx context.Context) error {
	link, target := filepath.Join(h.DataDir, "pg_wal"), filepath.Join(h.Disks.WAL.dir, "pg_wal")
	if err := pgserver.CopyData(ctx, link, target); err != nil {
		return err
	}
	if err := errors.Join(os.RemoveAll(link), os.Symlink(target, link)); err != nil {
		return fmt.Errorf("link pg_wal: %w", err)
	}
	return nil
}

// removeDisks unmounts the host's disks, even if they are in use.
func (h *Host) removeDisks() error {
	var errs []error
	for _, d := range h.Disks.distinct() {
		err := unix.Unmount(d.dir, unix.MNT_DETACH)
		// these errors mean that it was not mounted
		if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) {
			errs = append(errs, fmt.Errorf("unmount %s: %w", d.dir, err))
		}
	}
	return errors.Join(errs...)
}

func run(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("run %s: %w: %s", name, err, out)
	}
	return nil
}

func (d *Disk) image() string  { return d.dir + ".disk" }
func (d *Disk) filler() string { return filepath.Join(d.dir, "filler") }

func (d *Disk) create() error {
	if err := os.MkdirAll(d.dir, 0o711); err != nil {
		return err
	}
	if err := errors.Join(os.WriteFile(d.image(), nil, 0o600), os.Truncate(d.image(), d.size)); err != nil {
		return err
	}
	// The image is sparse, so the journal and the inode tables already read as zeros.
	if err := run("mkfs.ext4", "-q", "-m", "0", "-E", "lazy_itable_init=1,lazy_journal_init=1", d.image()); err != nil {
		return err
	}
	return d.mount()
}

func (d *Disk) mount() error {
	return run("mount", "-o", "loop,noinit_itable,errors=remount-ro", d.image(), d.dir)
}

// tryWrite writes 64 kB to a new file, and removes the file.
func (d *Disk) tryWrite() error {
	path := filepath.Join(d.dir, "probe")
	defer os.Remove(path)
	return os.WriteFile(path, make([]byte, 64<<10), 0o600)
}

// checkWriteFails returns an error unless a write to the disk fails with the errno want.
func (d *Disk) checkWriteFails(want unix.Errno) error {
	if err := d.tryWrite(); !errors.Is(err, want) {
		return errors.Join(fmt.Errorf("a write to %s did not fail with %q", d.dir, want.Error()), err)
	}
	return nil
}

// Fill uses up all free space on the disk.
func (d *Disk) Fill() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	file, err := os.Create(d.filler())
	if err != nil {
		return fmt.Errorf("fill the disk: %w", err)
	}
	defer file.Close()
	if err := file.Sync(); err != nil { // Free must find the file after a power cut
		return fmt.Errorf("fill the disk: %w", err)
	}
	size := int64(0)
	for range 3 { // retry, because a server may delete a file in the meantime
		for step := d.size; step >= 4096; {
			switch err := unix.Fallocate(int(file.Fd()), 0, size, step); {
			case err == nil:
				size += step
			case errors.Is(err, unix.ENOSPC):
				step /= 2
			default:
				return fmt.Errorf("fill the disk: %w", err)
			}
		}
		if err = d.checkWriteFails(unix.ENOSPC); err == nil {
			break
		}
	}
	return err
}

// Free releases the space that Fill allocated.
func (d *Disk) Free() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := os.Remove(d.filler()); err != nil {
		return fmt.Errorf("free the disk: %w", err)
	}
	return nil
}

// MakeReadOnly aborts the file system, as ext4 does after an I/O error. All writes then fail with EROFS, even
// on open files, until Host.Reboot is called.
func (d *Disk) MakeReadOnly() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := run("sync", "--file-system", d.dir); err != nil { // the rig copies data directories without syncing them
		return err
	}
	if err := run("mount", "-o", "remount,abort", d.dir); err != nil {
		return err
	}
	return d.checkWriteFails(unix.EROFS)
}

// Reboot kills all processes on the host, remounts a disk that MakeReadOnly has aborted, and starts pgproxy.
func (h *Host) Reboot(ctx context.Context, d *Disk) error {
	d.mu.Lock()
	err := h.killAndRemount(ctx, d)
	d.mu.Unlock()
	if err != nil {
		return err
	}
	h.awaitMember()
	return h.StartMember()
}

// stallScript freezes a file system until its standard input is closed or a timeout expires. It runs as a
// separate process, so that the disk thaws even if the test is killed. This matters because a process that
// waits for a frozen disk cannot be killed. The second fsfreeze is a check: it must fail, because the disk is
// already frozen.
const stallScript = `trap "" INT TERM
fsfreeze --freeze "$1" || exit
fsfreeze --freeze "$1" 2>/dev/null || { echo frozen; timeout --foreground -s KILL "$2" cat; }
fsfreeze --unfreeze "$1"`

// Stall blocks all writes to the disk until thaw is called or limit has passed.
func (d *Disk) Stall(limit time.Duration) (thaw func() error, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	cmd := exec.Command("sh", "-c", stallScript, "sh", d.dir, strconv.FormatFloat(limit.Seconds(), 'f', 3, 64))
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return nil, fmt.Errorf("stall %s: %w", d.dir, err)
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("stall %s: %w", d.dir, err)
	}
	if _, err := out.Read(make([]byte, 16)); err != nil {
		return nil, errors.Join(fmt.Errorf("stall %s: the file system is not frozen", d.dir), in.Close(), cmd.Wait())
	}
	d.mu.stalled = true
	return func() error {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.mu.stalled = false
		return errors.Join(in.Close(), cmd.Wait())
	}, nil
}
