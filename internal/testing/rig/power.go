package rig

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// ErrOff is the error for starting or signaling pgproxy on a host that is switched off.
var ErrOff = errors.New("the host is switched off")

// IsOff reports whether SwitchOff is in effect.
func (h *Host) IsOff() bool {
	h.power.Lock()
	defer h.power.Unlock()
	return h.power.off
}

// SwitchOff takes the carrier from the host's cables and kills its processes. Its disks lose their unsynced writes.
func (h *Host) SwitchOff() (err error) {
	h.power.Lock()
	defer h.power.Unlock()
	h.power.off = true
	for _, cable := range h.Cables {
		err = errors.Join(err, cable.Pull())
	}
	return errors.Join(err, h.signalAll(syscall.SIGSTOP), h.losePower())
}

// SwitchOffTogether switches hosts off. It first stops all their processes, so that no host sees another one fail.
func SwitchOffTogether(hosts []*Host) (err error) {
	for _, h := range hosts {
		err = errors.Join(err, h.Freeze())
	}
	var g errgroup.Group
	for _, h := range hosts {
		g.Go(h.SwitchOff)
	}
	return errors.Join(err, g.Wait())
}

// SwitchOn undoes SwitchOff and starts pgproxy. It does nothing if the host is on.
func (h *Host) SwitchOn() (err error) {
	h.power.Lock()
	defer h.power.Unlock()
	if !h.power.off {
		return nil
	}
	h.awaitMember()
	h.power.off = false
	if h.Site != nil { // all hosts share the kernel's boot ID, so the member would not notice the boot
		err = os.RemoveAll(filepath.Join(h.MemberDir, "boot_id"))
	}
	for _, cable := range h.Cables {
		err = errors.Join(err, cable.Plug())
	}
	return errors.Join(err, h.startMember())
}

// Freeze stops all processes on the host with SIGSTOP. Its kernel and its clock keep running.
func (h *Host) Freeze() error { return h.signalAll(syscall.SIGSTOP) }

// Thaw undoes Freeze.
func (h *Host) Thaw() error { return h.signalAll(syscall.SIGCONT) }

// signalAll sends sig to all processes on the host.
func (h *Host) signalAll(sig syscall.Signal) error {
	for range 2 { // the second pass finds the children that were forked during the first
		pids, err := h.Net.Processes()
		if err = errors.Join(err, pgserver.Signal(pids, sig)); err != nil {
			return err
		}
	}
	return nil
}

// Snapshot copies the server's data directory and the member's data_dir while the host's processes are stopped, as a
// hypervisor does. The function restore replaces both with the copies. The host must be off for that.
func (h *Host) Snapshot() (restore func() error, err error) {
	const suffix = "-snapshot"
	dirs := []string{h.DataDir, h.MemberDir}
	err = h.signalAll(syscall.SIGSTOP)
	for _, dir := range dirs {
		err = errors.Join(err, run("cp", "-a", dir, dir+suffix))
	}
	restore = func() error {
		h.awaitMember()
		pgproc.FreeMemory(h.DataDir)
		for _, dir := range dirs {
			if err := errors.Join(os.RemoveAll(dir), os.Rename(dir+suffix, dir)); err != nil {
				return fmt.Errorf("restore the snapshot of %s: %w", h.Name, err)
			}
		}
		return h.Sync()
	}
	return restore, errors.Join(err, h.signalAll(syscall.SIGCONT), h.Sync())
}
