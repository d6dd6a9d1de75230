package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// keeperPair runs a drbd.Keeper for each of the two virtual machines. The disk record, which is normally in
// the cluster state, is kept in the test process. A host in mu.away cannot change the record.
type keeperPair struct {
	*machines
	mu struct {
		sync.Mutex
		record diskowner.Disk
		epoch  uint64
		away   map[string]bool
	}
	changed notify.Notifier
	keepers map[string]*drbd.Keeper
	stop    map[string]func()
}

func startKeeperPair(t *testing.T) *keeperPair {
	k := &keeperPair{machines: startMachines(t), keepers: make(map[string]*drbd.Keeper), stop: make(map[string]func())}
	k.mu.record.Hosts, k.mu.away = []string{"h1", "h2"}, make(map[string]bool)
	for _, host := range k.mu.record.Hosts {
		k.must(host, `printf '#!/bin/sh\nexit $(cat /run/fence)\n' >/etc/fence && chmod 755 /etc/fence && echo 1 >/run/fence &&
			sed -i 's|"/bin/pgproxy fence-peer"|/etc/fence|' /etc/drbd.conf`)
	}
	k.must("h1", "drbdadm primary r0 && mkfs.ext4 -q /dev/drbd0 && drbdadm secondary r0")
	for _, host := range k.mu.record.Hosts {
		k.startKeeper(host)
	}
	return k
}

// startKeeper starts the Keeper of a machine.
func (k *keeperPair) startKeeper(host string) {
	peer := map[string]string{"h1": "h2", "h2": "h1"}[host]
	device := drbd.NewDevice(drbd.Config{Kind: "drbd", Resource: "r0", Mount: "/data", Filesystem: "ext4"},
		func(_ context.Context, program string, args ...string) (string, error) {
			command := strings.Join(append([]string{program}, args...), " ")
			output, code := k.run(host, command)
			if code != 0 {
				return output, &drbd.ExitError{Command: command, Code: code, Output: output}
			}
			return output, nil
		})
	keeper := drbd.NewKeeper(drbd.Deps{
		Self: host, Logger: slog.New(slog.NewTextHandler(k.t.Output(), nil)).With("host", host), Changed: k.changed.Next, Look: device.Look,
		Split:        func() bool { return false },
		Record:       func() (diskowner.Disk, uint64) { k.mu.Lock(); defer k.mu.Unlock(); return k.mu.record, k.mu.epoch },
		AwaitUnfence: func(context.Context) error { return errors.New("these machines have no pgproxy disk") },
		Do: func(ctx context.Context, action drbd.Action, alone bool) error {
			if alone {
				k.must(host, "echo 4 >/run/fence")
				defer k.must(host, "echo 1 >/run/fence")
			}
			return device.Do(ctx, action)
		},
		Rely: func(_ context.Context, term uint64, on string) error {
			return k.change(host, func(d diskowner.Disk, epoch uint64) (diskowner.Disk, error) { return d.Rely(host, term, on, epoch) })
		},
		Rejoin: func(_ context.Context, term, seen uint64) error {
			return k.change(host, func(d diskowner.Disk, _ uint64) (diskowner.Disk, error) { return d.Rejoin(host, term, peer, seen) })
		},
	})
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() { defer close(ended); _ = keeper.Run(ctx) }()
	k.keepers[host], k.stop[host] = keeper, sync.OnceFunc(func() { cancel(); <-ended })
	k.t.Cleanup(k.stop[host])
}

// change applies f to the disk record on behalf of the host named by, or of the cluster if by is "". It fails
// if that host is cut off.
func (k *keeperPair) change(by string, f func(diskowner.Disk, uint64) (diskowner.Disk, error)) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.mu.away[by] {
		return errors.New("no majority")
	}
	next, err := f(k.mu.record, k.mu.epoch+1)
	if err == nil {
		k.mu.record = next
		k.mu.epoch++
		k.changed.Notify()
	}
	return err
}

// assignDisk makes host the disk owner. It waits until the disk is usable there and the record lists the
// given hosts as current.
func (k *keeperPair) assignDisk(host string, current ...string) {
	k.t.Helper()
	began := time.Now()
	if err := k.change("", func(d diskowner.Disk, _ uint64) (diskowner.Disk, error) { return d.Give(host) }); err != nil {
		k.t.Fatal(err)
	}
	k.await(host, "holds the disk", k.keepers[host].Usable)
	k.t.Logf("%s holds the disk after %v", host, time.Since(began).Round(100*time.Millisecond))
	k.awaitCurrent(current...)
}

// awaitCurrent waits until the record lists exactly the given hosts as having all writes.
func (k *keeperPair) awaitCurrent(hosts ...string) {
	k.t.Helper()
	k.await(fmt.Sprint(hosts), "have everything", func() bool {
		k.mu.Lock()
		defer k.mu.Unlock()
		return slices.Equal(slices.Sorted(slices.Values(k.mu.record.Current)), hosts)
	})
}

// await waits for a condition, and prints the reports and the record if the wait fails.
func (k *keeperPair) await(who, what string, is func() bool) {
	k.t.Helper()
	await.Until(k.t, who+" "+what, func(context.Context) error {
		if is() {
			return nil
		}
		k.mu.Lock()
		record := fmt.Sprintf("%+v", k.mu.record)
		k.mu.Unlock()
		return fmt.Errorf("h1 %+v, h2 %+v, record %s", k.keepers["h1"].Report(), k.keepers["h2"].Report(), record)
	}, await.Every(100*time.Millisecond))
}

// appendLine appends a line to a file on the DRBD disk and syncs the file.
func (k *keeperPair) appendLine(host, text string) {
	k.must(host, "echo "+text+" >>/data/lines && sync /data/lines")
}

func (k *keeperPair) checkLines(host, want string) {
	k.t.Helper()
	if got := strings.Join(strings.Fields(k.must(host, "cat /data/lines")), " "); got != want {
		k.t.Errorf("%s has the lines %q, want %q", host, got, want)
	}
}

// TestRealDiskMoves moves a real DRBD disk between the hosts and checks that no synced write is lost.
func TestRealDiskMoves(t *testing.T) {
	pgtest.Long(t)
	k := startKeeperPair(t)
	k.assignDisk("h1", "h1", "h2")
	k.appendLine("h1", "one")

	t.Log("moved by order")
	k.assignDisk("h2", "h1", "h2")
	k.checkLines("h2", "one")
	k.appendLine("h2", "two")

	t.Log("the holder is cut off from everybody, and comes back")
	k.mu.Lock()
	k.mu.away["h2"] = true
	k.mu.Unlock()
	k.lab("cut", "h2")
	k.until("h2", "grep -q ' s-----' /proc/drbd")
	k.assignDisk("h1", "h1")
	k.checkLines("h1", "one two")
	k.appendLine("h1", "three")
	k.mu.Lock()
	k.mu.away["h2"] = false
	k.mu.Unlock()
	k.lab("join", "h2")
	k.awaitCurrent("h1", "h2")

	t.Log("nobody answers on the holder, and the disks are connected")
	k.stop["h1"]()
	k.assignDisk("h2", "h2")
	k.checkLines("h2", "one two three")
	k.startKeeper("h1")
	k.awaitCurrent("h1", "h2")
}
