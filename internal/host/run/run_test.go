package run

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

func shell(script string, args ...string) Command {
	return Command{Args: append([]string{"sh", "-c", script}, args...), Timeout: time.Minute}
}

func newFIFO(t *testing.T) string {
	t.Helper()
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	return fifo
}

func TestResult(t *testing.T) {
	for _, tt := range []struct {
		script string
		change func(c *Command)
		want   string
	}{
		{script: "echo warning >&2", want: "<nil>"},
		{script: "exit 3", want: "exit status 3"},
		{script: "echo no plug; echo; echo use -h >&2; exit 1", want: "exit status 1: no plug; use -h"},
		{script: "seq $((50000*2)); exit 1", want: "exit status 1: 99996; 99997; 99998; 99999; 100000"},
		{script: `printf 'ä%.0s' $(seq 1000); echo; exit 1`, want: "exit status 1: " + strings.Repeat("ä", errorBytes/2-1)},
		{"echo out; echo err >&2; exit 1", func(c *Command) { c.DiscardStdout = true }, "exit status 1: err"},
		{"cat; exit 1", func(c *Command) { c.Input = []byte("{}\n") }, "exit status 1: {}"},
		{"exit 0", func(c *Command) { c.Input = make([]byte, 1<<20) }, "<nil>"},
		{"echo $A $PWD; exit 1", func(c *Command) { c.Env, c.Dir = []string{"A=b"}, "/" }, "exit status 1: b /"},
		{script: "echo wrong Tr0ub4dor; exit 1", want: "exit status 1: wrong (hidden)"},
		{script: "printf 'Tr0ub4dor %0492d' 0; exit 1", want: "exit status 1: hidden) " + strings.Repeat("0", 492)},
		{"echo $0; exit 1", func(c *Command) { c.Args = append(c.Args, "open sesame") }, "exit status 1: (hidden)"},
		{"echo $1; exit 1", func(c *Command) { c.Args = append(c.Args, "--token", "sesame") }, "exit status 1: (hidden)"},
		{"echo Db_1; exit 1", func(c *Command) { c.PublicArgs = true }, "exit status 1: Db_1"},
		{"sleep 60", func(c *Command) { c.Timeout = 10 * time.Millisecond }, "no result within 10ms"},
	} {
		c := shell(tt.script)
		if tt.change != nil {
			tt.change(&c)
		}
		if got := fmt.Sprint(c.Run(t.Context())); got != tt.want {
			t.Errorf("Run(%q) = %q, want %q", tt.script, got, tt.want)
		}
	}
}

// TestBackgroundJob lets a job keep the command's output open until Run has returned. The job then writes to that
// output, and reports that it has survived.
func TestBackgroundJob(t *testing.T) {
	for status, want := range map[string]string{"0": "<nil>", "1": "exit status 1: started"} {
		proceed, result := newFIFO(t), newFIFO(t)
		c := shell(`{ read _ <"$0"; exec 3>"$1"; seq 100000 && echo alive >&3; } & echo started; exit $2`, proceed, result, status)
		if got := fmt.Sprint(c.Run(t.Context())); got != want {
			t.Errorf("Run with exit status %s = %q, want %q", status, got, want)
		}
		if err := os.WriteFile(proceed, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(result); string(got) != "alive\n" {
			t.Errorf("after exit status %s, the job reported %q (%v), want alive", status, got, err)
		}
	}
}

// TestCommandEndsWithItsChildren lets a child of the command hold a FIFO open, which therefore reaches its end
// only when that child is gone.
func TestCommandEndsWithItsChildren(t *testing.T) {
	fifo := newFIFO(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	result := make(chan error)
	go func() { result <- shell(`sleep 60 >"$0" & wait`, fifo).Run(ctx) }()
	f, err := os.Open(fifo)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	cancel()
	if err := <-result; !errors.Is(err, context.Canceled) {
		t.Errorf("Run = %v, want %v", err, context.Canceled)
	}
	if err := f.SetReadDeadline(time.Now().Add(10 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(f); err != nil {
		t.Errorf("the child is still running: %v", err)
	}
}

// TestEndGroup checks that a child of the command ends when the command exits, and when pgproxy is killed. The child
// holds a FIFO open.
func TestEndGroup(t *testing.T) {
	const variable = "PGPROXY_TEST_FIFO"
	if fifo := os.Getenv(variable); fifo != "" {
		c := Command{Args: []string{"sh", "-c", `exec 3>"$0"; sleep 60 & ` + os.Getenv("LAST"), fifo}, EndGroup: true}
		if err := c.Run(t.Context()); err != nil {
			t.Fatal(err)
		}
		_, _ = io.Copy(io.Discard, os.Stdin) // This process must not end the group by its exit.
		return
	}
	for _, last := range []string{"exit", "kill -KILL $PPID; wait"} {
		fifo, parent := newFIFO(t), exec.Command(os.Args[0], "-test.run=^TestEndGroup$")
		parent.Env = append(os.Environ(), variable+"="+fifo, "LAST="+last)
		input, err := parent.StdinPipe()
		if err := errors.Join(err, parent.Start()); err != nil {
			t.Fatal(err)
		}
		f, err := os.Open(fifo)
		if err != nil {
			t.Fatal(err)
		}
		if err := f.SetReadDeadline(time.Now().Add(30 * time.Second)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadAll(f); err != nil {
			t.Errorf("after %q, the child is still running: %v", last, err)
		}
		f.Close()
		input.Close()
		_ = parent.Wait()
	}
}
