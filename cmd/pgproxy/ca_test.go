package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCA(t *testing.T) {
	first, second := newSecret(), newSecret()
	for _, tc := range []struct {
		tls, secrets string
		certificates int
		stderr       string
	}{
		{"ca_secret_file: ca.secret", first + "\n", 1, ""},
		{"ca_secret_file: ca.secret", " " + first + "\r\n" + second + "\n", 2, ""},
		{"ca_secret_file: ca.secret, cert_file: a.crt, key_file: a.key", first, 1, "does not use the CA"},
		{"ca_secret_file: ca.secret", "a secret that a person has typed\n" + second, 0, "too easy to guess"},
		{"cert_file: a.crt, key_file: a.key", first, 0, "the CA that has signed it"},
		{"", first, 0, "offers no TLS"},
	} {
		dir := t.TempDir()
		for name, text := range map[string]string{"ca.secret": tc.secrets, "pgproxy.yaml": "listen: {tls: {" + tc.tls + "}}\n"} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		status, stdout, stderr := pgproxy(t, "ca", "-c", filepath.Join(dir, "pgproxy.yaml"))
		if (status == exitOK) != (tc.certificates > 0) || strings.Count(stdout, "-----BEGIN CERTIFICATE") != tc.certificates ||
			!strings.Contains(stderr, tc.stderr) || tc.stderr == "" && stderr != "" {
			t.Errorf("%s: got status %d, %q and %q, want %d certificates and %q", tc.tls, status, stdout, stderr, tc.certificates, tc.stderr)
		}
	}
}
