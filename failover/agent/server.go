package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgproc"
	"github.com/pgproxy/pgproxy/internal/shellquote"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
)

const (
	// startWait is for how long a start is watched. What takes longer, such as a long
	// recovery, goes on by itself and is seen by looks.
	startWatchTime = 5 * time.Second
	// aliveWait is for how long a postmaster may take to write its postmaster.pid.
	pidFileTimeout = 5 * time.Second
	// immediateWait is for how long an immediate shutdown may take before SIGKILL.
	immediateShutdownTimeout = 5 * time.Second
	// killWait bounds the kill of the lost primary in a failover (S6).
	killTimeout = 300 * time.Millisecond
)

// configurationError is of a server that has ended before it replayed any log, or because it may not with its
// settings: a copy would not start either.
type configurationError struct{ err error }

func (e *configurationError) Error() string { return e.err.Error() }
func (e *configurationError) Unwrap() error { return e.err }

// start starts the server as its signal files say. It returns when it accepts
// connections, or lives for startWait.
func (a *Agent) start(ctx context.Context) error {
	dir := a.dataDir()
	orphans, cancel := context.WithTimeout(ctx, immediateShutdownTimeout)
	defer cancel()
	if err := awaitGone(orphans, dir); err != nil && ctx.Err() != nil {
		return ctx.Err()
	} else if err != nil {
		return fmt.Errorf("start server: its last processes do not end: %s", processesIn(dir))
	}
	if err := a.removeStaleLocks(ctx, dir); err != nil {
		return fmt.Errorf("start server: %w", err)
	}
	logAt, replayAt := fileSize(a.logFile()), a.controlFileModTime()
	refusals := []string{"the database system is "} // what the server logs of those who connect too early
	failed := func(err error) error {
		err = fmt.Errorf("start server: %w; %s", err, a.fatalMessagesSince(logAt, refusals))
		short := a.configuredShortages(ctx, a.configOption())
		if len(short) > 0 {
			err = fmt.Errorf("%w; in its configuration %v", err, short)
		}
		if a.controlFileModTime().Equal(replayAt) || a.cfg.StartCommand != "" && len(short) > 0 {
			return &configurationError{err}
		}
		return err
	}
	ended, err := a.launch(ctx)
	if err != nil {
		return failed(err)
	}
	defer func() { _ = forgetOwnOptions(dir) }() // upkeep tries again
	began, seen := time.Now(), false             // it, or its end
	return pollUntil(ctx, func() (bool, error) {
		select {
		case <-ended:
			seen = true
		default:
		}
		pid, err := postmaster(dir) // looked at after the end of pg_ctl
		switch alive := pid != 0; {
		case err != nil:
			return false, err
		case !alive && (seen || time.Since(began) > pidFileTimeout):
			return false, failed(errors.New("it has ended"))
		case !alive:
			return false, nil
		}
		seen = true
		if time.Since(began) > startWatchTime {
			return true, nil
		}
		asked, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
		defer cancel()
		conn, err := a.connect(asked)
		if err == nil {
			closeConn(conn)
			return true, nil
		}
		if pg, ok := asPgError(err); ok {
			refusals = append(refusals, pg.Message) // in the server's language
		}
		return stateOf(err) == cluster.ServerUnknown, nil
	})
}

// processesIn names the processes of the server for an operator, by what they run.
func processesIn(dir string) string {
	pids, err := pgproc.In(dir)
	if err != nil {
		return err.Error()
	}
	all := make([]string, 0, len(pids))
	for _, pid := range pids {
		name, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		if err != nil {
			continue // gone since
		}
		all = append(all, fmt.Sprintf("%d (%s)", pid, strings.TrimSpace(strings.ReplaceAll(string(name), "\x00", " "))))
	}
	return strings.Join(all, ", ")
}

// launch runs the configured command, or pg_ctl as the host would. The channel is closed when
// pg_ctl has seen the server come up or end; nil: nobody tells.
func (a *Agent) launch(ctx context.Context) (ended <-chan struct{}, err error) {
	if a.cfg.StartCommand != "" {
		return nil, a.shell(ctx, a.cfg.StartCommand)
	}
	host, err := a.startup()
	if err != nil {
		return nil, err
	}
	args := []string{"start", "-w", "-t", fmt.Sprint(int(startWatchTime.Seconds())), "-s", "-D", a.cfg.DataDirectory, "-l", a.logFile()}
	args = append(args, host.Control...)
	options := slices.Concat(a.configOption(), host.Options)
	if raised := a.configuredShortages(ctx, options).options(); len(raised) > 0 {
		a.log.Warn("start as standby with more than its configuration has, because its primary does", "options", strings.Join(raised, " "))
		options = slices.Concat(options, raised)
	}
	for _, o := range slices.Concat(options, a.portOptions(ctx, options)) { // pg_ctl puts them together, and gives them to a shell
		args = append(args, "-o", shellquote.Word(o))
	}
	// Not tied to ctx or this process: the server outlives both.
	cmd := a.command(context.WithoutCancel(ctx), "pg_ctl", args...)
	cmd.Env = append([]string{}, host.Environment...) // nil would be this process's
	if err := withoutPrivileges(cmd.Start); err != nil {
		return nil, fmt.Errorf("run pg_ctl: %w", err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = cmd.Wait() // it fails, too, when the server takes longer
	}()
	return done, nil
}

// shell runs a configured command to its end.
func (a *Agent) shell(ctx context.Context, command string) error {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StopTimeout)
	defer cancel()
	return runShell(ctx, command, a.files.dir, ownEnvironment())
}

func runShell(ctx context.Context, command, dir string, environment []string) error {
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", command)
	cmd.Env, cmd.Dir = environment, dir
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second // what it started may keep its output open
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := withoutPrivileges(cmd.Run); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("run %q: %w: %s", command, err, lastLines(out.String(), 3))
	}
	return nil
}

// configFile is the place of postgresql.conf where it is not the data directory;
// else "".
func (a *Agent) configFile() string {
	if a.cfg.ConfigFile != "" {
		return a.cfg.ConfigFile
	}
	l := a.savedLayout.Load()
	if l.ConfigFile == "" || filepath.Dir(l.ConfigFile) == a.cfg.DataDirectory || filepath.Dir(l.ConfigFile) == a.dataDir() {
		return ""
	}
	return l.ConfigFile
}

// configOption has postgres read postgresql.conf where that lies elsewhere.
func (a *Agent) configOption() []string {
	if file := a.configFile(); file != "" {
		return []string{"-c", "config_file=" + file}
	}
	return nil
}

// logFile is the configured one, or that of the host: it is rotated, and not on the disk of data_dir.
func (a *Agent) logFile() string {
	log := a.cfg.LogFile
	if file := a.configFile(); log == "" && isDebianCluster(file) {
		log = debianLogFile(file)
	}
	if log != "" && writable(log) { // logrotate may have made it for somebody else
		return log
	}
	return a.files.path("postgresql.log")
}

// replayBegun returns when the control file has changed last: a server that starts notes there that it is about to
// replay log (StartupXLOG). Before that it has found its configuration to be good.
func (a *Agent) controlFileModTime() time.Time {
	info, err := os.Stat(filepath.Join(a.dataDir(), "global", "pg_control"))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// logSince returns what speaks of a fault in the server's log since it had that size, without the lines that have one
// of the texts but.
func (a *Agent) fatalMessagesSince(size int64, ignore []string) string {
	content, err := os.ReadFile(a.logFile())
	if err != nil || int64(len(content)) < size {
		return "see the server's log"
	}
	if faults := fatalMessages(string(content[size:]), ignore); len(faults) > 0 {
		return strings.Join(faults[max(0, len(faults)-3):], "; ")
	}
	return "see the server's log " + a.logFile()
}

// faultsIn returns the fatal messages of a log with their details, and without what stands before them, such as the
// time.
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

// stopFast asks for a fast shutdown and waits for its end, for that long at most. It
// never does more than ask.
func (a *Agent) stopFast(ctx context.Context, within time.Duration) error {
	dir := a.dataDir()
	return a.shutDown(ctx, within, func() (bool, error) {
		left, err := pgproc.In(dir)
		return len(left) == 0, err
	})
}

// shutDown asks for a fast shutdown and waits until done says so.
func (a *Agent) shutDown(ctx context.Context, within time.Duration, done func() (bool, error)) error {
	dir := a.dataDir()
	pid, err := postmaster(dir)
	if err != nil {
		return fmt.Errorf("stop server: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, within)
	requestDone := make(chan error, 1)
	go func() { requestDone <- a.requestStop(ctx, pid) }()
	requestReturned := false
	err = pollUntil(ctx, func() (bool, error) {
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
		<-requestDone // its command ends with ctx
	}
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("it has not stopped within %v: %s", within, processesIn(dir))
	}
	if err != nil {
		return fmt.Errorf("stop server: %w", err)
	}
	return nil
}

// stopCommandWait is how long agent.stop_command may run before a server on a shared disk is also told to stop by a signal.
const stopCommandWait = 3 * time.Second

// askToStop asks a postmaster for a fast shutdown. What the stop command does not know, such as a server that was started by hand
// and not by its unit, is told by a signal.
func (a *Agent) requestStop(ctx context.Context, pid int) error {
	if pid == 0 { // what it has left may still be there
		return nil
	}
	if a.cfg.StopCommand != "" {
		if a.deps.Disk != nil { // when the host shuts down, systemctl waits until pgproxy has ended, and pgproxy waits for the move
			defer time.AfterFunc(stopCommandWait, func() { _ = signal(pid, syscall.SIGINT) }).Stop()
		}
		if err := a.shell(ctx, a.cfg.StopCommand); err != nil {
			return err
		}
		if now, err := postmaster(a.dataDir()); now != pid || err != nil || stopping(a.dataDir()) {
			return err
		}
		a.log.Warn("agent.stop_command has left the server running; it is stopped by a signal")
	}
	return signal(pid, syscall.SIGINT)
}

// senderWait is how long the shutdown of a switchover may wait for those who receive its log, but for the target.
const walSenderTimeout = time.Second

// stopClean shuts the server down until its log is complete. The postmaster may go on, for as long as its archive takes. Who does not
// take the rest of the log, such as a slow consumer or a frozen standby, is cut off, but not the server that target names.
func (a *Agent) stopClean(ctx context.Context, target string) error {
	row, err := query(ctx, &a.localConn, "SELECT max(active_pid) FROM pg_replication_slots WHERE slot_name = "+sqlquote.Literal(slotName(target)))
	if err != nil {
		return fmt.Errorf("stop server: %w", err)
	}
	spared, _ := strconv.Atoi(row[0]) // 0: it has none
	dir, began, checkedAt := a.dataDir(), time.Now(), time.Time{}
	return a.shutDown(ctx, a.cfg.StopTimeout, func() (bool, error) {
		if time.Since(checkedAt) < 20*pollInterval {
			return false, nil
		}
		checkedAt = time.Now()
		pid, err := postmaster(dir)
		if err != nil || pid != 0 && !stopping(dir) {
			return false, err
		}
		c, err := a.readControl(ctx)
		switch {
		case err != nil:
			return false, err
		case c.clean():
			return true, nil
		case pid == 0:
			return false, fmt.Errorf("it has ended %s", c.state)
		case time.Since(began) >= walSenderTimeout:
			return false, a.endSenders(spared)
		}
		return false, nil
	})
}

// endSenders ends the WAL senders, which a shutdown would wait for without end, except for one process.
func (a *Agent) endSenders(except int) error {
	return a.eachProcess("walsender", func(pid int, title string) error {
		if pid == except {
			return nil
		}
		a.log.Warn("cut off, because the server is shutting down and waits for it", "process", title)
		return signal(pid, syscall.SIGTERM)
	})
}

// eachProcess calls visit for each process of the server whose title has a word.
func (a *Agent) eachProcess(word string, visit func(pid int, title string) error) error {
	pids, err := pgproc.In(a.dataDir())
	for _, pid := range pids {
		cmdline, readErr := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		title := strings.TrimRight(string(cmdline), "\x00 ")
		if readErr == nil && strings.HasPrefix(title, "postgres: ") && slices.Contains(strings.Fields(title), word) {
			err = errors.Join(err, visit(pid, title))
		}
	}
	return err
}

// endLingering waits for what is left of a server whose log is complete: its archiver may be at work. Then it ends it.
func (a *Agent) endLingering(ctx context.Context, wait time.Duration) error {
	pid, err := postmaster(a.dataDir())
	if pid == 0 || err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	if err := awaitGone(bounded, a.dataDir()); err == nil || ctx.Err() != nil {
		return err
	}
	return a.stopHard(ctx)
}

// hardWait is what a fast shutdown gets where it may be made harder: it waits for
// standbys to receive the rest of a log that nobody may follow.
const fastShutdownTimeout = 2 * time.Second

// stopHard stops the server in any case: a fast shutdown, an immediate one, SIGKILL.
func (a *Agent) stopHard(ctx context.Context) error {
	dir := a.dataDir()
	if left, err := pgproc.In(dir); len(left) == 0 {
		return err
	}
	within := fastShutdownTimeout
	if a.cfg.StopCommand != "" {
		within = a.cfg.StopTimeout // what the command does takes its time
	}
	err := a.stopFast(ctx, within)
	if err == nil || ctx.Err() != nil {
		return err
	}
	a.log.Warn("stop server: next an immediate shutdown", "err", err)
	if pid, err := postmaster(dir); pid != 0 && err == nil {
		if err := signal(pid, syscall.SIGQUIT); err != nil {
			return fmt.Errorf("stop server: %w", err)
		}
		immediate, cancel := context.WithTimeout(ctx, immediateShutdownTimeout)
		defer cancel()
		if awaitGone(immediate, dir) == nil {
			return nil
		}
		a.log.Warn("stop server: next SIGKILL")
	}
	killed, cancel := context.WithTimeout(ctx, immediateShutdownTimeout)
	defer cancel()
	if err := killAll(killed, dir); err != nil {
		return fmt.Errorf("kill server: %w", err)
	}
	return nil
}

// kill kills the server, for at most killWait.
func (a *Agent) kill(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	if err := killAll(ctx, a.dataDir()); err != nil {
		return fmt.Errorf("kill server: %w", err)
	}
	return nil
}

// markStandby has the stopped server come up as a standby, whoever starts it.
func (a *Agent) markStandby() error {
	if a.deps.Disk != nil || !exists(filepath.Join(a.dataDir(), "PG_VERSION")) { // the next host starts it as a primary
		return nil
	}
	return errors.Join(writeStandbySettings(a.dataDir(), a.configFile()), setSignal(a.dataDir(), true))
}

// keepFromPrimary is markStandby before a step that takes long: the host may start the old server meanwhile. A full disk is no
// reason against the step.
func (a *Agent) preventPrimaryStart() {
	if pid, err := postmaster(a.dataDir()); pid != 0 || err != nil {
		return // it is what it is
	}
	if err := a.markStandby(); err != nil {
		a.log.Warn("its host could start it as a primary", "err", err)
	}
}
