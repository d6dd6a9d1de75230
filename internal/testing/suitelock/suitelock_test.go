package suitelock

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// pathVariable makes the test binary run as a suite that uses the lock file with that path.
const pathVariable = "SUITELOCK_TEST_PATH"

func TestMain(m *testing.M) {
	if path := os.Getenv(pathVariable); path != "" {
		runSuite(path)
		return
	}
	os.Exit(m.Run())
}

// runSuite takes the lock and starts a server, which runs until standard input is closed.
func runSuite(path string) {
	release, err := (&lock{path: path}).acquire(context.Background())
	if err != nil {
		panic(err)
	}
	defer release()
	server := exec.Command("cat")
	server.Stdin = os.Stdin
	if err := server.Start(); err != nil {
		panic(err)
	}
	fmt.Fprintln(os.Stderr, "running")
	_ = server.Wait()
}

// A suite is a child process that runs runSuite.
type suite struct {
	*exec.Cmd
	lines *bufio.Scanner
}

func startSuite(t *testing.T, path string) suite {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	cmd := exec.CommandContext(ctx, os.Args[0])
	cmd.Env = append(os.Environ(), pathVariable+"="+path)
	_, err := cmd.StdinPipe() // Wait closes the pipe, which ends the server
	must(t, err)
	stderr, err := cmd.StderrPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() { cancel(); _ = cmd.Wait() })
	return suite{cmd, bufio.NewScanner(stderr)}
}

func (s suite) expect(t *testing.T, want string) {
	t.Helper()
	if s.lines.Scan(); !strings.HasPrefix(s.lines.Text(), want) {
		t.Fatalf("the suite printed %q, want %q", s.lines.Text(), want)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestWaitEndsWithTheHolder kills the holder, whose server continues to run.
func TestWaitEndsWithTheHolder(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	first := startSuite(t, path)
	first.expect(t, "running")
	holder := fmt.Sprintf("process %d (suitelock.test) in /", first.Process.Pid)

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := (&lock{path: path}).acquire(ended); err == nil || !strings.Contains(err.Error(), holder) {
		t.Errorf("acquire with a canceled context = %v, want an error that names %q", err, holder)
	}

	second := startSuite(t, path)
	second.expect(t, Prefix+"waiting for "+holder)
	must(t, first.Process.Kill())
	for second.lines.Scan() && strings.HasPrefix(second.lines.Text(), Prefix) { // the waiter reports its progress
	}
	if got := second.lines.Text(); got != "running" {
		t.Errorf("after the end of the holder, the suite printed %q, want %q", got, "running")
	}
}

func TestLockIsSharedWithinAProcessAndWithItsChildren(t *testing.T) {
	l := &lock{path: filepath.Join(t.TempDir(), "lock")}
	first, err := l.acquire(t.Context())
	must(t, err)
	second, err := l.acquire(t.Context())
	must(t, err)
	first()
	first()

	// The children would wait for each other if this process had lost the lock.
	startSuite(t, l.path).expect(t, "running")
	startSuite(t, l.path).expect(t, "running")

	second()
	startSuite(t, l.path).expect(t, "running")
	startSuite(t, l.path).expect(t, Prefix+"waiting for ")
}

func TestFileIsOpenToAllUsers(t *testing.T) {
	f, err := open(filepath.Join(t.TempDir(), "lock"))
	must(t, err)
	defer f.Close()
	info, err := f.Stat()
	must(t, err)
	if got := info.Mode().Perm(); got != 0o666 {
		t.Errorf("the lock file has mode %o, want 666", got)
	}
}
