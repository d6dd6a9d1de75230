package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog"
)

const (
	// shutdownMoveLimit is the longest time for which moving the server may delay the host's shutdown.
	shutdownMoveLimit = 2 * time.Minute
	// shutdownQuorumWait is how long to wait for a majority. If all hosts shut down together, the majority
	// never returns.
	shutdownQuorumWait = 10 * time.Second
	// afterMoveLimit is the time allowed for the rest of the shutdown. It equals the systemd unit's
	// TimeoutStopSec.
	afterMoveLimit = 30 * time.Second
)

// moveServerAtShutdown moves a server on a DRBD disk to the other host if this host is shutting down.
// Otherwise DRBD's own units would disconnect the disk while it is primary, which marks the other disk
// Outdated and prevents a failover. If only pgproxy is stopping, the server stays.
func (m *member) moveServerAtShutdown(ctx context.Context) {
	if m.keeper == nil || m.running().Failover.Mode != failover.ModeManaged {
		return
	}
	self, s := m.ownBackend(), m.caughtUpState()
	// There is nothing to move unless this host owns the disk or a running operation may still make it the
	// owner.
	if !s.OnDisk(self) || s.Disk.Holder != self && s.Operation == nil {
		return
	}
	shutdown, err := diskService().ShuttingDown(ctx)
	if err != nil {
		m.log.Warn("cannot determine whether the host is shutting down, so the server is not moved", "err", err)
	}
	if !shutdown {
		return
	}
	m.log.Info("the host is shutting down: moving the server to the other host")
	NotifySystemd(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", (shutdownMoveLimit + afterMoveLimit).Microseconds()))
	ctx, cancel := context.WithTimeout(ctx, shutdownMoveLimit)
	defer cancel()
	if err := m.moveServer(ctx, self); err != nil {
		m.log.Error("the host is shutting down, and the server was not moved", "err", err)
	}
}

// moveServer waits for any running operation, and then requests one switchover if this host still owns the
// disk. It returns nil when this host has released the disk.
func (m *member) moveServer(ctx context.Context, self string) error {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	ordered := false
	for lastQuorum := time.Now(); ; {
		members := m.main.watchdog.Status(ctx)
		if members.Quorum {
			lastQuorum = time.Now()
		}
		switch s := m.main.watchdog.State(); {
		case time.Since(lastQuorum) >= shutdownQuorumWait:
			return errors.New("there is no majority of the members")
		case !s.OnDisk(self):
			return nil
		case s.Operation != nil:
		case s.Disk.Holder != self:
			if m.keeper.Report().Role != drbd.Primary {
				return nil
			}
		case ordered:
			return errors.New("the switchover failed; see pgproxy events")
		default:
			c, err := shutdownSwitchover(s, self, members)
			if err != nil {
				return err
			}
			proposing, cancel := context.WithTimeout(ctx, requestTimeout)
			_, err = m.main.watchdog.Propose(proposing, c)
			cancel()
			ordered = err == nil // an error usually means a leader change, so retry
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("wait for the switchover: %w", ctx.Err())
		}
	}
}

// shutdownSwitchover returns the command that moves the server to the other host, or an error if that host
// cannot or may not take over.
func shutdownSwitchover(s *cluster.State, self string, members watchdog.Status) (cluster.Command, error) {
	other := s.Backend(s.Disk.Other(self))
	switch {
	case s.FailoverOff:
		return cluster.Command{}, errors.New("failover is off")
	case other == nil:
		return cluster.Command{}, errors.New("the DRBD disk has no second host")
	case other.Status == cluster.StatusDetached:
		return cluster.Command{}, fmt.Errorf("%s is detached", other.Name)
	case !slices.ContainsFunc(members.Members, func(o watchdog.MemberStatus) bool {
		return o.Name == other.Agent && (o.State == watchdog.StateLeader || o.State == watchdog.StateFollower)
	}):
		return cluster.Command{}, fmt.Errorf("the pgproxy on %s does not respond", other.Name)
	}
	c := cluster.Command{
		Kind: cluster.KindBegin, At: time.Now(), Backend: self, Operation: cluster.Switchover, Target: other.Name,
		Reason: "its host is shutting down",
	}
	_, err := cluster.Apply(*s, c)
	return c, err
}
