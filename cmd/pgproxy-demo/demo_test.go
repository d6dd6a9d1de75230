package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/build"
	"github.com/pgproxy/pgproxy/internal/testing/suitelock"
)

// These tests run the built binaries, because pgproxy starts the demo and the demo runs copies of pgproxy as
// another user.

// demoProgram holds the pgproxy and pgproxy-demo binaries. The first test that needs them builds them.
var demoProgram struct {
	sync.Once
	dir, path string
	err       error
}

func TestMain(m *testing.M) {
	if os.Getenv(hourEnv) != "" {
		os.Exit(replayHour())
	}
	status := m.Run()
	_ = os.RemoveAll(demoProgram.dir) // dir is empty if nothing was built
	os.Exit(status)
}

func demoBinary(t *testing.T) string {
	t.Helper()
	demoProgram.Do(func() { demoProgram.err = buildDemo(t.Context()) })
	if demoProgram.err != nil {
		t.Fatal(demoProgram.err)
	}
	return demoProgram.path
}

func buildDemo(ctx context.Context) (err error) {
	if demoProgram.dir, err = os.MkdirTemp("", "demo-program-"); err != nil {
		return err
	}
	if err := os.Chmod(demoProgram.dir, 0o755); err != nil { // the user "nobody" must be able to run the binaries
		return err
	}
	for _, name := range []string{"pgproxy-demo", "pgproxy"} {
		built, err := build.Program(ctx, demoProgram.dir, name, build.Options{})
		if err != nil {
			return err
		}
		demoProgram.path = filepath.Join(demoProgram.dir, name)
		if built != demoProgram.path { // other users may have no access to an existing binary
			if out, err := exec.CommandContext(ctx, "install", "-m", "755", built, demoProgram.path).CombinedOutput(); err != nil {
				return fmt.Errorf("copy %s: %w: %s", name, err, out)
			}
		}
	}
	return nil
}

// demoTest is a demo process that a test runs.
type demoTest struct {
	cmd *exec.Cmd
	out *demoOutput
	tmp string
}

// demoOutput collects the output of a process. It calls seen once, when the output first contains a given
// text.
type demoOutput struct {
	mu   sync.Mutex
	buf  bytes.Buffer
	text string
	seen func()
}

func (o *demoOutput) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.buf.Write(p)
	if o.seen != nil && strings.Contains(o.buf.String(), o.text) {
		o.seen()
		o.seen = nil
	}
	return len(p), nil
}

func (o *demoOutput) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.buf.String()
}

// newDemoTest prepares a demo in its own temporary directory. At the end of the test it checks that the demo
// left nothing behind.
func newDemoTest(t *testing.T, args ...string) *demoTest {
	t.Helper()
	tmp, err := os.MkdirTemp("", "demo-") // a short path, because Unix socket paths are limited
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(tmp, 0o711); err != nil { // the user that runs the servers must be able to enter it
		t.Fatal(err)
	}
	d := &demoTest{out: &demoOutput{}, tmp: tmp}
	d.cmd = exec.Command(demoBinary(t), append([]string{"demo"}, args...)...)
	d.cmd.Env = append(os.Environ(), "TMPDIR="+tmp)
	d.cmd.Stdout, d.cmd.Stderr = d.out, d.out
	suitelock.Hold(t)
	t.Cleanup(func() {
		d.checkNothingLeft(t)
		if err := os.RemoveAll(tmp); err != nil {
			t.Error(err)
		}
	})
	return d
}

// run waits for the demo to exit and returns its exit status.
func (d *demoTest) run(t *testing.T) int {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	if err := d.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	// SIGQUIT makes the Go runtime print all goroutines.
	defer context.AfterFunc(ctx, func() { _ = d.cmd.Process.Signal(syscall.SIGQUIT) })()
	err := d.cmd.Wait()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	if err != nil {
		t.Fatal(err)
	}
	return 0
}

func (d *demoTest) checkNothingLeft(t *testing.T) {
	t.Helper()
	left, err := os.ReadDir(d.tmp)
	if err != nil || len(left) > 0 {
		t.Errorf("files left behind: %v (%v)", left, err)
	}
	pid := d.cmd.Process.Pid
	for _, pattern := range []string{
		fmt.Sprintf("/run/netns/pgproxy-%d-*", pid), fmt.Sprintf("%s/%d.json", demoStateDir, pid),
	} {
		if found, err := filepath.Glob(pattern); err != nil || len(found) > 0 {
			t.Errorf("left behind: %v (%v)", found, err)
		}
	}
	entries, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if b, err := os.ReadFile(e); err == nil && bytes.Contains(b, []byte(d.tmp+"/")) {
			t.Errorf("process left behind: %s: %q", e, b)
		}
	}
}

// TestDemoRunsCommandAndSurvives checks that clients can use the virtual IP before and after the primary is
// killed, and that the demo exits with the status of the --exec command. On a busy machine there may briefly
// be no leader, and the standbys may receive the row late. The row would be lost if the primary were killed
// before that.
func TestDemoRunsCommandAndSurvives(t *testing.T) {
	const command = `
case $PGHOST in 10.77.*.100) ;; *) exit 4 ;; esac
test "$PGPORT" = 9999 || exit 5
psql -X -A -t -F' ' -c 'show pool_nodes' || exit 6
psql -X -q -c 'create table t (n int)' -c 'insert into t values (42)' || exit 7
until case $s in *leads*) ;; *) false ;; esac; do s=$(pgproxy demo status) || exit 8; done
echo "$s"
until psql -X -A -t -c 'select sum(n) from t' -c 'show pgproxy_route' | grep '^standby'; do :; done
until pgproxy demo kill-primary; do :; done
psql -X -A -t -c 'insert into t values (43)' -c 'select sum(n) from t' || exit 9
pgproxy demo cut h9 && exit 10
exit 3`
	d := newDemoTest(t, "--exec", command)
	if status := d.run(t); status != 3 {
		t.Errorf("status %d, want the command's 3\n%s", status, d.out)
	}
	for _, want := range []string{"streaming", "primary", "standby", "leads", "killed the postmaster", "\n85\n", `unknown host "h9"; the hosts are h1, h2, h3`} {
		if !strings.Contains(d.out.String(), want) {
			t.Errorf("no %q in the output:\n%s", want, d.out)
		}
	}
}

// TestShellStatus checks that a command killed by a signal yields the exit status that a shell would report.
func TestShellStatus(t *testing.T) {
	for command, want := range map[string]int{"exit 3": 3, "kill -TERM $$": 128 + 15} {
		err := exec.Command("sh", "-c", command).Run()
		exit, ok := errors.AsType[*exec.ExitError](err)
		if !ok {
			t.Fatalf("%s: %v", command, err)
		}
		if got := shellStatus(exit); got != want {
			t.Errorf("%s: status %d, want %d", command, got, want)
		}
	}
}

func TestDemoLeavesNothingWhenInterrupted(t *testing.T) {
	for name, text := range map[string]string{
		"while the hosts start": "starting three hosts",
		"when it is ready":      "Press Ctrl-C to stop the demo",
	} {
		t.Run(name, func(t *testing.T) {
			d := newDemoTest(t)
			d.out.text = text
			d.out.seen = func() { _ = d.cmd.Process.Signal(os.Interrupt) }
			if status := d.run(t); status != exitOK {
				t.Errorf("status %d, want 0\n%s", status, d.out)
			}
			if strings.Contains(d.out.String(), "Usage") {
				t.Errorf("an interrupt is taken for a wrong command line:\n%s", d.out)
			}
		})
	}
}

// TestDemoNeedsRoot checks that the demo and its subcommands report that they need root.
func TestDemoNeedsRoot(t *testing.T) {
	for _, args := range [][]string{{"demo"}, {"demo", "kill-primary"}} {
		cmd := exec.Command(demoBinary(t), args...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
		out, err := cmd.CombinedOutput()
		if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != exitFailure {
			t.Errorf("%v: %v, want status 1", args, err)
		}
		if want := "pgproxy: the demo needs root, for "; !strings.HasPrefix(string(out), want) {
			t.Errorf("%v: output %q, want it to begin with %q", args, out, want)
		}
	}
}

// demoHere runs the demo's command line in the test process.
func demoHere(t *testing.T, args ...string) (status int, stdout, stderr string) {
	t.Helper()
	var out, errOut bytes.Buffer
	status = run(t.Context(), args, strings.NewReader(""), &out, &errOut)
	return status, out.String(), errOut.String()
}

// TestDemoIsACommandOfPgproxy checks that help, errors, completion and the exit status work through `pgproxy
// demo`.
func TestDemoIsACommandOfPgproxy(t *testing.T) {
	for _, tt := range []struct {
		args   []string
		status int
		says   string
	}{
		{[]string{"demo", "--help"}, exitOK, "\n  pgproxy demo [command]\n"},
		{[]string{"demo", "cut"}, exitUsage, "pgproxy: usage: pgproxy demo cut HOST\n"},
		{[]string{"__complete", "demo", "kill-p"}, exitOK, "kill-primary\t"},
		{[]string{"__complete", "demo", "cut", "--he"}, exitOK, "--help\t"},
	} {
		cmd := exec.Command(demoBinary(t), tt.args...)
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState == nil {
			t.Fatal(err)
		}
		if status := cmd.ProcessState.ExitCode(); status != tt.status || !strings.Contains(string(out), tt.says) {
			t.Errorf("%v: status %d and %q, want %d and %q", tt.args, status, out, tt.status, tt.says)
		}
	}
}

func TestReport(t *testing.T) {
	for _, tt := range []struct {
		err    error
		status int
		stderr string
	}{
		{nil, 0, ""},
		{errors.New("broken"), 1, "pgproxy: broken\n"},
		{usageError{errors.New("what")}, 2, "pgproxy: what\n"},
		{exitStatus(7), 7, ""},
		{fmt.Errorf("run command: %w", exitStatus(0)), 0, ""},
	} {
		var stderr bytes.Buffer
		if status := report(tt.err, &stderr); status != tt.status || stderr.String() != tt.stderr {
			t.Errorf("%v: status %d, %q; want %d, %q", tt.err, status, stderr.String(), tt.status, tt.stderr)
		}
	}
}

func TestDemoActionsCheckTheirArguments(t *testing.T) {
	for _, tt := range []struct {
		args   []string
		stderr string
	}{
		{[]string{"cut"}, "pgproxy: usage: pgproxy demo cut HOST\n"},
		{[]string{"status", "h1"}, "pgproxy: usage: pgproxy demo status\n"},
		{[]string{"kill-everything"}, "pgproxy: unexpected argument \"kill-everything\"; see pgproxy demo --help\n"},
		{[]string{"--exce", "true"}, "pgproxy: unknown flag: --exce; see pgproxy demo --help\n"},
	} {
		if status, _, stderr := demoHere(t, tt.args...); status != exitUsage || stderr != tt.stderr {
			t.Errorf("%v: status %d, stderr %q, want 2 and %q", tt.args, status, stderr, tt.stderr)
		}
	}
	t.Setenv(demoStateVariable, filepath.Join(t.TempDir(), "none.json"))
	if status, _, stderr := demoHere(t, "status"); status != exitFailure || !strings.Contains(stderr, "open cluster") {
		t.Errorf("status of a demo that is not there: %d, %q", status, stderr)
	}
}
