package pgproc

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
)

// TestLifeOfProcess follows a process whose name looks like further fields of /proc/PID/stat.
func TestLifeOfProcess(t *testing.T) {
	const name = "a) R 1 (b"
	program := filepath.Join(t.TempDir(), name)
	if err := os.Symlink("/bin/sh", program); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), program, "-c", "read line")
	input, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	pid := cmd.Process.Pid
	check := func(state, wantName string, wantArgs []string) {
		t.Helper()
		await.True(t, "the state "+state, func() bool { return Stat(pid).State == state })
		children, err := Children(os.Getpid())
		if got, want := slices.Contains(children, pid), state != ""; got != want || err != nil {
			t.Errorf("in state %q, Children has the process: %t, %v; want %t", state, got, err, want)
		}
		if gotName, args := Stat(pid).Comm, Args(pid); gotName != wantName || !slices.Equal(args, wantArgs) {
			t.Errorf("in state %q, the process is %q with %q, want %q with %q", state, gotName, args, wantName, wantArgs)
		}
	}
	check("S", name, cmd.Args)
	input.Close()
	check("Z", name, nil)
	_ = cmd.Wait() // The shell's read has failed.
	check("", "", nil)
}
