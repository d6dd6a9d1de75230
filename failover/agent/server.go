package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/poll"
	"github.com/pgproxy/pgproxy/failover/agent/internal/query"
	"github.com/pgproxy/pgproxy/failover/internal/plan"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgproc"
	"github.com/pgproxy/pgproxy/internal/run"
	"github.com/pgproxy/pgproxy/internal/shellquote"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

const (
	// startWatchTime is how long the agent watches a starting server. A slower start, such as a long crash
	// recovery, continues in the background and is tracked by inspections.
	startWatchTime = 5 * time.Second
	// pidFileTimeout is how long a new postmaster may take to write postmaster.pid.
	pidFileTimeout = 5 * time.Second
	// immediateShutdownTimeout is how long an immediate shutdown may take before the agent sends SIGKILL.
	immediateShutdownTimeout = 5 * time.Second
	// killTimeout limits how long a failover waits for the processes of the failed primary to die after
	// SIGKILL (S6).
	killTimeout = 300 * time.Millisecond
)

// configurationError means that the server failed to start because of its configuration, so a rebuild would
// not help. Either the server exited before replaying any WAL, or its settings are too low for a standby and
// agent.start_command keeps the agent from raising them.
type configurationError struct{ err error }

func (e *configurationError) Error() string { return e.err.Error() }

func (e *configurationError) Unwrap() error { return e.err }

// start starts the server in the role that its signal files specify. It returns once the server has finished
// starting up, or has stayed alive for startWatchTime.
func (a *Agent) start(ctx context.Context) error {
	dir := a.dataDir()
	orphans, cancel := context.WithTimeout(ctx, immediateShutdownTimeout)
	defer cancel()
	if err := datadir.AwaitGone(orphans, dir); err != nil && ctx.Err() != nil {
		return ctx.Err()
	} else if err != nil {
		return fmt.Errorf("start server: processes of the previous server have not exited: %s", datadir.ProcessesIn(dir))
	}
	if err := a.removeStaleLocks(ctx, dir); err != nil {
		return fmt.Errorf("start server: %w", err)
	}
	began := &task{step: Step{Action: ActionStartPrimary}, state: a.deps.State()}
	return a.shared.guardStart(ctx, func(retry bool) error {
		// The leader's confirmation for the start of a primary has expired during the first attempt (S3).
		if retry && !disk.Exists(filepath.Join(dir, "standby.signal")) {
			if err := a.confirm(ctx, began); err != nil {
				return err
			}
		}
		return a.startOnce(ctx, dir)
	})
}

// startOnce launches the server and watches its start.
func (a *Agent) startOnce(ctx context.Context, dir string) error {
	logAt, replayAt := fileSize(a.logFile()), a.controlFileModTime()
	// The server logs these messages for clients that connect during startup. They do not explain a failed
	// start.
	refusals := []string{"the database system is "}
	failed := func(err error) error {
		err = fmt.Errorf("start server: %w; %s", err, a.fatalMessagesSince(logAt, refusals))
		short := a.configuredShortages(ctx, a.configOption())
		if len(short) > 0 {
			err = fmt.Errorf("%w; settings are too low for a standby: %v", err, short)
		}
		if a.controlFileModTime().Equal(replayAt) || a.cfg.StartCommand != "" && len(short) > 0 {
			return &configurationError{err}
		}
		return err
	}
	a.beforeServing(ctx)
	ended, err := a.launch(ctx)
	if err != nil && ctx.Err() != nil {
		return ctx.Err()
	} else if err != nil {
		return failed(err)
	}
	// Remove the agent's options from postmaster.opts afterward. An error is ignored, because the periodic
	// housekeeping does this too.
	defer func() { _ = forgetOwnOptions(dir) }()
	// seen is true once the postmaster has been seen or pg_ctl has exited.
	began, seen := time.Now(), false
	// A canceled start returns only when the postmaster can be found or will not appear. Otherwise the next step
	// would take the server for stopped while pg_ctl starts it.
	return poll.Until(context.WithoutCancel(ctx), func() (bool, error) {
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
		case !alive && !seen && time.Since(began) <= pidFileTimeout:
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
		asked, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
		defer cancel()
		conn, err := a.connect(asked)
		if err == nil {
			query.Close(conn)
			return true, nil
		}
		if pg, ok := query.PgError(err); ok {
			// Remember the text of this refusal, so that it is not reported as the cause of a failed start.
			// The built-in English text does not match if the server logs in another language.
			refusals = append(refusals, pg.Message)
		}
		return stateOf(err) == cluster.ServerUnknown, nil
	})
}

// beforeServing lets the member update the server's HBA file.
func (a *Agent) beforeServing(ctx context.Context) {
	if a.deps.BeforeServing != nil {
		a.deps.BeforeServing(ctx)
	}
}

// launch starts the server with agent.start_command, or else with pg_ctl and the host's usual options. The
// returned channel is closed when pg_ctl exits. It is nil if agent.start_command was used.
func (a *Agent) launch(ctx context.Context) (ended <-chan struct{}, err error) {
	if a.cfg.StartCommand != "" {
		return nil, a.shell(ctx, a.cfg.StartCommand)
	}
	host, err := a.startup()
	if err != nil {
		return nil, err
	}
	args := []string{"start", "-w", "-t", fmt.Sprint(int(startWatchTime.Seconds())), "-s", "-D", a.Paths().Data, "-l", a.logFile()}
	args = append(args, host.Control...)
	options := slices.Concat(a.configOption(), host.Options)
	if raised := a.configuredShortages(ctx, options).Options(); len(raised) > 0 {
		a.log.Warn("starting the standby with higher settings than configured, to match its primary", "options", strings.Join(raised, " "))
		options = slices.Concat(options, raised)
	}
	// pg_ctl joins the -o options and passes them to a shell, so they need quoting.
	for _, o := range slices.Concat(options, a.portOptions(ctx, options)) {
		args = append(args, "-o", shellquote.Word(o))
	}
	// The options above are incomplete if ctx has ended.
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	// The server must outlive ctx and this process, so neither of them ends pg_ctl.
	cmd := a.command(context.WithoutCancel(ctx), "pg_ctl", args...)
	// With a nil Env, the server would inherit the environment of pgproxy.
	cmd.Env = append([]string{}, host.Environment...)
	if err := run.With(run.NoPrivileges, cmd.Start); err != nil {
		return nil, fmt.Errorf("run pg_ctl: %w", err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		// The exit status is ignored, because pg_ctl also fails if the start merely takes longer than its
		// timeout.
		_ = cmd.Wait()
	}()
	return done, nil
}

// shell runs agent.start_command or agent.stop_command and waits for it, for at most agent.stop_timeout.
func (a *Agent) shell(ctx context.Context, command string) error {
	return runShell(ctx, command, a.files.dir, ownEnvironment(), a.cfg.StopTimeout)
}

func runShell(ctx context.Context, command, dir string, environment []string, timeout time.Duration) error {
	shell := run.Command{Args: []string{"/bin/sh", "-c", command}, Dir: dir, Env: environment, Timeout: timeout}
	if err := shell.Run(ctx); err != nil {
		return fmt.Errorf("run %q: %w", command, err)
	}
	return nil
}

// configFile returns the path of postgresql.conf if it is configured or lies outside the data directory.
// Otherwise it returns "".
func (a *Agent) configFile() string {
	if a.Paths().Config != "" {
		return a.Paths().Config
	}
	l := a.savedLayout.Load()
	if l.ConfigFile == "" || filepath.Dir(l.ConfigFile) == a.Paths().Data || filepath.Dir(l.ConfigFile) == a.dataDir() {
		return ""
	}
	return l.ConfigFile
}

// configOption returns the postgres option that names the file returned by configFile, or nil if that is "".
func (a *Agent) configOption() []string {
	if file := a.configFile(); file != "" {
		return []string{"-c", "config_file=" + file}
	}
	return nil
}

// logFile returns the path of the server log. It prefers agent.log_file, and then the log file of the Debian
// cluster, which is rotated and does not fill the disk of data_dir. The fallback is a file in the agent's
// directory.
func (a *Agent) logFile() string {
	log := a.cfg.LogFile
	if file := a.configFile(); log == "" && isDebianCluster(file) {
		log = debianLogFile(file)
	}
	// Use the log file only if it is writable. logrotate may have created it for another user.
	if log != "" && writable(log) {
		return log
	}
	return a.files.path("postgresql.log")
}

// controlFileModTime returns the modification time of pg_control. A starting server updates that file just
// before it replays WAL (StartupXLOG), so a change shows that the server has accepted its configuration.
func (a *Agent) controlFileModTime() time.Time {
	info, err := os.Stat(filepath.Join(a.dataDir(), "global", "pg_control"))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// fatalMessagesSince returns the last three fatal messages that were written to the server log after the
// given file offset. It skips lines that contain a string in ignore. If it finds no message, it returns a
// reference to the server log.
func (a *Agent) fatalMessagesSince(size int64, ignore []string) string {
	content, err := os.ReadFile(a.logFile())
	if err != nil || int64(len(content)) < size {
		return "see the server log"
	}
	if faults := fatalMessages(string(content[size:]), ignore); len(faults) > 0 {
		return strings.Join(faults[max(0, len(faults)-3):], "; ")
	}
	return "see the server log " + a.logFile()
}

// fatalMessages returns the FATAL and PANIC messages in a server log, with their DETAIL and without the line
// prefix. It skips lines that contain a string in ignore.
func fatalMessages(log string, ignore []string) []string {
	var messages []string
	fatal := false
	for line := range strings.Lines(log) {
		line = strings.TrimSpace(line)
		at := max(strings.Index(line, "FATAL:"), strings.Index(line, "PANIC:"))
		detail := strings.Index(line, "DETAIL:")
		switch {
		case at >= 0:
			if fatal = !slices.ContainsFunc(ignore, func(text string) bool { return strings.Contains(line, text) }); fatal {
				messages = append(messages, line[at:])
			}
		case detail >= 0 && fatal:
			messages[len(messages)-1] += " " + line[detail:]
			fatal = false
		}
	}
	return messages
}

func fileSize(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}

// stopFast requests a fast shutdown and waits up to the given time for all server processes to exit. It never
// escalates.
func (a *Agent) stopFast(ctx context.Context, within time.Duration) error {
	dir := a.dataDir()
	return a.shutDown(ctx, within, func() (bool, error) {
		left, err := pgproc.In(dir)
		return len(left) == 0, err
	})
}

// shutDown requests a fast shutdown and waits up to the given time until done returns true.
func (a *Agent) shutDown(ctx context.Context, within time.Duration, done func() (bool, error)) error {
	dir := a.dataDir()
	pid, err := datadir.Postmaster(dir)
	if err != nil {
		return fmt.Errorf("stop server: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, within)
	requestDone := make(chan error, 1)
	go func() { requestDone <- a.requestStop(ctx, pid) }()
	requestReturned := false
	err = poll.Until(ctx, func() (bool, error) {
		select {
		case err := <-requestDone:
			if requestReturned = true; err != nil {
				return false, err
			}
		default:
		}
		return done()
	})
	if cancel(); !requestReturned {
		// Wait for the goroutine that requested the shutdown. It returns soon, because canceling ctx kills a
		// running stop command.
		<-requestDone
	}
	if errors.Is(err, context.DeadlineExceeded) {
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
func (a *Agent) requestStop(ctx context.Context, pid int) error {
	// There is no postmaster to signal, although its children may still be running.
	if pid == 0 {
		return nil
	}
	if a.cfg.StopCommand != "" {
		// Also signal the postmaster if the stop command takes too long. During a host
		// shutdown, systemctl waits for pgproxy to exit, while pgproxy waits for the server to move to the
		// other host. The signal breaks that deadlock.
		if a.deps.Disk != nil || a.hostStops.Load() {
			defer time.AfterFunc(stopCommandWait, func() { _ = datadir.Signal(pid, syscall.SIGINT) }).Stop()
		}
		if err := a.shell(ctx, a.cfg.StopCommand); err != nil {
			return err
		}
		if now, err := datadir.Postmaster(a.dataDir()); now != pid || err != nil || datadir.Stopping(a.dataDir()) {
			return err
		}
		a.log.Warn("agent.stop_command left the server running; stopping it with a signal")
	}
	return datadir.Signal(pid, syscall.SIGINT)
}

// walSenderTimeout is how long the shutdown in a switchover waits for WAL receivers other than the target.
const walSenderTimeout = time.Second

// stopClean shuts the server down and returns once its WAL is complete. The postmaster may keep running until
// the archiver has finished. After walSenderTimeout, stopClean disconnects the receivers that have not
// received the remaining WAL, such as a slow consumer or a frozen standby. It never disconnects the backend
// named target.
func (a *Agent) stopClean(ctx context.Context, target string) error {
	row, err := query.Row(ctx, &a.localConn, "SELECT max(active_pid) FROM pg_replication_slots WHERE slot_name = "+sqlquote.Literal(plan.SlotName(target)))
	if err != nil {
		return fmt.Errorf("stop server: %w", err)
	}
	spared, _ := strconv.Atoi(row[0]) // 0 if the target has no WAL sender
	dir, began, checkedAt := a.dataDir(), time.Now(), time.Time{}
	return a.shutDown(ctx, a.cfg.StopTimeout, func() (bool, error) {
		if time.Since(checkedAt) < 20*poll.Interval {
			return false, nil
		}
		checkedAt = time.Now()
		pid, err := datadir.Postmaster(dir)
		if err != nil || pid != 0 && !datadir.Stopping(dir) {
			return false, err
		}
		c, err := a.readControl(ctx)
		switch {
		case err != nil:
			return false, err
		case c.Clean():
			return true, nil
		case pid == 0:
			return false, fmt.Errorf("the server exited without a clean shutdown; pg_control shows the state %s", c.State)
		case time.Since(began) >= walSenderTimeout:
			return false, a.endSenders(spared)
		}
		return false, nil
	})
}

// endSenders terminates all WAL senders except the one with the given process ID. A shutdown would otherwise
// wait for them indefinitely.
func (a *Agent) endSenders(except int) error {
	return datadir.EachProcess(a.dataDir(), "walsender", func(pid int, title string) error {
		if pid == except {
			return nil
		}
		a.log.Warn("terminating a WAL sender that delays the shutdown", "process", title)
		return datadir.Signal(pid, syscall.SIGTERM)
	})
}

// endLingering waits for a server that has shut down but whose postmaster is still running, usually because
// of the archiver. If the processes have not exited after wait, it stops them by force.
func (a *Agent) endLingering(ctx context.Context, wait time.Duration) error {
	pid, err := datadir.Postmaster(a.dataDir())
	if pid == 0 || err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	if err := datadir.AwaitGone(bounded, a.dataDir()); err == nil || ctx.Err() != nil {
		return err
	}
	return a.stopHard(ctx)
}

// fastShutdownTimeout is how long stopHard waits for a fast shutdown before it escalates. A fast shutdown
// waits until the standbys have received the remaining WAL, which no standby needs from a replaced primary.
const fastShutdownTimeout = 2 * time.Second

// stopHard stops the server by any means. It tries a fast shutdown, then an immediate shutdown, then SIGKILL.
func (a *Agent) stopHard(ctx context.Context) error {
	dir := a.dataDir()
	if left, err := pgproc.In(dir); len(left) == 0 {
		return err
	}
	within := fastShutdownTimeout
	if a.cfg.StopCommand != "" {
		// A stop command may need more time than a signal.
		within = a.cfg.StopTimeout
	}
	err := a.stopFast(ctx, within)
	if err == nil || ctx.Err() != nil {
		return err
	}
	a.log.Warn("fast shutdown failed; trying an immediate shutdown", "err", err)
	if pid, err := datadir.Postmaster(dir); pid != 0 && err == nil {
		if err := datadir.Signal(pid, syscall.SIGQUIT); err != nil {
			return fmt.Errorf("stop server: %w", err)
		}
		immediate, cancel := context.WithTimeout(ctx, immediateShutdownTimeout)
		defer cancel()
		if datadir.AwaitGone(immediate, dir) == nil {
			return nil
		}
		a.log.Warn("immediate shutdown failed; sending SIGKILL")
	}
	killed, cancel := context.WithTimeout(ctx, immediateShutdownTimeout)
	defer cancel()
	if err := datadir.KillAll(killed, dir); err != nil {
		return fmt.Errorf("kill server: %w", err)
	}
	return nil
}

// kill sends SIGKILL to all server processes and waits at most killTimeout for them to exit.
func (a *Agent) kill(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	if err := datadir.KillAll(ctx, a.dataDir()); err != nil {
		return fmt.Errorf("kill server: %w", err)
	}
	return nil
}

// markStandby prepares a stopped server to start as a standby, no matter which program starts it.
func (a *Agent) markStandby() error {
	// Never create standby.signal on a DRBD disk, because the host that takes the disk over must start the
	// server as a primary.
	if a.deps.Disk != nil || !disk.Exists(filepath.Join(a.dataDir(), "PG_VERSION")) {
		return nil
	}
	return errors.Join(a.autoConf.Write(a.dataDir(), targetOverrides(a.dataDir(), a.configFile())), datadir.SetSignal(a.dataDir(), true))
}

// preventPrimaryStart creates standby.signal for a stopped server before a long step, because the host may
// start the old server meanwhile. A failure, such as a full disk, is only logged and does not prevent the
// step.
func (a *Agent) preventPrimaryStart() {
	if pid, err := datadir.Postmaster(a.dataDir()); pid != 0 || err != nil {
		// The server may be running, and standby.signal cannot change the role of a running server.
		return
	}
	if err := a.markStandby(); err != nil {
		a.log.Warn("could not create standby.signal; the host could start the server as a primary", "err", err)
	}
}
