package main

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
)

// pgproxy runs a command line in the test process.
func pgproxy(t *testing.T, args ...string) (status int, stdout, stderr string) {
	t.Helper()
	var out, errOut bytes.Buffer
	status = run(t.Context(), args, strings.NewReader(""), &out, &errOut)
	return status, out.String(), errOut.String()
}

func TestUsage(t *testing.T) {
	tests := []struct {
		args   []string
		stderr string
	}{
		{[]string{"frobnicate"}, "pgproxy: unknown command \"frobnicate\"; see pgproxy --help\n"},
		{[]string{"chekc"}, "pgproxy: unknown command \"chekc\"; did you mean check?\n"},
		{[]string{"--frobnicate"}, "pgproxy: unknown flag: --frobnicate; see pgproxy --help\n"},
		{[]string{"run"}, "pgproxy: no configuration file given; use -c FILE\n"},
		{[]string{"check", "-c"}, "pgproxy: flag needs an argument: 'c' in -c; see pgproxy check --help\n"},
		{[]string{"check", "--konfig", "x"}, "pgproxy: unknown flag: --konfig; see pgproxy check --help\n"},
		{[]string{"check", "a.yaml", "b.yaml"}, "pgproxy: unexpected argument \"b.yaml\"; see pgproxy check --help\n"},
		{[]string{"keygen", "x"}, "pgproxy: unexpected argument \"x\"; see pgproxy keygen --help\n"},
		{[]string{"setup-sql", "--user", ""}, "pgproxy: --user is empty\n"},
		{[]string{"setup-sql", "--user", strings.Repeat("x", 64)}, "pgproxy: --user is longer than 63 bytes\n"},
	}
	for _, tt := range tests {
		status, stdout, stderr := pgproxy(t, tt.args...)
		if status != exitUsage || stdout != "" || stderr != tt.stderr {
			t.Errorf("%q: status %d, stdout %q, stderr %q; want 2, nothing and %q", tt.args, status, stdout, stderr, tt.stderr)
		}
	}
}

// TestNoCommand checks that pgproxy without arguments prints the help.
func TestNoCommand(t *testing.T) {
	status, stdout, stderr := pgproxy(t)
	if status != exitUsage || !strings.Contains(stdout, "Print the version") || stderr != "pgproxy: no command given; see pgproxy --help\n" {
		t.Errorf("status %d, %q, %q", status, stdout, stderr)
	}
}

// TestManPage checks that the manual page includes the operator commands, and that no help line is mistaken
// for a roff request.
func TestManPage(t *testing.T) {
	status, stdout, stderr := pgproxy(t, "man")
	if status != exitOK || stderr != "" {
		t.Fatalf("status %d, %q", status, stderr)
	}
	for _, want := range []string{".SS pgproxy check", ".SS pgproxy promote NODE", ".SS pgproxy watchdog add NAME ADDRESS", ".B \\-c, \\-\\-config string"} {
		if !strings.Contains(stdout, want) {
			t.Errorf("no %q", want)
		}
	}
	for line := range strings.Lines(stdout) {
		request, _, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch request {
		case ".TH", ".SH", ".SS", ".PP", ".TP", ".B", ".nf", ".fi":
		default:
			if strings.HasPrefix(line, ".") || strings.HasPrefix(line, "'") {
				t.Errorf("request %q", line)
			}
		}
	}
}

// TestDemoIsNotInstalled checks that the error names the missing package.
func TestDemoIsNotInstalled(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	const want = "pgproxy: the demo is not installed: install the package pgproxy-demo, or put the binary pgproxy-demo next to pgproxy\n"
	if status, _, stderr := pgproxy(t, "demo", "--exec", "true"); status != exitFailure || stderr != want {
		t.Errorf("status %d, %q; want 1 and %q", status, stderr, want)
	}
}

func TestHelpListsEveryCommand(t *testing.T) {
	status, stdout, _ := pgproxy(t, "--help")
	if status != exitOK {
		t.Errorf("status %d", status)
	}
	for _, cmd := range commands() {
		if cmd.Short == "" || !strings.Contains(stdout, cmd.Short) {
			t.Errorf("the help does not explain %s", cmd.Name())
		}
	}
}

func TestHelpShowsPlainSwitches(t *testing.T) {
	for args, want := range map[string]string{
		"--help": "--version  ", "form --help": "--yes  ", "help promote": "--accept-loss  ", "server stop -h": "--help  ", "completion bash -h": "--no-descriptions  ",
	} {
		_, stdout, _ := pgproxy(t, strings.Fields(args)...)
		if !strings.Contains(stdout, want) || strings.Contains(stdout, "[=") || strings.Contains(stdout, "(default false)") {
			t.Errorf("%s prints\n%s\nwant %q, and no value after a switch", args, stdout, want)
		}
	}
}

func TestReport(t *testing.T) {
	faults := configs.Faults{
		{File: "f", Line: 1, Column: 2, Path: "a", Message: "x"},
		{File: "f", Line: 3, Column: 4, Message: "y"},
	}
	tests := []struct {
		err    error
		status int
		stderr string
	}{
		{nil, 0, ""},
		{errors.New("broken"), 1, "pgproxy: broken\n"},
		{faults, 1, "f:1:2: a: x\nf:3:4: y\n"},
		{fmt.Errorf("load: %w", faults), 1, "f:1:2: a: x\nf:3:4: y\n"},
		{usageError{errors.New("what")}, 2, "pgproxy: what\n"},
	}
	for _, tt := range tests {
		var stderr bytes.Buffer
		if status := report(tt.err, &stderr); status != tt.status || stderr.String() != tt.stderr {
			t.Errorf("%v: status %d, %q; want %d, %q", tt.err, status, stderr.String(), tt.status, tt.stderr)
		}
	}
}

func TestKeygen(t *testing.T) {
	seen := make(map[string]bool)
	for range 3 {
		status, stdout, stderr := pgproxy(t, "keygen")
		if status != exitOK || stderr != "" {
			t.Fatalf("status %d, stderr %q", status, stderr)
		}
		line, ok := strings.CutSuffix(stdout, "\n")
		if !ok || strings.Contains(line, "\n") {
			t.Errorf("%q is not one line", stdout)
		}
		secret, err := base64.StdEncoding.DecodeString(line)
		if err != nil || len(secret) != 32 {
			t.Errorf("%q is not 32 bytes in base64: %v", line, err)
		}
		seen[line] = true
	}
	if len(seen) != 3 {
		t.Error("two secrets are equal")
	}
}

func TestVersion(t *testing.T) {
	status, stdout, stderr := pgproxy(t, "version")
	if status != exitOK || stderr != "" || !strings.HasPrefix(stdout, "pgproxy ") || !strings.Contains(stdout, runtime.Version()) ||
		!strings.HasSuffix(stdout, ", io_uring\n") && !strings.HasSuffix(stdout, ", epoll\n") {
		t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
}

// failingWriter simulates a full disk or a closed pipe.
type failingWriter struct{}

func (failingWriter) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }

func TestOutputThatCannotBeWritten(t *testing.T) {
	for _, args := range [][]string{{"keygen"}, {"version"}, {"setup-sql"}, {"check", "-c", reference(t)}, {"check", reference(t)}} {
		var stderr bytes.Buffer
		status := run(t.Context(), args, strings.NewReader(""), failingWriter{}, &stderr)
		if status != exitFailure || !strings.Contains(stderr.String(), "closed pipe") {
			t.Errorf("%q: status %d, stderr %q", args, status, stderr.String())
		}
	}
}

// TestRunConcurrently checks that concurrent calls of run share no state.
func TestRunConcurrently(t *testing.T) {
	var wg sync.WaitGroup
	for i := range 3 {
		wg.Go(func() {
			user := fmt.Sprintf("monitor%d", i)
			var stdout bytes.Buffer
			run(context.Background(), []string{"setup-sql", "--user", user}, strings.NewReader(""), &stdout, io.Discard)
			if stdout.String() != setupSQL(user) {
				t.Errorf("the output is not that of %s", user)
			}
		})
	}
	wg.Wait()
}
