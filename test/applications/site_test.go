package applications

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

const (
	sitePort    = "8080"
	siteAddress = "127.0.0.1:" + sitePort // on the cluster's client host
	// password is that of each application's account "admin".
	password = "correct-horse-battery"
)

// A site is an installation of an application on the cluster's client host.
type site struct {
	t       *testing.T
	cluster *rig.Cluster
	dir     string // copy of the application's directory in testdata
	env     []string
}

// startSite installs the application and serves it until the test ends.
func startSite(t *testing.T, c *rig.Cluster, app application) {
	t.Helper()
	s := &site{t: t, cluster: c, dir: t.TempDir()}
	must(t, os.CopyFS(s.dir, os.DirFS(filepath.Join("testdata", app.name))))
	s.env = slices.Concat(c.Environment(), []string{
		"PGDATABASE=" + app.name, "ADMIN_PASSWORD=" + password, "PATH=/usr/bin:/bin", "LANG=C.UTF-8", "HOME=" + s.dir, "TMPDIR=" + s.dir,
	})
	server := s.command(app.install(s)...)
	log, err := os.Create(filepath.Join(s.dir, "server.log"))
	must(t, err)
	defer log.Close()
	server.Stdout, server.Stderr = log, log
	server.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	server.Cancel = func() error { return syscall.Kill(-server.Process.Pid, syscall.SIGKILL) } // includes PHP's workers
	must(t, server.Start())
	t.Cleanup(func() {
		_ = server.Wait() // the end of the test has killed it
		if text, _ := os.ReadFile(log.Name()); t.Failed() {
			t.Logf("the web server's log ends with:\n%s", tail(string(text)))
		}
	})
	await.Until(t, "the web server listens", func(ctx context.Context) error {
		conn, err := c.Client.DialContext(ctx, "tcp", siteAddress)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

func (s *site) command(args ...string) *exec.Cmd {
	cmd := s.cluster.Client.Command(s.t.Context(), args[0], args[1:]...)
	cmd.Dir, cmd.Env = s.dir, s.env
	return cmd
}

// run runs a step of the installation.
func (s *site) run(args ...string) {
	s.t.Helper()
	if out, err := s.command(args...).CombinedOutput(); err != nil {
		s.t.Fatalf("%s: %v (it needs scripts/install-deps.sh applications)\n%s", args[:2], err, tail(string(out)))
	}
}

func tail(text string) string { return text[max(0, len(text)-4000):] }
