package certfile

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// TestExpires checks that the warning period is a week for a one-year certificate, and shorter for a ten-day
// certificate.
func TestExpires(t *testing.T) {
	begin := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ life, left time.Duration }{{365 * 24 * time.Hour, 7 * 24 * time.Hour}, {10 * 24 * time.Hour, 2 * 24 * time.Hour}} {
		end := begin.Add(tt.life)
		c := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: begin, NotAfter: end}
		der, err := x509.CreateCertificate(rand.Reader, c, c, key.Public(), key)
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(t.TempDir(), "cert.pem")
		if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}
		for at, want := range map[time.Time]bool{begin: false, end.Add(-tt.left): false, end.Add(time.Second - tt.left): true, end.Add(time.Hour): true} {
			if got := new(Expiry).Soon(path, at); (got != "") != want || want && got != path+" until "+end.Format(time.DateTime)+" UTC" {
				t.Errorf("%v of %v left: Soon = %q, want a warning: %t", end.Sub(at), tt.life, got, want)
			}
		}
	}
	for _, path := range []string{"", "certfile.go"} {
		if new(Expiry).Soon(path, begin) != "" {
			t.Errorf("%q expires", path)
		}
	}
}

func TestByteOrderMark(t *testing.T) {
	cert, key := fake.NewAuthority(t).Files("h1")
	for _, path := range []string{cert, key} {
		text, err := os.ReadFile(path)
		if err = errors.Join(err, os.WriteFile(path, append([]byte("\ufeff"), text...), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := LoadKeyPair(cert, key); err != nil {
		t.Errorf("LoadKeyPair = %v, want no error", err)
	}
	if _, err := LoadPool(cert); err != nil {
		t.Errorf("LoadPool = %v, want no error", err)
	}
}
