package main

import (
	"cmp"
	"context"
	"os"
	"slices"

	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/diskowner"
)

// diskSocket names another socket than that of this host's pgproxy disk. It is for tests, whose hosts share their files.
const diskSocket = "PGPROXY_TEST_DISK_SOCKET"

// diskService returns the client of this host's pgproxy disk.
func diskService() drbd.Client {
	return drbd.Client{Socket: cmp.Or(os.Getenv(diskSocket), drbd.Socket)}
}

// newKeeper makes what keeps the disk that the server of this host has together with another host; nil: it has it to itself.
func (m *member) newKeeper() *drbd.Keeper {
	if m.cfg.Agent == nil || m.cfg.Agent.Storage == nil {
		return nil
	}
	self, name := m.ownBackend(), m.cfg.Name
	service := diskService()
	change := func(ctx context.Context, reason string, c cluster.DiskChange) error {
		return m.propose(ctx, cluster.Command{Kind: cluster.KindDisk, Backend: self, Disk: &c, Reason: reason})
	}
	return drbd.NewKeeper(drbd.Deps{
		Self: self,
		Record: func() (diskowner.Disk, uint64) {
			s := m.caughtUp()
			if !s.OnDisk(self) || s.Backend(self).Agent != name { // the leader's file has other names than this one
				return diskowner.Disk{}, s.Epoch
			}
			return *s.Disk, s.Epoch
		},
		Changed: m.watchdog.Changed, Look: service.Look, AwaitUnfence: service.AwaitUnfence, Do: service.Do,
		Split: func() bool {
			return slices.ContainsFunc(m.caughtUp().Problems, func(p cluster.Problem) bool { return p.Kind == cluster.ProblemSplitBrain })
		},
		Rely: func(ctx context.Context, term uint64, on string) error {
			return change(ctx, cmp.Or(m.keeper.Report().Unsafe, "only "+on+" gets it"), cluster.DiskChange{Term: term, On: on})
		},
		Rejoin: func(ctx context.Context, term, seen uint64) error {
			return change(ctx, "", cluster.DiskChange{Term: term, Seen: seen})
		},
		Logger: m.log,
	})
}

// localDisk returns what the leader is told of the disk that this host has together with another one; nil: there is none.
func (m *member) localDisk() *cluster.LocalDisk {
	if m.keeper == nil {
		return nil
	}
	r := m.keeper.Report()
	return &cluster.LocalDisk{
		Resource: r.Resource, State: string(r.Disk), Connected: r.Connection == drbd.Connected, Synced: r.Synced,
		Generations: r.Generations, Ahead: r.Ahead, Trouble: r.Trouble,
	}
}
