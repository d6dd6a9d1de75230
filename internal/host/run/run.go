// Package run runs the commands that an operator has configured: those of on_event and of a virtual IP, fence
// agents, the start, stop and rebuild commands of the server, and archive_command.
//
// The exit status alone decides whether a command has succeeded. A command may leave jobs running in the
// background. One goroutine for each command reads its output, and ends when the last of those jobs has closed it,
// so that none is killed by SIGPIPE.
package run

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/text/conceal"
)

const (
	// These limit the output that the error of a failed command includes. The last line alone is often only the
	// advice to read the program's help.
	errorLines = 5
	errorBytes = 500
	// keptBytes exceeds errorBytes, so that the output is cut only after its secrets have been removed.
	keptBytes = 16 << 10
	// pipeWait is how long Run waits for a pipe that a background job keeps open.
	pipeWait = time.Second
)

// Command describes one run of a program.
type Command struct {
	Args    []string      // the program and its arguments
	Dir     string        // working directory, or "" for that of pgproxy
	Env     []string      // environment, or nil for that of pgproxy
	Input   []byte        // standard input
	Timeout time.Duration // 0 for no limit
	Keep    Privileges

	// An error repeats neither Secrets nor, unless PublicArgs is true, the arguments, even if the program prints them.
	Secrets    []string
	PublicArgs bool

	// Output receives the whole output before Run returns an error, unless it is nil or a background job keeps the pipe open.
	Output io.Writer

	DiscardStdout bool // an error includes only the standard error
	EndWithParent bool // the kernel kills the program, but not its children, if pgproxy dies
	EndGroup      bool // the whole process group is killed when the program exits, or if pgproxy dies

	// OnGroup is called with the ID of that group before the program starts, unless it is nil. It requires EndGroup.
	OnGroup func(id int)
}

// Run runs the command and waits for its exit. After Timeout, or when ctx ends, it kills the command's process
// group. An error includes the last lines of the output, and wraps an *exec.ExitError if the command has failed by
// itself.
func (c Command) Run(ctx context.Context) error {
	if c.Timeout != 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, c.Timeout, fmt.Errorf("no result within %v", c.Timeout))
		defer cancel()
	}
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	var output tail
	var whole bytes.Buffer
	to := io.Writer(&output)
	if c.Output != nil {
		to = io.MultiWriter(&output, &whole)
	}
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		defer r.Close()
		_, _ = io.Copy(to, r) // Neither the pipe nor tail can fail.
	}()
	cmd := c.cmd(ctx, w)
	if c.EndGroup {
		err = With(c.Keep, func() error { return c.runWatched(cmd) })
	} else {
		err = With(c.Keep, cmd.Run)
	}
	w.Close()
	if err == nil || errors.Is(err, exec.ErrWaitDelay) {
		return nil
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	select {
	case <-closed:
		if c.Output != nil {
			_, _ = whole.WriteTo(c.Output) // The error of the command matters more.
		}
	case <-time.After(pipeWait):
	}
	if text := output.lastLines(c.secrets()); text != "" {
		return fmt.Errorf("%w: %s", err, text)
	}
	return err
}

func (c Command) secrets() []string {
	if c.PublicArgs {
		return c.Secrets
	}
	return slices.Concat(c.Secrets, c.Args, []string{strings.Join(c.Args, " ")})
}

func (c Command) cmd(ctx context.Context, output *os.File) *exec.Cmd {
	cmd := exec.CommandContext(ctx, c.Args[0], c.Args[1:]...)
	cmd.Dir, cmd.Env, cmd.Stderr = c.Dir, c.Env, output
	if !c.DiscardStdout {
		cmd.Stdout = output
	}
	if c.Input != nil {
		cmd.Stdin, cmd.WaitDelay = bytes.NewReader(c.Input), pipeWait
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if c.EndWithParent {
		cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	}
	// Kill the children too, so that none of them acts after the attempt was given up.
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

// runWatched runs cmd in the process group of a shell that kills the group when its input ends. The kernel closes
// that pipe if pgproxy dies.
func (c Command) runWatched(cmd *exec.Cmd) error {
	watcher := exec.Command("/bin/sh", "-c", "trap '' HUP INT TERM; read _; kill -KILL 0")
	watcher.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// watcher keeps the pipe open until Wait.
	if _, err := watcher.StdinPipe(); err != nil {
		return err
	}
	if err := watcher.Start(); err != nil {
		return err
	}
	cmd.SysProcAttr.Pgid = watcher.Process.Pid
	cmd.Cancel = func() error { return syscall.Kill(-watcher.Process.Pid, syscall.SIGKILL) }
	if c.OnGroup != nil {
		c.OnGroup(watcher.Process.Pid)
	}
	err := cmd.Run()
	// The group exists until Wait, which reports only this kill.
	_ = cmd.Cancel()
	_ = watcher.Wait()
	return err
}

// tail is an io.Writer that keeps the last keptBytes bytes.
type tail struct {
	mu   sync.Mutex
	last []byte
}

func (t *tail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.last = append(t.last, p[max(0, len(p)-keptBytes):]...)
	t.last = t.last[max(0, len(t.last)-keptBytes):]
	return len(p), nil
}

// lastLines returns the part of the output that an error includes.
func (t *tail) lastLines(secrets []string) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	text := conceal.In(string(t.last), secrets...)
	return LastLines(strings.TrimSpace(strings.ToValidUTF8(text[max(0, len(text)-errorBytes):], "")), errorLines)
}

// LastLines returns the last n lines of text that are not empty, joined into one line.
func LastLines(text string, n int) string {
	lines := strings.FieldsFunc(text, func(r rune) bool { return r == '\n' || r == '\r' })
	return strings.Join(lines[max(0, len(lines)-n):], "; ")
}
