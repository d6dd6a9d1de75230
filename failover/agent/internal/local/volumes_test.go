package local

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

// The test's own process plays the postmaster.
func TestServerUnderALaterMount(t *testing.T) {
	sockets := t.TempDir()
	s := idleServer(Config{Connect: "port=5432 user=postgres host=" + sockets, Paths: pgupgrade.Paths{Data: t.TempDir()}})
	if err := os.WriteFile(sockets+"/.s.PGSQL.5432.lock", fmt.Appendln(nil, os.Getpid()), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Chdir(s.DataDir())
	if err := s.CheckNotHidden(); err != nil {
		t.Errorf("before the mount, CheckNotHidden = %v, want nil", err)
	}
	if err := unix.Mount("tmpfs", s.DataDir(), "tmpfs", 0, "size=1m"); err != nil {
		t.Fatalf("mount a volume, which needs root: %v", err)
	}
	if err, want := s.CheckNotHidden(), fmt.Sprint("kill -INT ", os.Getpid()); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("after the mount, CheckNotHidden = %v, want %q", err, want)
	}
	if err := unix.Unmount(s.DataDir(), unix.MNT_DETACH); err != nil {
		t.Fatal(err)
	}
	if err := s.CheckNotHidden(); err != nil {
		t.Errorf("after the advised unmount, CheckNotHidden = %v, want nil", err)
	}
}
