package operations

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestTokenIsReplaced checks that a reload rereads pcp.token_file even if the configuration is unchanged, and
// that the old token is then rejected.
func TestTokenIsReplaced(t *testing.T) {
	dir := t.TempDir()
	write := func(name, content string) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(content+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	ports := []*pgtest.Port{pgtest.FreePort(t), pgtest.FreePort(t), pgtest.FreePort(t)}
	const old, next = "b2xkIHRva2VuIG9mIHRoaXJ0eS10d28gYnl0ZXMhISE=", "bmV3IHRva2VuIG9mIHRoaXJ0eS10d28gYnl0ZXMhISE="
	config := write("pgproxy.yaml", fmt.Sprintf(`name: test
data_dir: %[1]s/data
listen: {address: %[2]q}
backends: [{name: h1, address: %[3]q}]
metrics: {listen: ""}
pcp: {listen: %[4]q, unix_socket: %[1]s/s, token_file: %[5]s}`,
		dir, ports[0].Address(), ports[1].Address(), ports[2].Address(), write("token", old)))
	cmd := exec.Command(proxytest.Build(t), "run", "-c", config)
	var log strings.Builder
	cmd.Stdout, cmd.Stderr = &log, &log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		if err := cmd.Wait(); err != nil || t.Failed() {
			t.Errorf("%v\n%s", err, &log)
		}
	}()

	by := func(token string) error {
		t.Helper()
		c, err := pcp.NewClient(pcp.Target{Host: "127.0.0.1", Port: ports[2].Number, TokenFile: write("shown", token)})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		_, err = c.Nodes(t.Context())
		return err
	}
	await.Until(t, "the operator gets an answer", func(context.Context) error { return by(old) })
	write("token", next)
	operator, err := pcp.NewClient(pcp.Target{Socket: dir + "/s"})
	if err != nil {
		t.Fatal(err)
	}
	defer operator.Close()
	if got, err := operator.Reload(t.Context()); err != nil || !strings.Contains(got, "pcp.token_file") {
		t.Errorf("reload: %q, %v", got, err)
	}
	if by(old) == nil {
		t.Error("the old token counts")
	}
	if err := by(next); err != nil {
		t.Errorf("the new token: %v", err)
	}
}
