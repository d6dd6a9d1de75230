package pgproc

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
)

// TestIn checks that In finds a server regardless of how its package names the executable, and ignores an
// operator's shell.
func TestIn(t *testing.T) {
	sleep, err := exec.LookPath("sleep")
	if err != nil {
		t.Fatal(err)
	}
	program, err := os.ReadFile(sleep)
	if err != nil {
		t.Fatal(err)
	}
	bin := t.TempDir()
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	start := func(name string) int {
		t.Helper()
		path := filepath.Join(bin, name)
		if err := os.WriteFile(path, program, 0o755); err != nil {
			t.Fatal(err)
		}
		cmd := exec.CommandContext(t.Context(), path, "60")
		cmd.Dir = dir
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		})
		return cmd.Process.Pid
	}
	start("bash")
	want := []int{start("postgres"), start(".postgres-wrapped"), start("postgres.bin")}
	emulated := start("qemu-x86_64")
	check := func(want []int) {
		t.Helper()
		got, err := In(dir)
		if err != nil {
			t.Fatal(err)
		}
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("processes %v, want %v", got, want)
		}
	}
	check(want)
	if err := os.WriteFile(filepath.Join(dir, "postmaster.pid"), fmt.Appendln(nil, emulated), 0o600); err != nil {
		t.Fatal(err)
	}
	check(append(want, emulated))
}
