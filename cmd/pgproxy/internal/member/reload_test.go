package member

import (
	"crypto/sha256"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/proxy"
)

// clusterSecret has the format of a secret from pgproxy keygen.
const clusterSecret = "b2xkIHRva2VuIG9mIHRoaXJ0eS10d28gYnl0ZXMhISE=\n"

// newTestMember creates a member from files without running it, and returns a function that reloads them.
func newTestMember(t *testing.T, files map[string]string) (m *member, dir string, reload func() (pcp.Reloaded, error)) {
	t.Helper()
	dir = t.TempDir()
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	f, err := ReadConfig(filepath.Join(dir, "pgproxy.yaml"))
	if err != nil || len(f.Faults) > 0 {
		t.Fatal(err, f.Faults)
	}
	if m, err = newMember(f.Config, slog.New(slog.DiscardHandler), new(slog.LevelVar), ""); err != nil {
		t.Fatal(err)
	}
	_, m.shared = firstOverlay(f)
	r := newReloader(m, f, nil)
	return m, dir, r.reload
}

// TestRefusedReload checks that an unusable secret prevents the entire reload.
func TestRefusedReload(t *testing.T) {
	const config = `name: h1
data_dir: data
backends: [{name: h1, address: "127.0.0.1:1"}]
watchdog: {listen: "127.0.0.1:1", secret_file: secret, members: [{name: h1, address: "127.0.0.1:1"}]}
monitor: {user: `
	m, dir, _ := newTestMember(t, map[string]string{"pgproxy.yaml": config + "before}\n", "secret": clusterSecret})
	write := func(name, content string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	monitor := func(want string) {
		t.Helper()
		if cfg, err := m.proxyServer.MonitorConfig("127.0.0.1:1"); err != nil || cfg.User != want {
			t.Errorf("the monitor is another one than %s, or %v", want, err)
		}
	}
	write("pgproxy.yaml", config+"after}\n")
	f, err := ReadConfig(filepath.Join(dir, "pgproxy.yaml"))
	if err != nil || len(f.Faults) > 0 {
		t.Fatal(err, f.Faults)
	}
	write("secret", clusterSecret+"short\n")
	if done, err := m.configure(f.Config); err == nil || len(done.Changed) > 0 {
		t.Errorf("%+v, %v", done, err)
	}
	monitor("before")
	write("secret", clusterSecret)
	if _, err := m.configure(f.Config); err != nil {
		t.Error(err)
	}
	monitor("after")
}

// TestReloadNamesRewrittenFiles checks that a reload reports referenced files whose content changed, even if
// no key did.
func TestReloadNamesRewrittenFiles(t *testing.T) {
	_, dir, reload := newTestMember(t, map[string]string{
		"pgproxy.yaml": "data_dir: data\nbackends: [{name: h1, address: \"127.0.0.1:1\"}]\n" +
			"auth: {hba_file: hba.conf, password_file: passwords}\nmonitor: {password_file: monitor}\npcp: {token_file: token}\n",
		"hba.conf": "host all all all scram-sha-256\n", "passwords": "*:*:*:app:a\n", "monitor": "a\n", "token": clusterSecret,
	})
	for _, step := range []struct {
		file, content string
		want          []string
	}{
		{"hba.conf", "host all all all reject\n", []string{"auth.hba_file"}},
		{"hba.conf", "host all all all reject\n", nil},
		{"passwords", "*:*:*:app:b\n", []string{"auth.password_file"}},
		{"monitor", "b\n", []string{"monitor.password_file"}},
		{"token", "bmV3IHRva2VuIG9mIHRoaXJ0eS10d28gYnl0ZXMhISE=", []string{"pcp.token_file"}},
	} {
		if err := os.WriteFile(filepath.Join(dir, step.file), []byte(step.content), 0o600); err != nil {
			t.Fatal(err)
		}
		if done, err := reload(); err != nil || !slices.Equal(done.Changed, step.want) {
			t.Errorf("%s: changed %q, %v; want %q", step.file, done.Changed, err, step.want)
		}
	}
}

// TestChangedFile checks that a file is reloaded only if its content changed and it is no longer being
// written.
func TestChangedFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	r := &reloader{path: path, lastDigest: sha256.Sum256([]byte("first"))}
	looks := func(want ...bool) {
		t.Helper()
		for i, w := range want {
			if got := r.changed(); got != w {
				t.Fatalf("look %d: changed %t", i, got)
			}
		}
	}
	write("first")
	looks(false, false)
	write("half of the sec")
	looks(false)
	write("half of the second")
	looks(false, true, true)
	r.lastDigest = sha256.Sum256([]byte("half of the second"))
	looks(false)
	write("half of the second") // same content with a new modification time
	looks(false, false)
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	looks(false, false)
	write("a third one")
	looks(false, true)
}

// TestFingerprintOfTheLastRelease checks that the backend fingerprint equals the one that members of the
// previous release report.
func TestFingerprintOfTheLastRelease(t *testing.T) {
	cfg := configs.Default()
	cfg.Backends = []proxy.BackendConfig{{Name: "h1", Address: "h1:5432", Weight: 1, Agent: "h1"}, {Name: "h2", Address: "h2:5432", MaxConnections: 9}}
	const want = "[{Name:h1 Address:h1:5432 Weight:1 Agent:h1 MaxConnections:0} {Name:h2 Address:h2:5432 Weight:0 Agent: MaxConnections:9}]"
	if got := (&cluster.State{Format: cluster.Release150}).FingerprintInEffect(newActiveConfig(cfg).fingerprint); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	synchronous := *cfg
	synchronous.Failover.Synchronous = "on"
	if got, want := newActiveConfig(&synchronous).fingerprint, want+" {Strict:false Method:first Standbys:1}"; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	cfg.Backends[0].Storage = "drbd"
	if got := newActiveConfig(cfg).fingerprint; strings.HasPrefix(got, want) {
		t.Error("storage does not count")
	}
}
