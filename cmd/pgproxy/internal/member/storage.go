package member

import (
	"cmp"
	"context"
	"os"
	"slices"

	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diskowner"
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
		Changed: m.main.watchdog.Changed, Look: service.Look, AwaitUnfence: service.AwaitUnfence, Do: service.Do, Users: service.Users,
		Switchover: func() uint64 {
			if o := m.main.watchdog.State().Operation; o != nil && o.Old == self && o.Phase == cluster.PhaseCheckpoint {
				return o.ID
			}
			return 0
		},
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

// addDisk adds the state of this host's DRBD disk, if it has one, to the agent's report.
func (m *member) addDisk(l *cluster.Local) {
	if m.keeper == nil {
		return
	}
	r := m.keeper.Report()
	users, checked := m.keeper.Users(l.Operation)
	l.Disk = &cluster.LocalDisk{
		Resource: r.Resource, State: string(r.Disk), Connected: r.Connection == drbd.Connected, Synced: r.Synced,
		Generations: r.Generations, Ahead: r.Ahead, Trouble: r.Trouble, Users: users,
	}
	// The leader continues a switchover when it learns of the checkpoint, so it must know the users by then.
	l.Flushed = l.Flushed && checked
}
