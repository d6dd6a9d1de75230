package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// secretMark is part of every planted secret.
const secretMark = "s3cret"

// wantConcealed checks that err gives the cause, and a placeholder instead of a planted secret.
func wantConcealed(t *testing.T, what string, err error, cause string) {
	t.Helper()
	if text := fmt.Sprint(err); strings.Contains(text, secretMark) || !strings.Contains(text, "(hidden)") || !strings.Contains(text, cause) {
		t.Errorf("%s fails with %q, want %q and no secret", what, text, cause)
	}
}

// TestServerLogIsConcealed lets the settings fail that a running server uses, and passes its log through Conceal.
func TestServerLogIsConcealed(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{
		"archive_mode": "always", "archive_command": "false %p s3cret_archive", "archive_cleanup_command": "false %r s3cret_cleanup",
		"restore_command": "ls %f.s3cret_restore", "wal_retrieve_retry_interval": "100ms",
	}}, "none")
	// A new command of PostgreSQL needs a case in this file.
	const tested = "archive_cleanup_command archive_command primary_conninfo recovery_end_command restore_command ssl_passphrase_command"
	if got := w.value("h1", `SELECT string_agg(name, ' ' ORDER BY name COLLATE "C") FROM pg_settings WHERE name ~ '(command|conninfo|password)$' AND vartype = 'string'`); got != tested {
		t.Errorf("the server has the settings %s, want %s", got, tested)
	}
	h2 := w.hosts["h2"]
	w.exec("h1", "CREATE TABLE t (); SELECT pg_switch_wal()")
	w.exec("h1", "CHECKPOINT")
	if err := w.cluster.WaitForCatchup(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.exec("h2", "CHECKPOINT")
	w.exec("h2", "ALTER SYSTEM SET primary_conninfo = 'password=s3cret_password s3cret_rest'")
	w.exec("h2", "SELECT pg_reload_conf()")
	var log string
	for _, failure := range []string{"s3cret_archive", `s3cret_cleanup": child process exited`, "s3cret_restore", `after "s3cret_rest"`} {
		await.True(t, "the server has logged "+failure, func() bool {
			log = h2.server.LogTail(10000)
			return strings.Contains(log, failure)
		})
	}
	concealed := local.New(local.Config{Paths: h2.cfg.Paths()}, nil).Conceal(log)
	wantConcealed(t, "the server", errors.New(concealed), "archive command failed with exit code 1")
}

// TestErrorsHaveNoSecret plants a secret in the settings that can fail a start, and in the agent's own commands.
func TestErrorsHaveNoSecret(t *testing.T) {
	w := newWorld(t, pgtest.Options{})
	h1, ctx := w.hosts["h1"], t.Context()
	h1.waitLayoutSaved()
	shell := func(command string) error {
		return local.RunShell(ctx, command, h1.cfg.DataDirectory, nil, time.Minute)
	}
	if err := shell("openssl req -x509 -subj /CN=db -newkey rsa:2048 -out server.crt -passout pass:phrase -keyout server.key"); err != nil {
		t.Fatal(err)
	}
	write := func(name, content string) {
		if err := os.WriteFile(filepath.Join(h1.cfg.DataDirectory, name), []byte(content+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	failures := map[string]string{
		"ssl = on\nssl_passphrase_command = '/opt/absent %p s3cret_phrase'":                                                "/opt/absent: not found",
		"archive_command = cp s3cret_unquoted":                                                                             "syntax error",
		"shared_preload_libraries = auto_explain\nauto_explain.log_level = s3cret_value\nssl = on\nssl_cert_file = absent": "auto_explain.log_level",
	}
	for settings, cause := range failures {
		write("postgresql.auto.conf", settings)
		_, err := h1.agent.CheckRestart(ctx)
		wantConcealed(t, "the check with "+settings, err, cause)
	}
	h1.stop()
	if err := h1.server.Kill(ctx); err != nil {
		t.Fatal(err)
	}
	start := func(s *local.Server) error {
		if err := s.ClearLeftovers(ctx); err != nil {
			t.Fatal(err)
		}
		return s.Start(ctx)
	}
	s := h1.agent.server
	write("postgresql.auto.conf", "archive_command = cp s3cret_unquoted")
	wantConcealed(t, "single-user mode", s.RunChild(ctx, s.Command(ctx, "postgres", "--single", "-D", s.DataDir()), func(string) {}), "syntax error")
	write("recovery.signal", "")
	write("postgresql.auto.conf", "hot_standby = off\nrestore_command = false\nrecovery_end_command = '/opt/absent %r s3cret_end'")
	wantConcealed(t, "the start", start(s), "recovery_end_command")

	const command = "echo unknown option s3cret_argument; exit 1"
	wantConcealed(t, "an archive_command", shell(command), "exit status 1: unknown option")
	s = local.New(local.Config{Paths: h1.cfg.Paths(), StartCommand: command, StopTimeout: time.Minute, BeforeStart: func(context.Context) {}}, nil)
	wantConcealed(t, "agent.start_command", start(s), "run agent.start_command: exit status 1: unknown option")
}

// TestRejectionHasNoSecret shares a value that an extension refuses.
func TestRejectionHasNoSecret(t *testing.T) {
	w := newWorld(t, pgtest.Options{Settings: map[string]string{"shared_preload_libraries": "auto_explain"}})
	h1 := w.hosts["h1"]
	h1.waitLayoutSaved()
	wantConcealed(t, "the check", h1.agent.TryShared(t.Context(), w.nextShared("auto_explain.log_level=s3cret_value")), "auto_explain.log_level")
}
