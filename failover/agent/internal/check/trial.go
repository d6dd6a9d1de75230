package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/readiness"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/host/osuser"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/text/shellquote"
)

// This file has the trial start: the real postmaster starts with the real configuration on a scratch directory. It
// judges the settings, loads the libraries and the TLS files, and creates shared memory and a Unix socket. It then
// exits, because it cannot write postmaster.opts. PostmasterMain writes that file before external_pid_file, and
// forks no process before it except the logger, which is off.

const (
	// trialTimeout limits a trial start, in which libraries and ssl_passphrase_command run their own code.
	trialTimeout = 5 * time.Second
	// trialEvery is the number of check intervals after which a trial is repeated although its known inputs are the same.
	trialEvery = 10
	// trialEnd is the file that ends a successful trial.
	trialEnd = "postmaster.opts"
	// maxCopiedEntries is the size above which a directory counts as an archive rather than configuration.
	maxCopiedEntries = 100
	// trialKey is the advice for a host on which the trial cannot work.
	trialKey = "set agent.trial_start to false"
	// ioMethodSince is the first server_version_num with the setting io_method.
	ioMethodSince = 180000
)

// trialOverrides keeps a trial away from the real server's ports, sockets, log and memory. The postmaster still parses
// the configured values, and the other parts of the check judge their effects.
var trialOverrides = []string{
	"listen_addresses=", "unix_socket_directories=.", "external_pid_file=external.pid",
	"logging_collector=off", "log_destination=stderr", "log_line_prefix=", "log_min_messages=warning", "log_error_verbosity=default", "lc_messages=C",
	"shared_buffers=1MB", "wal_buffers=64kB", "huge_pages=off", "dynamic_shared_memory_type=mmap",
}

// scratchDirectories lists the directories that the postmaster and common libraries expect.
var scratchDirectories = []string{"base", "global", "pg_dynshmem", "pg_logical", "pg_notify", "pg_stat", "pg_stat_tmp", trialEnd}

// systemInputs lists the files of the operating system that decide whether libraries load and OpenSSL accepts a key.
var systemInputs = []string{"/etc/ld.so.cache", "/etc/ssl/openssl.cnf", "/etc/pki/tls/openssl.cnf", "/etc/crypto-policies/config"}

var (
	// trialNoise matches the lines of a trial that say nothing about its failure.
	trialNoise = regexp.MustCompile(`^LOG: +(starting PostgreSQL|listening on|skipping missing|database system is shut down)`)
	// limitReached matches the messages of a trial whose io_uring queues have exceeded a limit on open files or locked memory.
	limitReached = regexp.MustCompile(`Too many open files|insufficient file descriptors|io_uring queue: Cannot allocate memory`)
	// absolutePath matches a path in the value of a setting.
	absolutePath = regexp.MustCompile(`/[^\s,'"]+`)
	// relativeProgram matches a shell command that begins with the relative path of a program, which may be quoted.
	relativeProgram = regexp.MustCompile(`^['"]?[\w.-]+/`)
)

// trials remembers the last trial start that has succeeded. A failed one is repeated in each check.
type trials struct {
	turn   chan struct{} // full during a trial; it guards the other fields
	inputs string
	at     time.Time
}

// refusedError holds the messages of a postmaster that has refused to start.
type refusedError struct{ messages string }

func (e *refusedError) Error() string { return "a trial start fails: " + e.messages }

// checkTrial runs a trial start if one is due. libraries is local.LibraryDirectory.
func (c *pass) checkTrial(ctx context.Context, libraries string, version uint64) error {
	if !c.deps.TrialStart {
		return nil
	}
	t := &c.k.trials
	select {
	case t.turn <- struct{}{}:
		defer func() { <-t.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	host, err := c.deps.Server.NextStartup()
	if err != nil {
		return err
	}
	settings, _ := c.deps.Server.FileSettings() // The trial reports an error.
	inputs := c.trialInputs(host, settings, libraries)
	if !c.fresh && inputs == t.inputs && time.Since(t.at) < trialEvery*c.k.interval {
		return nil
	}
	t.inputs = ""
	if err = c.trialStart(ctx, host, settings); err != nil && strings.Contains(err.Error(), "checksum in control file") {
		err = c.trialStart(ctx, host, settings) // The server was writing pg_control during the copy.
	}
	if err != nil && version >= ioMethodSince && !c.deps.Server.InheritsLimits() && limitReached.MatchString(err.Error()) {
		// io_uring needs a queue for each possible process, and the limits of this process say nothing about the server's.
		host.Options = slices.Concat(host.Options, []string{"-c", "io_method=sync"})
		err = c.trialStart(ctx, host, settings)
	}
	switch _, refused := errors.AsType[*refusedError](err); {
	case ctx.Err() != nil:
		return ctx.Err()
	case err == nil:
		t.inputs, t.at = inputs, time.Now()
	case c.deps.StartCommand && t.at.IsZero():
		// Until a trial has succeeded, the cause may be something that only the command provides, such as a group.
		c.add(partServer, cluster.Defect{Text: oneLine(err), Advice: "if agent.start_command starts the server nevertheless, " + trialKey})
	case refused:
		c.cannotStart(err, c.refusalOfStartAdvice(err.Error()))
	default:
		d := cluster.Defect{Text: "it is unknown whether the server would start again: " + oneLine(err), Advice: "if that lasts, remove the cause or " + trialKey}
		c.add(partServer, d)
		c.untried = errors.New(d.String())
	}
	return nil
}

// refusalOfStartAdvice returns the advice for the messages of a trial, which are in English.
func (c *pass) refusalOfStartAdvice(messages string) string {
	switch {
	case strings.Contains(messages, "could not access file"), strings.Contains(messages, "could not load library"):
		return "install that library on " + c.server.Name + ", or correct shared_preload_libraries"
	case c.gainedGroup:
		return "for the new group, " + readiness.Run(c.server.Name, restartPgproxy)
	}
	return "correct that on " + c.server.Name
}

// trialInputs returns a text that changes with the known inputs of a start.
func (c *pass) trialInputs(host local.Startup, settings map[string]string, libraries string) string {
	s := c.deps.Server
	text := fmt.Sprintln(c.deps.Postmaster(), slices.Sorted(slices.Values(host.Options)), host.Environment, settings)
	paths := slices.Concat(systemInputs, absolutePath.FindAllString(text, -1), slices.Collect(maps.Values(pgconf.TLSFiles(settings, s.DataDir()))))
	paths = append(paths, s.Command(context.Background(), "postgres").Path)
	for _, name := range pgconf.Elements(c.values.Configured["shared_preload_libraries"]) {
		if file, _ := pgconf.FindLibrary(libraries, name); filepath.IsAbs(name) {
			paths = append(paths, filepath.Join(filepath.Dir(name), file))
		} else {
			paths = append(paths, filepath.Join(libraries, file))
		}
	}
	slices.Sort(paths)
	for _, path := range paths {
		var info unix.Stat_t
		if unix.Stat(path, &info) == nil && info.Mode&unix.S_IFMT == unix.S_IFREG {
			text += fmt.Sprintln(path, info.Ino, info.Ctim)
		}
	}
	return text
}

// trialStart runs one trial. It returns a *refusedError if the postmaster does not reach trialEnd.
func (c *pass) trialStart(ctx context.Context, host local.Startup, settings map[string]string) error {
	s, data := c.deps.Server, c.deps.Server.DataDir()
	owner := s.Owner()
	if os.Geteuid() == 0 { // The server's user controls the paths, so root must not follow them.
		owner.Groups = osuser.Groups(ctx, owner.Uid)
	}
	asOwner := func(f func() error) error { return osuser.As(owner.Uid, owner.Gid, owner.Groups, f) }
	var scratch string
	defer func() { _ = asOwner(func() error { return os.RemoveAll(scratch) }) }() // The next trial tries again.
	if err := asOwner(func() (err error) { scratch, err = c.createScratch(); return err }); err != nil {
		return fmt.Errorf("prepare a trial start: %w", err)
	}
	// An error in the host's options is logged before the overrides apply.
	args := []string{"-D", scratch, "-c", "log_line_prefix=", "-c", "lc_messages=C", "-c", "config_file=" + cmp.Or(s.ConfigFile(), filepath.Join(data, "postgresql.conf"))}
	for name, path := range pgconf.TLSFiles(settings, data) {
		if !filepath.IsAbs(settings[name]) { // A copy could differ in its owner, and the message should name the real file.
			args = append(args, "-c", name+"="+path)
		}
	}
	// The program may lie outside the data directory, or the scratch directory on a file system with noexec.
	if command := strings.TrimSpace(settings["ssl_passphrase_command"]); relativeProgram.MatchString(command) {
		args = append(args, "-c", "ssl_passphrase_command="+strings.ReplaceAll(shellquote.Word(data), "%", "%%")+"/"+command)
	}
	args = append(append(args, host.Options...), "-c", "data_directory="+scratch)
	for _, o := range trialOverrides {
		args = append(args, "-c", o)
	}
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	cmd := s.PostgresCommand(ctx, args...)
	cmd.Env, cmd.WaitDelay = append([]string{}, host.Environment...), time.Second
	cmd.SysProcAttr.Setpgid, cmd.SysProcAttr.Setsid = false, true // Without a terminal, OpenSSL cannot ask for a passphrase.
	if cmd.SysProcAttr.Credential != nil {
		cmd.SysProcAttr.Credential = owner
	}
	var lines []string
	var passed bool
	err := s.RunChild(ctx, cmd, func(line string) {
		passed = passed || strings.Contains(line, `"`+trialEnd+`"`)
		if !trialNoise.MatchString(line) {
			lines = append(lines[max(0, len(lines)-3):], line)
		}
	})
	switch exit, exited := errors.AsType[*exec.ExitError](err); {
	case passed:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("a trial start has not ended within %v; a library or ssl_passphrase_command may hang", trialTimeout)
	case !exited:
		return cmp.Or(err, errors.New("a trial start has ended without a verdict"))
	case exit.ExitCode() != 1:
		lines = append(lines, exit.String())
	}
	return &refusedError{strings.ReplaceAll(s.Conceal(strings.Join(lines, "; ")), scratch, data)}
}

// createScratch creates the data directory of a trial. It holds only copies, so that the trial changes no real file.
func (c *pass) createScratch() (scratch string, err error) {
	if scratch = c.deps.Server.StateFile("trial"); scratch == "" {
		scratch, err = os.MkdirTemp("", "pgproxy-trial-")
	} else {
		err = errors.Join(os.RemoveAll(scratch), os.Mkdir(scratch, 0o700))
	}
	for _, name := range scratchDirectories {
		if err == nil {
			err = os.Mkdir(filepath.Join(scratch, name), 0o700)
		}
	}
	data := c.deps.Server.DataDir()
	copyFile := func(rel string) error {
		content, err := inputlimit.ReadFile(filepath.Join(data, rel), inputlimit.MaxFile)
		if err != nil {
			return err
		}
		mode := fs.FileMode(0o600)
		if unix.Access(filepath.Join(data, rel), unix.X_OK) == nil { // ssl_passphrase_command may run the file.
			mode = 0o700
		}
		return os.WriteFile(filepath.Join(scratch, rel), content, mode)
	}
	if err != nil {
		return scratch, err
	} else if err := errors.Join(copyFile("PG_VERSION"), copyFile("global/pg_control")); err != nil {
		return scratch, err
	}
	// Relative paths in the settings lead into the data directory, which also has postgresql.auto.conf.
	return scratch, c.deps.WalkConfiguration(data, func(rel string, entry fs.FileInfo) error {
		path := filepath.Join(data, rel)
		switch info, err := os.Stat(path); {
		case entry.IsDir():
			if entries, _ := os.ReadDir(path); len(entries) > maxCopiedEntries {
				return fs.SkipDir
			}
			return os.Mkdir(filepath.Join(scratch, rel), 0o700)
		case err != nil || !info.Mode().IsRegular() || info.Size() > inputlimit.MaxFile || unix.Access(path, unix.R_OK) != nil:
			return nil
		}
		return copyFile(rel)
	})
}
