package local

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// slowPgCtl imitates pg_ctl with a postmaster that needs the given number of seconds to write postmaster.pid. Like
// pg_ctl, it exits earlier if its option -t says so.
const slowPgCtl = `#!/bin/sh
[ "$4" -gt %[2]d ] || exec sleep "$4"
sleep %[2]d
cd %[1]s
echo $$ >postmaster.pid
exec sleep 60
`

// TestSlowStartIsNoExit checks that Start waits for a slow postmaster. After an error, the agent would start a second one.
func TestSlowStartIsNoExit(t *testing.T) {
	pgtest.Long(t)
	paths := pgupgrade.Paths{Data: t.TempDir(), Bin: t.TempDir()}
	script := fmt.Appendf(nil, slowPgCtl, paths.Data, pidFileTimeout/time.Second+1)
	if err := os.WriteFile(filepath.Join(paths.Bin, "pg_ctl"), script, 0o755); err != nil {
		t.Fatal(err)
	}
	s := idleServer(Config{Paths: paths, StateDir: t.TempDir(), Timeout: time.Second, BeforeStart: func(context.Context) {}})
	// If the test runs as root, pg_ctl runs as another user.
	owner := s.Owner()
	if err := errors.Join(os.Chmod(filepath.Dir(paths.Data), 0o755), os.Chown(paths.Data, int(owner.Uid), int(owner.Gid))); err != nil {
		t.Fatal(err)
	}
	if err := s.Start(t.Context()); err != nil {
		t.Fatalf("Start() = %v, want nil", err)
	}
	pid, err := datadir.Postmaster(s.DataDir())
	if pid == 0 {
		t.Fatalf("Postmaster() = 0, %v, want the process ID", err)
	}
	_ = syscall.Kill(pid, syscall.SIGKILL)
}
