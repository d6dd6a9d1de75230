package member

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
	"github.com/pgproxy/pgproxy/internal/cluster/planned"
	"github.com/pgproxy/pgproxy/watchdog"
)

const (
	// shutdownMoveLimit is how long moving the server may delay the host's shutdown without advancing.
	shutdownMoveLimit = 2 * time.Minute
	// shutdownQuorumWait is how long to wait for a majority. If all hosts shut down together, the majority
	// never returns.
	shutdownQuorumWait = 10 * time.Second
	// afterMoveLimit is the time allowed for the rest of the shutdown. It equals the systemd unit's
	// TimeoutStopSec.
	afterMoveLimit = 30 * time.Second
)

// expectShutdown reports whether the host of a managed server is shutting down, and tells the agent if so. If only
// pgproxy is stopping, the server keeps its role and keeps running.
func (m *member) expectShutdown(ctx context.Context) bool {
	if m.agent == nil || m.running().Failover.Mode != failover.ModeManaged {
		return false
	}
	shutdown, err := m.hostShutsDown(ctx)
	if err != nil {
		m.log.Warn("cannot determine whether the host is shutting down, so the server is neither moved nor stopped", "err", err)
	}
	if shutdown {
		m.agent.ExpectShutdown()
	}
	return shutdown
}

// stopServerAtShutdown stops the server after the agent has ended. A server that the agent has started would otherwise
// outlive its unit, and get only systemd's final SIGTERM, after the file systems should have been unmounted.
func (m *member) stopServerAtShutdown(ctx context.Context) {
	m.log.Info("the host is shutting down: stopping the server")
	if err := m.extendingStop(m.cfg.Agent.StopTimeout, func() error { return m.agent.StopServer(ctx) }); err != nil {
		m.log.Error("the host is shutting down, and the server was not stopped", "err", err)
	}
}

// extendingStop calls work, and keeps systemd waiting for it. work must end by itself after limit without progress.
func (m *member) extendingStop(limit time.Duration, work func() error) error {
	done := make(chan error)
	go func() { done <- work() }()
	for {
		m.notifySystemd(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", (limit + afterMoveLimit).Microseconds()))
		select {
		case err := <-done:
			return err
		case <-time.After(limit):
		}
	}
}

// moveServerAtShutdown switches over to another host if this host, which is shutting down, has the primary. One of two
// members can then hand back its vote. DRBD's own units would otherwise disconnect the disk while it is primary,
// which marks the other disk Outdated and prevents a failover.
func (m *member) moveServerAtShutdown(ctx context.Context) {
	self, s := m.ownBackend(), m.caughtUpState()
	// A running operation may still bring the primary to this host.
	if len(s.Backends) < 2 || !hasPrimary(s, self) && s.Operation == nil {
		return
	}
	m.log.Info("the host is shutting down: moving the server to the other host")
	if err := m.extendingStop(shutdownMoveLimit, func() error { return m.moveServer(ctx, self) }); err != nil {
		m.log.Error("the host is shutting down, and the server was not moved", "err", err)
	}
}

// hasPrimary reports whether the backend is the primary, or owns the DRBD disk.
func hasPrimary(s *cluster.State, backend string) bool {
	if s.OnDisk(backend) {
		return s.Disk.Holder == backend
	}
	return s.Primary == backend
}

// hostShutsDown reports whether systemd is shutting down the host. Users other than root reach systemd only through
// D-Bus, which may be missing or stopped, so pgproxy.service leaves a marker. Asking systemd covers other units.
func (m *member) hostShutsDown(ctx context.Context) (bool, error) {
	if m.keeper != nil {
		return diskService().ShuttingDown(ctx)
	}
	if dir := os.Getenv("RUNTIME_DIRECTORY"); dir != "" {
		if _, err := os.Stat(filepath.Join(dir, "host-shutdown")); err == nil {
			return true, nil
		}
	}
	ctx, cancel := context.WithTimeout(ctx, moveWait)
	defer cancel()
	// systemctl fails in every state except "running", and is missing on a host without systemd.
	state, _ := exec.CommandContext(ctx, "systemctl", "is-system-running").Output()
	return strings.TrimSpace(string(state)) == "stopping", ctx.Err()
}

// moveServer waits for any running operation, and then requests one switchover if this host still has the primary.
// It returns nil when the primary has left this host, and a DRBD disk is released.
func (m *member) moveServer(ctx context.Context, self string) error {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	ordered, began, advanced := false, time.Now(), time.Now()
	for lastQuorum := time.Now(); ; {
		members := m.main.watchdog.Status(ctx)
		if members.Quorum {
			lastQuorum = time.Now()
		}
		switch s := m.main.watchdog.State(); {
		case time.Since(lastQuorum) >= shutdownQuorumWait:
			return errors.New("there is no majority of the members")
		case time.Since(advanced) >= shutdownMoveLimit:
			return fmt.Errorf("the switchover has made no progress for %v", shutdownMoveLimit)
		case s.Operation != nil:
			if time.Since(advanced) >= requestTimeout && m.serversAdvance(ctx) {
				advanced = time.Now()
			}
		case !hasPrimary(s, self):
			if !s.OnDisk(self) || m.keeper == nil || m.keeper.Report().Role != drbd.Primary {
				return nil
			}
		case ordered:
			return errors.New("the switchover failed; see pgproxy events")
		case members.Quorum:
			c, err := m.shutdownSwitchover(ctx, s, members)
			if errors.Is(err, errNoStandby) && time.Since(began) < moveWait {
				break // a new leader has no reports yet
			}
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

func (m *member) serversAdvance(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, moveWait)
	defer cancel()
	reports, _ := m.main.watchdog.AllReports(ctx) // Without a leader, no operation advances.
	return cluster.Reports(reports).Advancing(m.main.watchdog.State(), time.Now())
}

// shutdownSwitchover returns the command that moves the primary to another host, or an error if no host can or may
// take over.
func (m *member) shutdownSwitchover(ctx context.Context, s *cluster.State, members watchdog.Status) (c cluster.Command, err error) {
	c = cluster.Command{Kind: cluster.KindBegin, At: time.Now(), Backend: m.ownBackend(), Operation: cluster.Switchover, Cause: &cause.Cause{Code: cause.HostShutdown}}.For(s)
	switch why := (planned.View{State: s}).Obstacle(planned.Change{Kind: planned.Handover}); {
	case why != "":
		err = errors.New(why)
	case s.OnDisk(c.Backend):
		c.Target, err = diskPeer(s, c.Backend, members)
	default:
		c.Target, err = m.chooseStandby(ctx, s, members)
	}
	if err == nil && !s.OnDisk(c.Backend) {
		c.Unlogged = m.warnOfUnlogged(ctx)
	}
	if err == nil {
		_, err = cluster.Apply(*s, c)
	}
	return c, err
}

// warnOfUnlogged logs the unlogged tables that a switchover empties, and reports whether there may be any.
func (m *member) warnOfUnlogged(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, moveWait)
	defer cancel()
	tables, err := m.agent.UnloggedTables(ctx)
	if len(tables) == 0 && err == nil {
		return false
	}
	m.log.Warn("the switchover empties the unlogged tables", "tables", strings.Join(tables, ", "), "err", err)
	return true
}

// diskPeer returns the other host of the DRBD disk, if it is available.
func diskPeer(s *cluster.State, self string, members watchdog.Status) (string, error) {
	other := s.Backend(s.Disk.Other(self))
	switch {
	case other == nil:
		return "", errors.New("the DRBD disk has no second host")
	case other.Status == cluster.StatusDetached:
		return "", fmt.Errorf("%s is detached", other.Name)
	case !connected(members, other.Agent):
		return "", fmt.Errorf("the pgproxy on %s does not respond", other.Name)
	}
	return other.Name, nil
}

func connected(members watchdog.Status, name string) bool {
	return slices.ContainsFunc(members.Members, func(o watchdog.MemberStatus) bool {
		return o.Name == name && (o.State == watchdog.StateLeader || o.State == watchdog.StateFollower)
	})
}

var errNoStandby = errors.New("no standby is ready")

// chooseStandby returns the best ready standby that has all logical slots.
func (m *member) chooseStandby(ctx context.Context, s *cluster.State, members watchdog.Status) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	reports, err := m.main.watchdog.AllReports(ctx)
	if err != nil {
		return "", fmt.Errorf("%w: %w", errNoStandby, err)
	}
	maps.DeleteFunc(reports, func(member string, _ cluster.Reported) bool { return !connected(members, member) })
	slots, err := m.logicalSlots(ctx)
	if err != nil {
		return "", err
	}
	v := planned.View{State: s, Reports: reports, Observed: m.main.monitor.Observations(), Slots: cluster.Reports(reports).SlotCopies(s, slots)}
	if name := v.Successor(func(s planned.Standby) bool { return len(s.LostSlots) == 0 }); name != "" {
		return name, nil
	}
	if all := v.Standbys(); len(all) > 0 && all[0].Ready() {
		return "", fmt.Errorf("the logical slot %s would be lost, because %s has no ready copy", all[0].LostSlots[0].Name, all[0].Name)
	}
	return "", errNoStandby
}
