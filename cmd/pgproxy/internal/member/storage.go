package member

import (
	"cmp"
	"context"
	"os"
	"slices"

	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/diskowner"
)

// diskSocketVariable is the environment variable that overrides the socket of pgproxy disk. Tests need it
// because their hosts share one file system.
const diskSocketVariable = "PGPROXY_TEST_DISK_SOCKET"

// diskService returns a client for this host's pgproxy disk service.
func diskService() drbd.Client {
	return drbd.Client{Socket: cmp.Or(os.Getenv(diskSocketVariable), drbd.Socket)}
}

// newKeeper returns the manager of this host's DRBD disk, or nil if the server does not use one.
func (m *member) newKeeper() *drbd.Keeper {
	if m.cfg.Agent == nil || m.cfg.Agent.Storage == nil {
		return nil
	}
	self, name := m.ownBackend(), m.cfg.Name
	service := diskService()
	change := func(ctx context.Context, reason string, c cluster.DiskChange) error {
		return m.main.propose(ctx, cluster.Command{Kind: cluster.KindDisk, Backend: self, Disk: &c, Reason: reason})
	}
	return drbd.NewKeeper(drbd.Deps{
		Self: self,
		Record: func() (diskowner.Disk, uint64) {
			s := m.caughtUpState()
			// The cluster state does not list this member as a host of the disk.
			if !s.OnDisk(self) || s.Backend(self).Agent != name {
				return diskowner.Disk{}, s.Epoch
			}
			return *s.Disk, s.Epoch
		},
		Changed: m.main.watchdog.Changed, Look: service.Look, AwaitUnfence: service.AwaitUnfence, Do: service.Do,
		Split: func() bool {
			return slices.ContainsFunc(m.caughtUpState().Problems, func(p cluster.Problem) bool { return p.Kind == cluster.ProblemSplitBrain })
		},
		Rely: func(ctx context.Context, term uint64, on string) error {
			return change(ctx, cmp.Or(m.keeper.Report().Unsafe, "only "+on+" gets it"), cluster.DiskChange{Term: term, On: on})
		},
		Rejoin: func(ctx context.Context, term, seen uint64) error {
			return change(ctx, "", cluster.DiskChange{Term: term, Seen: seen})
		},
		Logger: m.main.log,
	})
}

// localDisk returns the state of this host's DRBD disk for the member's report, or nil if there is no such
// disk.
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
