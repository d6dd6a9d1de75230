package member

import (
	"crypto/x509"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

func TestIssuer(t *testing.T) {
	cfg := configs.Default()
	cfg.Name, cfg.Listen.TLS.CASecretFile = "hôte", filepath.Join(t.TempDir(), "ca.secret") // No certificate can have that name.
	cfg.VIP = []vip.Config{{Address: "fd00:0::100/64"}}
	held := []string{"10.77.0.11"}
	i := issuer{addresses: func() (all []net.Addr, _ error) {
		for _, address := range held {
			all = append(all, &net.IPNet{IP: net.ParseIP(address), Mask: net.CIDRMask(128, 128)})
		}
		return all, nil
	}}
	reload := func(secret string) {
		t.Helper()
		if err := os.WriteFile(cfg.Listen.TLS.CASecretFile, []byte(strings.Repeat(secret, 64)), 0o600); err != nil {
			t.Fatal(err)
		}
		use, err := i.prepare(cfg)
		if err != nil {
			t.Fatal(err)
		}
		use()
	}
	now := time.Now()
	for _, step := range []struct {
		what    string
		do      func()
		wantNew bool
		host    string
	}{
		{"the start", func() { reload("a") }, true, "10.77.0.11"},
		{"a reload", func() { reload("a") }, false, "localhost"},
		{"taking the virtual IP", func() { held = append(held, "fd00::100") }, false, "fd00::100"},
		{"a new address", func() { held = append(held, "10.78.0.11") }, true, "10.78.0.11"},
		{"a new virtual IP", func() { cfg.VIP = append(cfg.VIP, vip.Config{Address: "10.77.0.101/24"}); reload("a") }, true, "10.77.0.101"},
		{"a new name", func() { cfg.Listen.TLS.Names = "db.example.com"; reload("a") }, true, "db.example.com"},
		{"a new secret", func() { reload("b") }, true, "db.example.com"},
		{"29 days", func() { now = now.AddDate(0, 0, 29) }, false, "fd00::100"},
		{"31 days", func() { now = now.AddDate(0, 0, 2) }, true, "fd00::100"},
		{"a year", func() { now = now.AddDate(1, 0, 0) }, true, "fd00::100"},
		{"a step back of the clock", func() { now = now.AddDate(0, -2, 0) }, true, "fd00::100"},
	} {
		before := i.Certificate()
		step.do()
		if _, err := i.renew(now); err != nil {
			t.Fatal(err)
		}
		if got := i.Certificate() != before; got != step.wantNew {
			t.Errorf("after %s, the certificate is new: %v, want %v", step.what, got, step.wantNew)
		}
		authorities, err := ReadAuthorities(cfg.Listen.TLS.CASecretFile)
		if err != nil {
			t.Fatal(err)
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(authorities[0].PEM())
		if _, err := i.Certificate().Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: step.host, CurrentTime: now}); err != nil {
			t.Errorf("after %s: %v", step.what, err)
		}
	}
}
