package local

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/internal/sleep"
)

const (
	// ImmediateShutdownTimeout is how long an immediate shutdown may take before the agent sends SIGKILL.
	ImmediateShutdownTimeout = 5 * time.Second
	// killTimeout limits how long a failover waits for the processes of the failed primary to die after
	// SIGKILL (S6).
	killTimeout = 300 * time.Millisecond
)

// ExpectShutdown notes that systemd is shutting down the host, so that agent.stop_command may block.
func (s *Server) ExpectShutdown() { s.hostStops.Store(true) }

// ExpectsShutdown reports whether ExpectShutdown has been called.
func (s *Server) ExpectsShutdown() bool { return s.hostStops.Load() }

// StopFast requests a fast shutdown and waits for all server processes to exit. It fails if the shutdown makes no
// progress for the given time, and never escalates.
func (s *Server) StopFast(ctx context.Context, within time.Duration) error {
	dir := s.DataDir()
	return s.shutDown(ctx, within, func() (bool, error) {
		left, err := pgproc.In(dir)
		return len(left) == 0, err
	})
}

// shutDown requests a fast shutdown and waits until done returns true, or it has made no progress for the given time.
func (s *Server) shutDown(ctx context.Context, within time.Duration, done func() (bool, error)) error {
	dir := s.DataDir()
	pid, err := datadir.Postmaster(dir)
	if err != nil {
		return fmt.Errorf("stop server: %w", err)
	}
	outer := ctx
	ctx, cancel := s.WhileAdvancing(ctx, within)
	requestDone := make(chan error, 1)
	go func() { requestDone <- s.requestStop(ctx, pid) }()
	requestReturned := false
	err = sleep.Until(ctx, func() (bool, error) {
		select {
		case err := <-requestDone:
			if requestReturned = true; err != nil {
				return false, err
			}
		default:
		}
		return done()
	})
	late := ctx.Err() != nil && !errors.Is(outer.Err(), context.Canceled)
	if cancel(); !requestReturned {
		// Wait for the goroutine that requested the shutdown. It returns soon, because canceling ctx kills a
		// running stop command.
		<-requestDone
	}
	if err != nil && late {
		err = fmt.Errorf("the server has not stopped within %v: %s", within, datadir.ProcessesIn(dir))
	}
	if err != nil {
		return fmt.Errorf("stop server: %w", err)
	}
	return nil
}

// stopCommandWait is how long agent.stop_command may run before the agent also sends a shutdown signal to a
// server on a DRBD disk.
const stopCommandWait = 3 * time.Second

// requestStop requests a fast shutdown from the postmaster, with agent.stop_command or with SIGINT. It also
// sends the signal if the stop command has no effect, for example because the server was started by hand and
// not by its systemd unit.
func (s *Server) requestStop(ctx context.Context, pid int) error {
	// There is no postmaster to signal, although its children may still be running.
	if pid == 0 {
		return nil
	}
	if s.cfg.StopCommand != "" {
		// Also signal the postmaster if the stop command takes too long. During a host
		// shutdown, systemctl waits for pgproxy to exit, while pgproxy waits for the server to move to the
		// other host. The signal breaks that deadlock.
		if s.cfg.OnDRBD || s.hostStops.Load() {
			defer time.AfterFunc(stopCommandWait, func() { _ = datadir.Signal(pid, syscall.SIGINT) }).Stop()
		}
		// A command such as pg_ctl has a timeout of its own. systemctl needs D-Bus, which may have stopped already.
		if err := s.shell(ctx, "agent.stop_command", s.cfg.StopCommand); err != nil && !s.hostStops.Load() && !datadir.Stopping(s.DataDir()) {
			return err
		} else if err != nil && ctx.Err() == nil {
			s.log.Warn("agent.stop_command failed while the host or the server is shutting down", "err", err)
		}
		if now, err := datadir.Postmaster(s.DataDir()); now != pid || err != nil || datadir.Stopping(s.DataDir()) {
			return err
		}
		s.log.Warn("agent.stop_command left the server running; stopping it with a signal")
	}
	return datadir.Signal(pid, syscall.SIGINT)
}

// walSenderTimeout is how long the shutdown in a switchover waits for WAL receivers other than the target.
const walSenderTimeout = time.Second

// StopClean shuts the server down and returns once its WAL is complete. The postmaster may keep running until
// the archiver has finished. After walSenderTimeout without progress, StopClean disconnects the receivers that have not
// received the remaining WAL, such as a slow consumer or a frozen standby. It never disconnects the target
// of the switchover, which uses the given slot.
func (s *Server) StopClean(ctx context.Context, slot string) error {
	row, err := query.Row(ctx, s.Conn, "SELECT max(active_pid) FROM pg_replication_slots WHERE slot_name = "+sqlquote.Literal(slot))
	if err != nil {
		return fmt.Errorf("stop server: %w", err)
	}
	spared, _ := strconv.Atoi(row[0]) // 0 if the target has no WAL sender
	dir, began, checkedAt := s.DataDir(), time.Now(), time.Time{}
	return s.shutDown(ctx, s.cfg.StopTimeout, func() (bool, error) {
		if time.Since(checkedAt) < 20*sleep.PollInterval {
			return false, nil
		}
		checkedAt = time.Now()
		pid, err := datadir.Postmaster(dir)
		if err != nil || pid != 0 && !datadir.Stopping(dir) {
			return false, err
		}
		c, err := s.ReadControl(ctx)
		switch {
		case err != nil:
			return false, err
		case c.Clean():
			return true, nil
		case pid == 0:
			return false, fmt.Errorf("the server exited without a clean shutdown; pg_control shows the state %s", c.State)
		case time.Since(began) >= walSenderTimeout && s.Progress().Idle() >= walSenderTimeout:
			return false, s.EndSenders(spared)
		}
		return false, nil
	})
}

// EndSenders terminates all WAL senders except the one with the given process ID. A shutdown would otherwise
// wait for them indefinitely.
func (s *Server) EndSenders(except int) error {
	return pgproc.Each(s.DataDir(), "walsender", func(pid int, title string) error {
		if pid == except {
			return nil
		}
		s.log.Warn("terminating a WAL sender that delays the shutdown", "process", title)
		return datadir.Signal(pid, syscall.SIGTERM)
	})
}

// EndLingering waits for a server that has shut down but whose postmaster is still running, usually because
// of the archiver. If the processes have not exited after wait, it stops them by force.
func (s *Server) EndLingering(ctx context.Context, wait time.Duration) error {
	pid, err := datadir.Postmaster(s.DataDir())
	if pid == 0 || err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	if err := datadir.AwaitGone(bounded, s.DataDir()); err == nil || ctx.Err() != nil {
		return err
	}
	return s.StopHard(ctx)
}

// FastShutdownTimeout is how long StopHard waits for a fast shutdown before it escalates. A fast shutdown
// waits until the standbys have received the remaining WAL, which no standby needs from a replaced primary.
const FastShutdownTimeout = 2 * time.Second

// StopHard stops the server by any means. It tries a fast shutdown, then an immediate shutdown, then SIGKILL.
func (s *Server) StopHard(ctx context.Context) error { return s.stop(ctx, true) }

// StopInOrder is like StopHard, but does not interrupt a fast shutdown that advances.
func (s *Server) StopInOrder(ctx context.Context) error { return s.stop(ctx, false) }

func (s *Server) stop(ctx context.Context, urgent bool) error {
	dir := s.DataDir()
	if left, err := pgproc.In(dir); len(left) == 0 {
		return err
	}
	within := FastShutdownTimeout
	if s.cfg.StopCommand != "" {
		// A stop command may need more time than a signal.
		within = s.cfg.StopTimeout
	}
	fast, cancelFast := ctx, func() {}
	if urgent {
		fast, cancelFast = context.WithTimeout(ctx, within)
	}
	defer cancelFast()
	err := s.StopFast(fast, within)
	if err == nil || ctx.Err() != nil {
		return err
	}
	s.log.Warn("fast shutdown failed; trying an immediate shutdown", "err", err)
	if pid, err := datadir.Postmaster(dir); pid != 0 && err == nil {
		if err := datadir.Signal(pid, syscall.SIGQUIT); err != nil {
			return fmt.Errorf("stop server: %w", err)
		}
		immediate, cancel := context.WithTimeout(ctx, ImmediateShutdownTimeout)
		defer cancel()
		if datadir.AwaitGone(immediate, dir) == nil {
			return nil
		}
		s.log.Warn("immediate shutdown failed; sending SIGKILL")
	}
	killed, cancel := context.WithTimeout(ctx, ImmediateShutdownTimeout)
	defer cancel()
	if err := datadir.KillAll(killed, dir); err != nil {
		return fmt.Errorf("kill server: %w", err)
	}
	return nil
}

// Kill sends SIGKILL to all server processes and waits at most killTimeout for them to exit.
func (s *Server) Kill(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	if err := datadir.KillAll(ctx, s.DataDir()); err != nil {
		return fmt.Errorf("kill server: %w", err)
	}
	return nil
}

// StopPrivate stops a server that pg_upgrade or a rehearsal has started. It prefers a clean shutdown, which keeps the
// rows of unlogged tables.
func StopPrivate(ctx context.Context, dir string) error {
	dir = disk.Resolve(dir)
	if pid, _ := datadir.Postmaster(dir); pid != 0 && datadir.Signal(pid, syscall.SIGINT) == nil {
		fast, cancel := context.WithTimeout(ctx, ImmediateShutdownTimeout)
		defer cancel()
		_ = datadir.AwaitGone(fast, dir) // datadir.KillAll ends the remaining processes
	}
	killed, cancel := context.WithTimeout(ctx, ImmediateShutdownTimeout)
	defer cancel()
	return datadir.KillAll(killed, dir)
}
