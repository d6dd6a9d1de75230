package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// fenceAgent has the interface of ClusterLabs' fence agents. It tries to reach the device for 20 s, leaves its request
// in a file, and waits until the device has renamed that file to the response.
const fenceAgent = `#!/bin/bash
cd "$(dirname "$0")" || exit 1
while IFS== read -r key value; do declare "$key=$value"; done
while [ -e unreachable ]; do
	[ $SECONDS -lt 20 ] || { echo "the device does not respond"; exit 1; }
	sleep 1
done
: >"$plug.$action.$$"
while [ -e "$plug.$action.$$" ]; do sleep 0.1; done
rm "is-on.$$" 2>/dev/null && exit 0
rm "is-off.$$" || exit 1
[ "$action" = off ] || exit 2
`

// FenceTime is how long a fence device normally needs to switch a host off.
const FenceTime = time.Second

// FenceDevices simulates one fence device for each host. A device completes a request even if the requesting host has
// been switched off in the meantime.
type FenceDevices struct {
	dir     string
	needs   atomic.Int64 // time.Duration from a request until the host is off
	stop    context.CancelFunc
	running sync.WaitGroup

	mu struct {
		sync.Mutex
		fenced []*Host
		err    error
	}
}

func (c *Cluster) startFenceDevices() error {
	d := &FenceDevices{dir: filepath.Join(c.o.Dir, "fence")}
	syscall.ForkLock.RLock() // see Install
	err := errors.Join(c.bin.Mkdir(d.dir), c.bin.WriteFile(d.agent(), fenceAgent), os.Chmod(d.agent(), 0o755))
	syscall.ForkLock.RUnlock()
	if err != nil {
		return fmt.Errorf("install the fence agent: %w", err)
	}
	d.SetTime(FenceTime)
	ctx, stop := context.WithCancel(context.Background())
	c.Fence, d.stop = d, stop
	for _, h := range c.Hosts {
		d.running.Go(func() { d.serve(ctx, h) })
	}
	return nil
}

func (d *FenceDevices) agent() string { return filepath.Join(d.dir, "agent") }

// config returns the key fence of the watchdog section.
func (d *FenceDevices) config(hosts []*Host) string {
	text := "fence:\n  devices:\n"
	for _, h := range hosts {
		text += fmt.Sprintf("    - {member: %s, agent: %s, options: [plug=%[1]s]}\n", h.Name, d.agent())
	}
	return text
}

// serve handles the requests for one host until ctx ends.
func (d *FenceDevices) serve(ctx context.Context, h *Host) {
	pause := func(length time.Duration) bool {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(length):
			return true
		}
	}
	for pause(100 * time.Millisecond) {
		// Glob fails only for a malformed pattern.
		off, _ := filepath.Glob(filepath.Join(d.dir, h.Name+".off.*"))
		status, _ := filepath.Glob(filepath.Join(d.dir, h.Name+".status.*"))
		var fenced []*Host
		var err error
		if len(off) > 0 && pause(time.Duration(d.needs.Load())) && !h.IsOff() {
			fenced, err = []*Host{h}, h.SwitchOff()
		}
		response := "is-on"
		if len(off) > 0 || h.IsOff() {
			response = "is-off"
		}
		for _, request := range append(off, status...) {
			err = errors.Join(err, os.Rename(request, filepath.Join(d.dir, response+filepath.Ext(request))))
		}
		d.mu.Lock()
		d.mu.fenced = append(d.mu.fenced, fenced...)
		if err != nil {
			d.mu.err = fmt.Errorf("fence device of %s: %w", h.Name, err)
		}
		d.mu.Unlock()
	}
}

// SetTime sets how long the devices need to switch a host off.
func (d *FenceDevices) SetTime(needs time.Duration) { d.needs.Store(int64(needs)) }

// Disconnect makes the devices unreachable.
func (d *FenceDevices) Disconnect() error {
	return os.WriteFile(filepath.Join(d.dir, "unreachable"), nil, 0o644)
}

// Connect undoes Disconnect.
func (d *FenceDevices) Connect() error { return os.Remove(filepath.Join(d.dir, "unreachable")) }

// TakeFenced returns the running hosts that the devices have switched off since the last call.
func (d *FenceDevices) TakeFenced() ([]*Host, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	fenced := d.mu.fenced
	d.mu.fenced = nil
	return fenced, d.mu.err
}
