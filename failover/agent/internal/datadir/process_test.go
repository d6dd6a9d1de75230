package datadir

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
	"github.com/pgproxy/pgproxy/failover/agent/internal/fakeproc"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
)

// TestServerThatBegins checks that a postmaster that has not written postmaster.pid yet is not mistaken for
// an orphan of a killed server.
func TestServerThatBegins(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	if pid, orphans, err := FindServer(t.Context(), dir); pid != 0 || orphans || err != nil {
		t.Errorf("nobody is there: postmaster %d, others %v, %v", pid, orphans, err)
	}
	server := fakeproc.Postgres(t)
	// Retry, because on a busy machine the fake postmaster may miss the one-second limit.
	for attempt := 1; ; attempt++ {
		begins := fakeproc.Start(t, fmt.Sprintf("cd %s; exec %s -c 'echo here; sleep 0.4; echo $$ > postmaster.pid; read x'", dir, server), nil)
		pid, orphans, err := FindServer(t.Context(), dir)
		if err != nil {
			t.Fatal(err)
		}
		if pid == begins && !orphans {
			break
		}
		if attempt == 10 {
			t.Fatalf("a server begins: postmaster %d, others %v, want %d", pid, orphans, begins)
		}
		if dir, err = filepath.EvalSymlinks(t.TempDir()); err != nil {
			t.Fatal(err)
		}
	}
	left, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	fakeproc.Start(t, fmt.Sprintf(`cd %s; exec bash -c 'exec -a "postgres: checkpointer " %s -c "echo here; read x"'`, left, server), nil)
	if pid, orphans, err := FindServer(t.Context(), left); pid != 0 || !orphans || err != nil {
		t.Errorf("without a postmaster: %d, others %v, %v", pid, orphans, err)
	}
}

// TestLastProcessOfShutdown checks that a process which outlasts postmaster.pid for a moment is not mistaken for
// an orphan of a killed server.
func TestLastProcessOfShutdown(t *testing.T) {
	server := fakeproc.Postgres(t)
	// Retry, because on a busy machine the process may miss the one-second limit.
	for range 10 {
		dir, err := filepath.EvalSymlinks(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		fakeproc.Start(t, fmt.Sprintf(`cd %s; exec bash -c 'exec -a "postgres: " %s -c "echo here; sleep 0.4; :"'`, dir, server), nil)
		if _, orphans, err := FindServer(t.Context(), dir); err != nil {
			t.Fatal(err)
		} else if !orphans {
			return
		}
	}
	t.Error("the process counts as an orphan")
}

// TestServerThatEnds checks that a postmaster counts as shutting down if its postmaster.pid disappears just
// after the postmaster was found.
func TestServerThatEnds(t *testing.T) {
	dir := t.TempDir()
	if !Stopping(dir) {
		t.Error("a postmaster that has removed its file counts as running")
	}
	for status, want := range map[string]bool{"ready   ": false, "stopping": true} {
		if err := disk.Write(filepath.Join(dir, "postmaster.pid"), []byte("7\n\n\n\n\n\n\n"+status+"\n")); err != nil {
			t.Fatal(err)
		}
		if Stopping(dir) != want {
			t.Errorf("%q: stopping is not %v", status, want)
		}
	}
}

// TestNoDescriptorLeft checks that a pgproxy without free file descriptors does not conclude that its server
// has exited, or that it has killed the server.
func TestNoDescriptorLeft(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	server := fakeproc.Start(t, fmt.Sprintf("cd %s; echo $$ > postmaster.pid; exec %s -c 'echo here; read x'", dir, fakeproc.Postgres(t)), nil)
	if pid, _, err := FindServer(t.Context(), dir); pid != server || err != nil {
		t.Fatalf("postmaster %d, %v, want %d", pid, err, server)
	}
	var pid int
	var orphans, wasKilled bool
	var killErr, goneErr error
	lookErr := exhaustiontest.WithoutDescriptors(t, func() (err error) {
		pid, orphans, err = FindServer(t.Context(), dir)
		wasKilled, killErr, goneErr = Killed(dir, server), KillAll(t.Context(), dir), AwaitGone(t.Context(), dir)
		return err
	})
	late, cancel := context.WithCancel(t.Context())
	cancel()
	lateErr := exhaustiontest.WithoutDescriptors(t, func() error {
		_, _, err := FindServer(late, dir)
		return err
	})
	if !errors.Is(lateErr, syscall.EMFILE) {
		t.Errorf("at the end of its time the look returns %v", lateErr)
	}
	if pid != 0 || orphans || !errors.Is(lookErr, syscall.EMFILE) {
		t.Errorf("postmaster %d, others %v, %v: want an error", pid, orphans, lookErr)
	}
	if wasKilled || !errors.Is(killErr, syscall.EMFILE) || !errors.Is(goneErr, syscall.EMFILE) {
		t.Errorf("said to be killed: %v; kill: %v; wait for its end: %v", wasKilled, killErr, goneErr)
	}
}

// TestServerOfAContainer checks that a process in another mount namespace is not mistaken for this server,
// even if its directory has the same path and postmaster.pid names it.
func TestServerOfAContainer(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	ours, theirs := filepath.Join(dir, "data"), filepath.Join(dir, "other")
	for _, d := range []string{ours, theirs} {
		if err := os.Mkdir(d, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	stay := "cd %s; exec " + fakeproc.Postgres(t) + " -c 'echo here; read x'"
	container := fakeproc.Start(t, fmt.Sprintf("mount --bind %s %s; "+stay, theirs, ours, ours), fakeproc.OwnMounts())
	if cwd, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", container)); err != nil || cwd != ours {
		t.Fatalf("the other process is in %q, %v: the test shows nothing", cwd, err)
	}
	if err := os.WriteFile(filepath.Join(ours, "postmaster.pid"), fmt.Appendf(nil, "%d\n", container), 0o600); err != nil {
		t.Fatal(err)
	}
	pids, err := pgproc.In(ours)
	if pid, pidErr := Postmaster(ours); len(pids) != 0 || pid != 0 || err != nil || pidErr != nil {
		t.Errorf("processes %v (%v), postmaster %d (%v): want none", pids, err, pid, pidErr)
	}
	if err := KillAll(t.Context(), ours); err != nil {
		t.Error(err)
	}
	if err := syscall.Kill(container, 0); err != nil {
		t.Errorf("the other process was killed: %v", err)
	}
	// an unrelated process in the data directory
	shell := fakeproc.Start(t, fmt.Sprintf("cd %s; echo here; exec cat", ours), nil)
	here := fakeproc.Start(t, fmt.Sprintf(stay, ours), nil)
	if pids, err := pgproc.In(ours); len(pids) != 1 || pids[0] != here {
		t.Errorf("processes %v, %v, want %d and not %d", pids, err, here, shell)
	}
}
