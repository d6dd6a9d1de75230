package local

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/run"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/internal/text/shellquote"
)

const (
	// startWatchTime is how long the agent watches a starting server. A slower start, such as a long crash
	// recovery, continues in the background and is tracked by inspections.
	startWatchTime = 5 * time.Second
	// pidFileTimeout is how long a postmaster may take to write postmaster.pid after agent.start_command has returned.
	pidFileTimeout = 5 * time.Second
	// pgCtlTimeout is the same limit for a postmaster that pg_ctl starts. It can be long, because pg_ctl exits as soon
	// as the postmaster does.
	pgCtlTimeout = time.Minute
)

// ConfigurationError means that the server failed to start because of its configuration, so a rebuild would
// not help. Either the server exited before replaying any WAL, or its settings are too low for a standby and
// agent.start_command keeps the agent from raising them.
type ConfigurationError struct{ Err error }

func (e *ConfigurationError) Error() string { return e.Err.Error() }

func (e *ConfigurationError) Unwrap() error { return e.Err }

// ClearLeftovers waits until the processes of the previous server have exited, and removes its stale lock files.
func (s *Server) ClearLeftovers(ctx context.Context) error {
	dir := s.DataDir()
	orphans, cancel := context.WithTimeout(ctx, ImmediateShutdownTimeout)
	defer cancel()
	if err := datadir.AwaitGone(orphans, dir); err != nil && ctx.Err() != nil {
		return ctx.Err()
	} else if err != nil {
		return fmt.Errorf("start server: processes of the previous server have not exited: %s", datadir.ProcessesIn(dir))
	}
	if err := s.RemoveStaleLocks(ctx, dir); err != nil {
		return fmt.Errorf("start server: %w", err)
	}
	return nil
}

// Start launches the server in the role that its signal files specify. It returns once the server has finished
// starting up, or has stayed alive for startWatchTime.
func (s *Server) Start(ctx context.Context) error {
	dir, logAt, replayAt := s.DataDir(), fileSize(s.logFile()), s.controlFileModTime()
	// The server logs these messages for clients that connect during startup. They do not explain a failed
	// start.
	refusals := []string{"the database system is "}
	var ctl *pgCtl
	failed := func(err error) error {
		why, found := s.fatalMessagesSince(logAt, refusals)
		if !found {
			why = strings.TrimPrefix(ctl.output()+"; "+why, "; ")
		}
		err = fmt.Errorf("start server: %w; %s", err, s.Conceal(why))
		short := s.configuredShortages(ctx, s.ConfigOption())
		if len(short) > 0 {
			err = fmt.Errorf("%w; settings are too low for a standby: %v", err, short)
		}
		if s.controlFileModTime().Equal(replayAt) || s.cfg.StartCommand != "" && len(short) > 0 {
			return &ConfigurationError{err}
		}
		return err
	}
	if err := s.discardConflictSlot(); err != nil {
		return fmt.Errorf("start server: %w", err)
	}
	s.CreateRuntimeDirectories()
	s.cfg.BeforeStart(ctx)
	ctl, err := s.launch(ctx)
	if err != nil && ctx.Err() != nil {
		return ctx.Err()
	} else if err != nil {
		return failed(err)
	}
	// Remove the agent's options from postmaster.opts afterward. An error is ignored, because the periodic
	// housekeeping does this too.
	defer func() { _ = ForgetOwnOptions(dir) }()
	// seen is true once the postmaster has been seen or pg_ctl has exited.
	began, seen, limit := time.Now(), false, pidFileTimeout
	var ended <-chan struct{}
	if ctl != nil {
		ended, limit = ctl.ended, pgCtlTimeout
	}
	// A canceled start returns only when the postmaster can be found or will not appear. Otherwise the next step
	// would take the server for stopped while pg_ctl starts it.
	return sleep.Until(context.WithoutCancel(ctx), func() (bool, error) {
		select {
		case <-ended:
			seen = true
		default:
		}
		// Look for the postmaster only after checking whether pg_ctl has exited. If pg_ctl had exited by
		// then, a missing postmaster means that the start failed.
		pid, err := datadir.Postmaster(dir)
		switch alive := pid != 0; {
		case err != nil:
			return false, err
		case !alive && !seen && time.Since(began) <= limit:
			return false, nil
		case ctx.Err() != nil:
			return false, ctx.Err()
		case !alive:
			return false, failed(errors.New("the postmaster has exited"))
		}
		seen = true
		if time.Since(began) > startWatchTime {
			return true, nil
		}
		asked, cancel := context.WithTimeout(ctx, s.cfg.Timeout)
		defer cancel()
		conn, err := s.Connect(asked)
		if err == nil {
			query.Close(conn)
			return true, nil
		}
		if pg, ok := query.PgError(err); ok {
			// Remember the text of this refusal, so that it is not reported as the cause of a failed start.
			// The built-in English text does not match if the server logs in another language.
			refusals = append(refusals, pg.Message)
		}
		return StateOf(err) == cluster.ServerUnknown, nil
	})
}

// pgCtl is a run of pg_ctl start.
type pgCtl struct {
	ended   chan struct{}   // closed when pg_ctl has exited
	printed strings.Builder // complete once ended is closed
}

// output returns the last lines that pg_ctl has printed, after a start that has failed. c may be nil.
func (c *pgCtl) output() string {
	if c == nil {
		return ""
	}
	select {
	case <-c.ended:
		return run.LastLines(c.printed.String(), 3)
	case <-time.After(time.Second): // pg_ctl looks for the postmaster ten times per second.
		return ""
	}
}

// launch starts the server with agent.start_command, or else with pg_ctl and the host's usual options. The result is
// nil if agent.start_command was used.
func (s *Server) launch(ctx context.Context) (*pgCtl, error) {
	if s.cfg.StartCommand != "" {
		err := s.shell(ctx, "agent.start_command", s.cfg.StartCommand)
		if err != nil && ctx.Err() == nil && s.Progress().StartupPID != 0 { // the command has a timeout of its own
			s.log.Warn("agent.start_command has failed, but the server is starting", "err", err)
			return nil, nil
		}
		return nil, err
	}
	host, err := s.Startup()
	if err != nil {
		return nil, err
	}
	args := []string{"start", "-w", "-t", fmt.Sprint(int(pgCtlTimeout.Seconds())), "-s", "-D", s.Paths().Data, "-l", s.logFile()}
	args = append(args, host.Control...)
	options := slices.Concat(s.ConfigOption(), host.Options)
	if raised := s.configuredShortages(ctx, options).Options(); len(raised) > 0 {
		s.log.Warn("starting the standby with higher settings than configured, to match its primary", "options", strings.Join(raised, " "))
		options = slices.Concat(options, raised)
	}
	// pg_ctl joins the -o options and passes them to a shell, so they need quoting.
	for _, o := range slices.Concat(options, s.portOptions(ctx, options)) {
		args = append(args, "-o", shellquote.Word(o))
	}
	// The options above are incomplete if ctx has ended.
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	// The server must outlive ctx and this process, so neither of them ends pg_ctl.
	cmd := s.Command(context.WithoutCancel(ctx), "pg_ctl", args...)
	// With a nil Env, the server would inherit the environment of pgproxy.
	cmd.Env = append([]string{}, withOOMReset(host.Environment)...)
	ctl := &pgCtl{ended: make(chan struct{})}
	cmd.Stdout, cmd.Stderr = &ctl.printed, &ctl.printed // The postmaster writes to its log instead.
	if err := run.With(run.NoPrivileges, cmd.Start); err != nil {
		return nil, fmt.Errorf("run pg_ctl: %w", err)
	}
	go func() {
		defer close(ctl.ended)
		// The exit status is ignored, because pg_ctl also fails if the start merely takes longer than its
		// timeout.
		_ = cmd.Wait()
	}()
	return ctl, nil
}

// configuredShortages returns the settings that the configuration of a stopped standby sets lower than its
// primary had them. It returns nil for a server without standby.signal.
func (s *Server) configuredShortages(ctx context.Context, options []string) datadir.Shortages {
	if !disk.Exists(filepath.Join(s.DataDir(), "standby.signal")) {
		return nil
	}
	c, err := s.ReadControl(ctx)
	if err != nil {
		// The server reports the error itself when it starts.
		return nil
	}
	own := c.Limits
	var asked sync.WaitGroup
	for i, l := range datadir.StandbyLimits {
		asked.Go(func() {
			value, err := s.ConfiguredValue(ctx, options, l.Name)
			n, parseErr := strconv.ParseUint(value, 10, 31)
			if err == nil && parseErr == nil {
				own[i] = n
			}
		})
	}
	asked.Wait()
	return own.Below(c.Limits)
}

// CheckRestart returns an error if the running standby could not be restarted with limits as high as the
// primary's.
func (s *Server) CheckRestart(ctx context.Context) error {
	host, err := s.Startup()
	if err != nil {
		return err
	}
	options := slices.Concat(s.ConfigOption(), host.Options)
	if _, err := s.ConfiguredValue(ctx, options, "port"); err != nil || s.cfg.StartCommand == "" {
		return err
	}
	if short := s.configuredShortages(ctx, options); len(short) > 0 {
		return fmt.Errorf("raise these settings in the server's configuration, because pgproxy cannot override them with agent.start_command: %v", short)
	}
	return nil
}

// controlFileModTime returns the modification time of pg_control. A starting server updates that file just
// before it replays WAL (StartupXLOG), so a change shows that the server has accepted its configuration.
func (s *Server) controlFileModTime() time.Time {
	info, err := os.Stat(filepath.Join(s.DataDir(), "global", "pg_control"))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}
