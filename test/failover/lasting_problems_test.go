package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

// linkDisk mounts a 1 MB file system and links it into the server's pg_tblspc, like a tablespace.
func linkDisk(t *testing.T, h *rig.Host, name string, fill bool, flags uintptr) {
	t.Helper()
	dir, link := t.TempDir(), filepath.Join(h.DataDir, "pg_tblspc", name)
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = errors.Join(os.Remove(link), unix.Unmount(dir, unix.MNT_DETACH)) })
	// the server's OS user needs access to the directory
	for parent := dir; parent != os.TempDir(); parent = filepath.Dir(parent) {
		if err := os.Chmod(parent, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if fill {
		_ = os.WriteFile(filepath.Join(dir, "filler"), make([]byte, 1<<20), 0o600)
	}
	if err := errors.Join(unix.Mount("", dir, "", unix.MS_REMOUNT|flags, "size=1m"), os.Symlink(dir, link)); err != nil {
		t.Fatal(err)
	}
}

// TestLastingProblems checks the problems that pgproxy reports only after they have lasted for some time. It
// provokes them concurrently to save time. testProblems covers the others.
func TestLastingProblems(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	ctx := t.Context()
	dir, err := os.MkdirTemp("", "pgproxy-certificate-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	certificate, key := filepath.Join(dir, "crt"), filepath.Join(dir, "key")
	fake.NewAuthority(t).Issue("pgproxy", certificate, key) // the certificate expires in an hour
	bin, err := pgserver.FindBinaries()
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(bin.Own(dir), bin.Own(certificate), bin.Own(key)); err != nil {
		t.Fatal(err)
	}
	in := start(ctx, t, rig.Options{
		Sections: fmt.Sprintf("backend_tls: {mode: prefer, cert_file: %s, key_file: %s}\n", certificate, key),
		Settings: map[string]string{"archive_mode": "on", "archive_command": "true", "max_standby_streaming_delay": "-1"},
	})
	h1, h2, h3 := in.Host("h1"), in.Host("h2"), in.Host("h3")
	sql := func(all ...string) {
		t.Helper()
		for _, s := range all {
			if err := h1.Exec(ctx, s); err != nil {
				t.Fatal(err)
			}
		}
	}
	locked, unlock := context.WithCancel(ctx)
	unlocked := make(chan struct{})
	go func() {
		defer close(unlocked)
		_ = h1.Exec(locked, "BEGIN; LOCK TABLE pg_authid; SELECT pg_sleep(3600)") // the lock blocks all logins
	}()
	defer func() { unlock(); <-unlocked }()
	awaitProblems(ctx, t, h2, false, "slow h1 note")
	unlock()

	sql("CREATE TABLE report (n int)", "ALTER ROLE "+pgserver.MonitorUser+" CONNECTION LIMIT 0", "ALTER ROLE "+pgserver.ReplUser+" PASSWORD 'another'")
	await.True(t, "h2 and h3 have the table", func() bool {
		two, _ := h2.Query(ctx, "SELECT to_regclass('report') IS NOT NULL")
		three, _ := h3.Query(ctx, "SELECT to_regclass('report') IS NOT NULL")
		return two == "t" && three == "t"
	})
	reading, stop := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = h2.Exec(reading, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM report; SELECT pg_sleep(3600)")
	}()
	defer func() { stop(); <-ended }()
	await.True(t, "h2 is read", func() bool {
		n, _ := h2.Query(ctx, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
		return n == "1"
	})
	sql("ALTER SYSTEM SET archive_command = 'sleep 600'", "SELECT pg_reload_conf()", "TRUNCATE report",
		"SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE starts_with(application_name, 'h3')")
	segment, err := h1.Query(ctx, "SELECT pg_walfile_name(pg_switch_wal())")
	if err != nil {
		t.Fatal(err)
	}
	waits, before := filepath.Join(h1.DataDir, "pg_wal", "archive_status", segment+".ready"), time.Now().Add(-7*time.Minute)
	await.True(t, segment+" waits for the archive", func() bool { return os.Chtimes(waits, before, before) == nil })
	linkDisk(t, h1, "1", false, unix.MS_RDONLY)
	linkDisk(t, h2, "1", true, 0)
	awaitProblems(ctx, t, h2, false, "archive_late h1", "certificate_expires h1", "certificate_expires h2", "certificate_expires h3",
		"login_refused h1", "not_ready h1", "writes_fail h1", "disk_filling h2", "no_readers h1 note")
	awaitProblems(ctx, t, h2, false, "not_replaying h2", "not_streaming h3")
	status, _ := h2.PCP(ctx, "status") // status exits with 1 because there are problems
	for _, text := range []string{"is read-only", "replay is blocked by these sessions: ", "WAL has been waiting to be archived for more than 5 minutes"} {
		if !strings.Contains(status, text) {
			t.Errorf("no %q in\n%s", text, status)
		}
	}

	if out, err := h2.PCP(ctx, "recover", "h3"); err == nil {
		t.Errorf("a copy without a password: %s", out)
	}
	awaitProblems(ctx, t, h2, false, "recovery_waits h3")

	if err := os.WriteFile(filepath.Join(h2.DataDir, "pg_hba.conf"), []byte("local all all reject\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := h2.Exec(ctx, "SELECT pg_reload_conf(), pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'pgproxy agent'"); err != nil {
		t.Fatal(err)
	}
	awaitProblems(ctx, t, h2, false, "agent_locked_out h2", "disk_filling h2", "not_replaying h2")

	if _, err := h2.PCP(ctx, "failover", "off"); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(h1.KillMember(), h1.KillServer()); err != nil {
		t.Fatal(err)
	}
	awaitProblems(ctx, t, h2, false, "not_replaced h1")
}
