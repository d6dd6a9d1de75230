package local

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/fakeproc"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
	"github.com/pgproxy/pgproxy/internal/postgres/pgupgrade"
)

func idleServer(cfg Config) *Server { return New(cfg, slog.New(slog.DiscardHandler)) }

// TestFaultsIn checks that fatalMessages returns the reason for a failed start, and not the errors that
// clients got during startup.
func TestFaultsIn(t *testing.T) {
	const log = `2026-12-21 02:00:00.100 UTC [7] LOG:  starting PostgreSQL 15.18
2026-12-21 02:00:00.200 UTC [9] FATAL:  the database system is starting up
2026-12-21 02:00:00.300 UTC [8] FATAL:  recovery aborted because of insufficient parameter settings
2026-12-21 02:00:00.300 UTC [8] DETAIL:  max_connections = 100 is a lower setting than on the primary server, where its value was 300.
2026-12-21 02:00:00.300 UTC [8] HINT:  You can restart the server after making the necessary configuration changes.
2026-12-21 02:00:00.400 UTC [10] FATAL:  das Datenbanksystem startet
2026-12-21 02:00:00.400 UTC [10] DETAIL:  of that
2026-12-21 02:00:00.500 UTC [7] LOG:  startup process (PID 8) exited with exit code 1
`
	want := []string{"FATAL:  recovery aborted because of insufficient parameter settings DETAIL:  max_connections = 100 is a lower setting than on the primary server, where its value was 300."}
	if got := fatalMessages(log, []string{"the database system is ", "das Datenbanksystem startet"}); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestStopOrphans checks that a process that outlives its killed postmaster is killed too. Otherwise a
// rebuild would wait for it forever.
func TestStopOrphans(t *testing.T) {
	s := idleServer(Config{Paths: pgupgrade.Paths{Data: t.TempDir()}})
	fakeproc.Start(t, fmt.Sprintf("cd %s; exec %s -c 'echo here; read x'", s.DataDir(), fakeproc.Postgres(t)), nil)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := s.StopHard(ctx); err != nil {
		t.Error(err)
	}
}

// TestSilentServer checks that a lock file is removed only if certainly no server is listening. A server in
// another container may hang, or the agent may have no file descriptor left to connect.
func TestSilentServer(t *testing.T) {
	dir := t.TempDir()
	s := idleServer(Config{Connect: "port=5432 user=postgres host=" + dir, Timeout: 100 * time.Millisecond})
	if err := s.checkNoListener(t.Context()); err != nil {
		t.Errorf("nobody has ever listened: %v", err)
	}
	silent, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, ".s.PGSQL.5432")})
	if err != nil {
		t.Fatal(err)
	}
	silent.SetUnlinkOnClose(false)
	if err := s.checkNoListener(t.Context()); err == nil {
		t.Error("a server that hangs is taken for none")
	}
	if err := exhaustiontest.WithoutDescriptors(t, func() error { return s.checkNoListener(t.Context()) }); !errors.Is(err, syscall.EMFILE) {
		t.Errorf("without a file descriptor: %v", err)
	}
	if err := silent.Close(); err != nil {
		t.Fatal(err)
	}
	if err := s.checkNoListener(t.Context()); err != nil {
		t.Errorf("nobody listens any more: %v", err)
	}
}

// TestStackLimit checks that the server's program keeps a low stack limit of this process only if the server would too.
func TestStackLimit(t *testing.T) {
	paths := pgupgrade.Paths{Data: t.TempDir(), Bin: t.TempDir()}
	for name, c := range map[string]struct {
		cfg  Config
		kept bool
	}{
		"member":              {Config{Paths: paths, StateDir: paths.Data}, true},
		"agent.start_command": {Config{Paths: paths, StateDir: paths.Data, StartCommand: "true"}, false},
		"pgproxy check":       {Config{Paths: paths}, false},
	} {
		// A shell takes the place of the server's program, and prints its limit.
		args := idleServer(c.cfg).PostgresCommand(t.Context(), "-c", "ulimit -S -s").Args
		args[slices.Index(args, filepath.Join(paths.Bin, "postgres"))] = "sh"
		out, err := exec.CommandContext(t.Context(), "sh", append([]string{"-c", `ulimit -S -s 1024; exec "$0" "$@"`}, args...)...).Output()
		if err != nil || (string(out) == "1024\n") != c.kept {
			t.Errorf("%s: the limit is %q (%v), want 1024 = %t", name, out, err, c.kept)
		}
	}
}

// TestTranslatedFault checks that a failed start shows the end of a log in which no line is known to be fatal.
func TestTranslatedFault(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	if err := os.WriteFile(log, []byte("2026-12-21 02:00:00.100 UTC [7] ВАЖНО:  нет доступа к файлу\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	want := "ВАЖНО:  нет доступа к файлу; see the server log " + log
	if got, _ := idleServer(Config{LogFile: log}).fatalMessagesSince(0, nil); got != want {
		t.Errorf("fatalMessagesSince = %q, want %q", got, want)
	}
}
