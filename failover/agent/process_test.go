package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/exhaustion/exhaustiontest"
)

// TestServerThatBegins checks that a postmaster that has not written postmaster.pid yet is not mistaken for
// an orphan of a killed server.
func TestServerThatBegins(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	if pid, orphans, err := findServer(t.Context(), dir); pid != 0 || orphans || err != nil {
		t.Errorf("nobody is there: postmaster %d, others %v, %v", pid, orphans, err)
	}
	server := postgresIn(t)
	// Retry, because on a busy machine the fake postmaster may miss the one-second limit.
	for attempt := 1; ; attempt++ {
		begins := startIn(t, fmt.Sprintf("cd %s; exec %s -c 'echo here; sleep 0.4; echo $$ > postmaster.pid; read x'", dir, server), nil)
		pid, orphans, err := findServer(t.Context(), dir)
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
	startIn(t, fmt.Sprintf(`cd %s; exec bash -c 'exec -a "postgres: checkpointer " %s -c "echo here; read x"'`, left, server), nil)
	if pid, orphans, err := findServer(t.Context(), left); pid != 0 || !orphans || err != nil {
		t.Errorf("without a postmaster: %d, others %v, %v", pid, orphans, err)
	}
}

// TestLastProcessOfShutdown checks that a process which outlasts postmaster.pid for a moment is not mistaken for
// an orphan of a killed server.
func TestLastProcessOfShutdown(t *testing.T) {
	server := postgresIn(t)
	// Retry, because on a busy machine the process may miss the one-second limit.
	for range 10 {
		dir, err := filepath.EvalSymlinks(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		startIn(t, fmt.Sprintf(`cd %s; exec bash -c 'exec -a "postgres: " %s -c "echo here; sleep 0.4; :"'`, dir, server), nil)
		if _, orphans, err := findServer(t.Context(), dir); err != nil {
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
	if !stopping(dir) {
		t.Error("a postmaster that has removed its file counts as running")
	}
	for status, want := range map[string]bool{"ready   ": false, "stopping": true} {
		if err := writeFile(filepath.Join(dir, "postmaster.pid"), []byte("7\n\n\n\n\n\n\n"+status+"\n")); err != nil {
			t.Fatal(err)
		}
		if stopping(dir) != want {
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
	server := startIn(t, fmt.Sprintf("cd %s; echo $$ > postmaster.pid; exec %s -c 'echo here; read x'", dir, postgresIn(t)), nil)
	if pid, _, err := findServer(t.Context(), dir); pid != server || err != nil {
		t.Fatalf("postmaster %d, %v, want %d", pid, err, server)
	}
	var pid int
	var orphans, wasKilled bool
	var killErr, goneErr error
	lookErr := exhaustiontest.WithoutDescriptors(t, func() (err error) {
		pid, orphans, err = findServer(t.Context(), dir)
		wasKilled, killErr, goneErr = killed(dir, server), killAll(t.Context(), dir), awaitGone(t.Context(), dir)
		return err
	})
	late, cancel := context.WithCancel(t.Context())
	cancel()
	lateErr := exhaustiontest.WithoutDescriptors(t, func() error {
		_, _, err := findServer(late, dir)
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
