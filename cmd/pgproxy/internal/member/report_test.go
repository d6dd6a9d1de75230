package member

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// TestCertificateInForce checks that the expiry warning refers to the certificate that clients receive, even
// after a reload or after its file is deleted.
func TestCertificateInForce(t *testing.T) {
	dir := t.TempDir()
	first, second := filepath.Join(dir, "first.crt"), filepath.Join(dir, "second.crt")
	for _, path := range []string{first, second} {
		fake.NewAuthority(t).Issue("pgproxy", path, path+".key") // valid for one hour
	}
	naming := func(path string) *configs.Config {
		cfg := &configs.Config{}
		cfg.Listen.TLS.CertFile = path
		return cfg
	}
	m := &member{cfg: naming(first), main: &stack{}}
	expect := func(when, path string) {
		t.Helper()
		m.main.running.Store(&activeConfig{Config: naming(path)})
		if got, _, _ := strings.Cut(m.fileProblems()[cluster.ProblemCertificate], " until "); got != path {
			t.Errorf("%s the warning is about %q, want %q", when, got, path)
		}
	}
	expect("at the start", first)
	expect("after a reload", second)
	if err := os.Remove(second); err != nil {
		t.Fatal(err)
	}
	expect("without the file", second)
	expect("without TLS", "")
}
