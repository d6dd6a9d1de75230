package agent

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/run"
)

// command returns a Cmd for one of PostgreSQL's binaries. The binary runs with untranslated messages and
// never prompts for a password.
func (a *Agent) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	path := program
	if a.Paths().Bin != "" {
		path = filepath.Join(a.Paths().Bin, program)
	}
	cmd := exec.CommandContext(ctx, path, args...)
	// Pass the full path as argv[0]. PostgreSQL's binaries use it to locate each other, so they need no PATH.
	cmd.Args[0] = cmd.Path
	cmd.Env = a.programEnvironment()
	cmd.Dir = a.files.dir
	// Use a separate process group, so that an interrupt from the terminal reaches only pgproxy.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// WaitDelay limits the time to read the remaining output after the process exits. Exceeding it turns a
	// success into an error, and a busy host can need several seconds.
	cmd.WaitDelay = 10 * time.Second
	return cmd
}

// commandError appends the last lines of a failed command's standard error to err.
func commandError(err error) error {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && len(exit.Stderr) > 0 {
		return fmt.Errorf("%w: %s", err, run.LastLines(string(exit.Stderr), 3))
	}
	return err
}

// notStartedError means that a command could not be started, and so has changed nothing.
type notStartedError struct{ err error }

func (e *notStartedError) Error() string { return e.err.Error() }

func (e *notStartedError) Unwrap() error { return e.err }

// runChild runs cmd and calls line for each line of its output. The child process is killed when pgproxy
// exits for any reason (Pdeathsig). If the command fails, the error includes its last lines of output.
func runChild(ctx context.Context, cmd *exec.Cmd, line func(string)) error {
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
		s := bufio.NewScanner(r)
		s.Split(scanLines)
		for s.Scan() {
			if s.Text() == "" {
				continue
			}
			line(s.Text())
			keep(s.Text())
		}
		if err := s.Err(); err != nil { // a line was too long for the scanner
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
		return &notStartedError{fmt.Errorf("run %s: %w", filepath.Base(cmd.Path), err)}
	}
	mu.Lock()
	defer mu.Unlock()
	return fmt.Errorf("run %s: %w: %s", filepath.Base(cmd.Path), err, strings.Join(mu.tail, "; "))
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
