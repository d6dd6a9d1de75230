package local

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/internal/host/run"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// Command returns a Cmd for one of PostgreSQL's binaries. The binary runs with untranslated messages and
// never prompts for a password.
func (s *Server) Command(ctx context.Context, program string, args ...string) *exec.Cmd {
	path := program
	if s.Paths().Bin != "" {
		path = filepath.Join(s.Paths().Bin, program)
	}
	cmd := exec.CommandContext(ctx, path, args...)
	// Pass the full path as argv[0]. PostgreSQL's binaries use it to locate each other, so they need no PATH.
	cmd.Args[0] = cmd.Path
	cmd.Env = s.ProgramEnvironment()
	cmd.Dir = s.cfg.StateDir
	// Use a separate process group, so that an interrupt from the terminal reaches only pgproxy.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if os.Geteuid() == 0 { // Only pgproxy check runs as root, which the server's program refuses.
		cmd.SysProcAttr.Credential, cmd.Dir = s.Owner(), "/"
	}
	// WaitDelay limits the time to read the remaining output after the process exits. Exceeding it turns a
	// success into an error, and a busy host can need several seconds.
	cmd.WaitDelay = 10 * time.Second
	return cmd
}

// InheritsLimits reports whether the server gets the resource limits of this process at its next start. It does not with
// agent.start_command, or if this process is a command such as pgproxy check, which has the limits of a shell.
func (s *Server) InheritsLimits() bool { return s.cfg.StartCommand == "" && s.cfg.StateDir != "" }

// PostgresCommand returns a Cmd that lets the server's program judge the configuration. The OOM killer prefers that
// process to the server. Unless InheritsLimits, it gets the server's stack limit, which bounds max_stack_depth.
func (s *Server) PostgresCommand(ctx context.Context, args ...string) *exec.Cmd {
	script := `{ echo 1000 >/proc/self/oom_score_adj; `
	if !s.InheritsLimits() {
		size, limit := "unlimited", new(unix.Rlimit)
		if pid, _ := datadir.Postmaster(s.DataDir()); pid != 0 && unix.Prlimit(pid, unix.RLIMIT_STACK, nil, limit) == nil && limit.Cur != unix.RLIM_INFINITY {
			size = fmt.Sprint(limit.Cur >> 10)
		}
		script += `ulimit -S -s ` + size + ` || ulimit -S -s "$(ulimit -H -s)"; `
	}
	cmd := s.Command(ctx, "postgres", args...)
	cmd.Path, cmd.Args = "/bin/sh", slices.Concat([]string{"sh", "-c", script + `} 2>/dev/null; exec "$0" "$@"`}, cmd.Args)
	return cmd
}

// Owner returns the server's user: that of this process or, for root, the owner of the data directory. It never returns
// root, because the server's user controls the programs' environment.
func (s *Server) Owner() *syscall.Credential {
	const nobody = 65534
	if os.Geteuid() != 0 {
		return &syscall.Credential{Uid: uint32(os.Geteuid()), Gid: uint32(os.Getegid())}
	}
	var info syscall.Stat_t
	if syscall.Stat(s.DataDir(), &info) != nil || info.Uid == 0 || info.Gid == 0 {
		return &syscall.Credential{Uid: cmp.Or(info.Uid, nobody), Gid: nobody}
	}
	return &syscall.Credential{Uid: info.Uid, Gid: info.Gid}
}

// CommandError appends the last lines of a failed command's standard error to err.
func CommandError(err error) error {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && len(exit.Stderr) > 0 {
		return fmt.Errorf("%w: %s", err, run.LastLines(string(exit.Stderr), 3))
	}
	return err
}

// NotStartedError means that a command could not be started, and so has changed nothing.
type NotStartedError struct{ err error }

func (e *NotStartedError) Error() string { return e.err.Error() }

func (e *NotStartedError) Unwrap() error { return e.err }

// RunChild runs cmd and calls line for each line of its output. The child process is killed when pgproxy
// exits for any reason (Pdeathsig). If the command fails, the error includes its last lines of output. Unlike those, the
// arguments of line have not passed through Conceal.
func (s *Server) RunChild(ctx context.Context, cmd *exec.Cmd, line func(string)) error {
	var mu struct {
		sync.Mutex
		tail []string
	}
	r, w := io.Pipe()
	cmd.Stdout, cmd.Stderr = w, w
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	// Kill the whole process group, because pg_basebackup forks a child.
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	read := make(chan struct{})
	go func() {
		defer close(read)
		keep := func(text string) {
			mu.Lock()
			mu.tail = append(mu.tail[max(0, len(mu.tail)-5):], text)
			mu.Unlock()
		}
		lines := bufio.NewScanner(r)
		lines.Split(scanLines)
		for lines.Scan() {
			if lines.Text() == "" {
				continue
			}
			line(lines.Text())
			keep(lines.Text())
		}
		if err := lines.Err(); err != nil { // a line was too long for the scanner
			keep(fmt.Sprintf("the remaining output was not read: %v", err))
			_, _ = io.Copy(io.Discard, r)
		}
	}()
	// Pdeathsig fires when the thread that started the child exits. run.With uses a dedicated thread
	// that lives until the child exits.
	err := run.With(run.NoPrivileges, cmd.Run)
	w.Close()
	<-read
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if cmd.Process == nil {
		return &NotStartedError{fmt.Errorf("run %s: %w", filepath.Base(cmd.Path), err)}
	}
	mu.Lock()
	defer mu.Unlock()
	return fmt.Errorf("run %s: %w: %s", filepath.Base(cmd.Path), err, s.Conceal(strings.Join(mu.tail, "; ")))
}

// scanLines is a bufio.SplitFunc that splits at \n and at \r, because progress reports end with \r.
func scanLines(data []byte, atEOF bool) (advance int, token []byte, err error) {
	if i := bytes.IndexAny(data, "\r\n"); i >= 0 {
		return i + 1, data[:i], nil
	}
	if atEOF && len(data) > 0 {
		return len(data), data, nil
	}
	return 0, nil, nil
}

// shell runs the command of agent.start_command or agent.stop_command, which key names, and waits for it, until the server
// has made no progress for agent.stop_timeout.
func (s *Server) shell(ctx context.Context, key, command string) error {
	ctx, cancel := s.WhileAdvancing(ctx, s.cfg.StopTimeout)
	defer cancel()
	settings, _ := s.FileSettings() // The command may print the server log.
	shell := run.Command{Args: []string{"/bin/sh", "-c", command}, Dir: s.cfg.StateDir, Env: ownEnvironment(), Secrets: pgconf.Secrets(settings)}
	if err := shell.Run(ctx); err != nil {
		return fmt.Errorf("run %s: %w", key, err)
	}
	return nil
}

// RunShell runs a shell command in dir, and kills it after timeout unless that is 0. An error does not name the command.
func RunShell(ctx context.Context, command, dir string, environment []string, timeout time.Duration) error {
	return run.Command{Args: []string{"/bin/sh", "-c", command}, Dir: dir, Env: environment, Timeout: timeout}.Run(ctx)
}

// ReadControl runs pg_controldata and parses its output.
func (s *Server) ReadControl(ctx context.Context) (datadir.Control, error) {
	return s.ReadControlIn(ctx, s.Paths().Data)
}

// ReadControlIn is like ReadControl for another data directory.
func (s *Server) ReadControlIn(ctx context.Context, dir string) (datadir.Control, error) {
	out, err := s.Command(ctx, "pg_controldata", "-D", dir).Output()
	if err != nil {
		return datadir.Control{}, fmt.Errorf("run pg_controldata: %w", CommandError(err))
	}
	return datadir.ParseControl(string(out))
}

// ConfiguredValue returns the value that the configuration files and options give to a setting. The server
// need not be running. An error usually means that the configuration is invalid.
func (s *Server) ConfiguredValue(ctx context.Context, options []string, name string) (string, error) {
	args := slices.Concat([]string{"-D", s.Paths().Data}, options, []string{"-C", name})
	if name != "lc_messages" {
		args = append(args, "-c", "lc_messages=C")
	}
	out, err := s.PostgresCommand(ctx, args...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		messages := logPrefix.ReplaceAllString(skippedFile.ReplaceAllString(string(exit.Stderr), ""), "$1")
		return "", fmt.Errorf("read the server's configuration: %s", run.LastLines(s.Conceal(messages), 3))
	}
	if err != nil {
		return "", fmt.Errorf("read the server's configuration: %w", err)
	}
	return strings.TrimSpace(string(out)), nil
}

// skippedFile matches the harmless message about an optional file that is absent.
var skippedFile = regexp.MustCompile(`(?m)^.*LOG: +skipping missing configuration file .*$`)

// logPrefix matches the prefix of a server log line, such as the timestamp. It is removed so that repeated
// attempts produce the same error text.
var logPrefix = regexp.MustCompile(`(?m)^.*?((?:LOG|FATAL|DETAIL|HINT): )`)

// RestartSettings returns the lower-case names of PostgreSQL's own settings that need a restart.
func (s *Server) RestartSettings(ctx context.Context) (map[string]bool, error) {
	out, err := s.Command(ctx, "postgres", "--describe-config").Output()
	if err != nil {
		return nil, fmt.Errorf("list the server's settings: %w", err)
	}
	names := make(map[string]bool)
	for line := range strings.Lines(string(out)) {
		if name, rest, _ := strings.Cut(line, "\t"); strings.HasPrefix(rest, "postmaster\t") {
			names[strings.ToLower(name)] = true
		}
	}
	return names, nil
}
