package operations

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// runWithFullPipe starts pgproxy with a standard error that takes no further byte, and returns the reading end.
func runWithFullPipe(t *testing.T, config string) (*exec.Cmd, io.Closer) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	binary, path := proxytest.Build(t), filepath.Join(t.TempDir(), "pgproxy.yaml")
	check(os.WriteFile(path, []byte(config), 0o600))
	r, w, err := os.Pipe()
	check(err)
	defer w.Close()
	size, err := unix.FcntlInt(w.Fd(), unix.F_GETPIPE_SZ, 0)
	check(err)
	_, err = w.Write(make([]byte, size))
	check(err)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, binary, "run", "-c", path)
	cmd.Stderr = w
	check(cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Wait(), r.Close() })
	return cmd, r
}

func TestErrorExitWithStalledLog(t *testing.T) {
	t.Parallel()
	cmd, _ := runWithFullPipe(t, "levitate: 1\n")
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 1 {
		t.Errorf("pgproxy ended with %v, want status 1", err)
	}
}

// TestServesWithoutLogReader checks that pgproxy works while the reader of its log stalls, and after it has gone.
func TestServesWithoutLogReader(t *testing.T) {
	t.Parallel()
	clients, metrics := pgtest.FreePort(t).Address(), pgtest.FreePort(t).Address()
	cmd, reader := runWithFullPipe(t, fmt.Sprintf(`data_dir: data
listen: {address: %q}
metrics: {listen: %q}
pcp: {listen: "", unix_socket: ""}
backends: [{name: h1, address: %q}]
`, clients, metrics, pgtest.FreePort(t).Address()))
	await.Until(t, "a client gets a response", func(ctx context.Context) error {
		_, err := pgconn.Connect(ctx, "postgres://app:secret@"+clients+"/app?sslmode=disable&replication=wrong")
		if err == nil || !strings.Contains(err.Error(), "FATAL") {
			return fmt.Errorf("the result is %w, want a refusal", err)
		}
		return nil
	})

	_ = reader.Close()
	counted := regexp.MustCompile(`pgproxy_log_dropped_lines_total\{about="(client|other)"\} [1-9]`)
	await.Until(t, "both kinds of lost lines are counted", func(context.Context) error {
		response, err := http.Get("http://" + metrics + "/metrics")
		if err != nil {
			return err
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if err != nil {
			return err
		}
		return await.Equal(len(counted.FindAll(body, -1)), 2)
	})
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("pgproxy ended with %v, want status 0", err)
	}
}
