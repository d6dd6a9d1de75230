package certfile

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"io"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

const day, year = 24 * time.Hour, 365 * 24 * time.Hour

// issuer creates certificates that are a year old. All have the same key, so that their names alone form the chains.
func issuer(t *testing.T) func(name, by string, left time.Duration) *x509.Certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return func(name, by string, left time.Duration) *x509.Certificate {
		template := &x509.Certificate{
			SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-year), NotAfter: time.Now().Add(left),
			IsCA: name != "db", BasicConstraintsValid: true,
		}
		der, err := x509.CreateCertificate(rand.Reader, template, &x509.Certificate{Subject: pkix.Name{CommonName: by}}, key.Public(), key)
		if err != nil {
			t.Fatal(err)
		}
		c, err := x509.ParseCertificate(der)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
}

type certs = []*x509.Certificate

// TestWatch checks that only the certificates on which a verification depends cause a fault.
func TestWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the clock starts on 2000-01-01
		issue := issuer(t)
		db, ca, root := issue("db", "ca", year), issue("ca", "root", year), issue("root", "root", year)
		oldCA, oldRoot := issue("ca", "root", 2*day), issue("root", "root", day)
		const tomorrow, yesterday = " is valid only until 2000-01-02 00:00:00 UTC", " expired at 1999-12-31 00:00:00 UTC"
		var w Watch
		for _, tt := range []struct {
			name             string
			presented, roots certs
			want             string
		}{
			{"server", certs{issue("db", "ca", day), ca}, certs{root}, "the certificate" + tomorrow},
			{"renewed", certs{db, ca}, certs{root}, ""},
			{"intermediate", certs{db, issue("ca", "root", day)}, certs{root}, `the CA certificate "ca"` + tomorrow},
			{"root before intermediate", certs{db, oldCA}, certs{oldRoot}, `the CA certificate "root"` + tomorrow},
			{"unused root", certs{db, ca}, certs{issue("other", "other", day), root}, ""},
			{"old and new root", certs{db, ca}, certs{oldRoot, root}, ""},
			{"old and new intermediate", certs{db, oldCA, ca}, certs{root}, ""},
			{"expired server", certs{issue("db", "ca", -day), ca}, certs{root}, "rejected: the certificate" + yesterday},
			{"expired root", certs{db, ca}, certs{issue("root", "root", -day)}, `rejected: the CA certificate "root"` + yesterday},
			{"unknown CA", certs{db}, certs{root}, "rejected: x509: certificate signed by unknown authority"},
		} {
			roots := x509.NewCertPool()
			for _, c := range tt.roots {
				roots.AddCert(c)
			}
			chains, err := Verify(tt.presented, roots)
			if err != nil {
				err = &tls.CertificateVerificationError{Err: err}
			}
			w.Note("h1", chains, err)
			w.Note("h1", nil, io.EOF) // says nothing about the certificate
			got := ""
			for _, f := range w.Faults() {
				if got = f.Text; f.Rejected {
					got = "rejected: " + got
				}
			}
			if got != tt.want {
				t.Errorf("%s: the fault is %q, want %q", tt.name, got, tt.want)
			}
		}
		w.Lasting = true
		if <-time.After(forgetAfter); len(w.Faults()) != 1 {
			t.Errorf("the lasting faults are %v, want one", w.Faults())
		}
		if w.Lasting = false; len(w.Faults()) != 0 {
			t.Errorf("a day after the last handshake, the faults are %v, want none", w.Faults())
		}
	})
}

// TestExpiryOfIssuers checks that the issuers in a certificate's file count, and other certificates there do not.
func TestExpiryOfIssuers(t *testing.T) {
	issue := issuer(t)
	db, ca, oldCA := issue("db", "ca", year), issue("ca", "root", year), issue("ca", "root", day)
	path := filepath.Join(t.TempDir(), "cert.pem")
	for name, tt := range map[string]struct {
		file certs
		want string
	}{
		"intermediate": {certs{db, oldCA}, "a CA in " + path},
		"root":         {certs{db, issue("root", "root", day), ca}, "a CA in " + path},
		"old and new":  {certs{db, oldCA, ca}, ""},
		"unrelated":    {certs{db, ca, issue("other", "other", day)}, ""},
		"first":        {certs{issue("db", "ca", day), ca}, path},
	} {
		text := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY"})
		for _, c := range tt.file {
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
		}
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		if got, _, _ := strings.Cut(new(Expiry).Soon(path, time.Now()), " until "); got != tt.want {
			t.Errorf("%s: the warning is about %q, want %q", name, got, tt.want)
		}
	}
}

func TestLastRootExpires(t *testing.T) {
	issue, path := issuer(t), filepath.Join(t.TempDir(), "root.crt")
	old := issue("root", "root", day)
	for name, tt := range map[string]struct {
		file certs
		want bool
	}{
		"the only root":        {certs{old}, true},
		"with an intermediate": {certs{issue("ca", "root", year), old}, true},
		"with another root":    {certs{old, issue("new", "new", year)}, false},
		"empty":                {nil, false},
	} {
		var text []byte
		for _, c := range tt.file {
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
		}
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		if got := LastRootExpires(path, time.Now()); strings.Contains(got, `"root" is valid only until`) != tt.want {
			t.Errorf("%s: got %q, want a warning: %t", name, got, tt.want)
		}
	}
}
