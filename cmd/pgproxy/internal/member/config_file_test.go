package member

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/typo"
)

const typoBackends = "backends: [{name: h1, address: \"127.0.0.1:5432\"}]\n"

// expectNoSecret writes the files, reads pgproxy.yaml, and checks its errors and warnings.
func expectNoSecret(t *testing.T, dir string, files map[string]string) (faulty bool) {
	t.Helper()
	for name, text := range files {
		// Remove the old file first, because some file systems flush a file that is truncated and rewritten.
		_ = os.Remove(filepath.Join(dir, name))
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	f, err := ReadConfig(filepath.Join(dir, "pgproxy.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	if got := f.Faults.Error() + f.Warnings.Error(); strings.Contains(got, typo.Secret) {
		t.Errorf("%q: got %q, want no %s", files, strings.ReplaceAll(got, dir, ""), typo.Secret)
	}
	return len(f.Faults) > 0
}

// TestMistypedConfigQuotesNoSecret covers the secrets that pgproxy.yaml may contain, and those that people put there
// by mistake.
func TestMistypedConfigQuotesNoSecret(t *testing.T) {
	dir := t.TempDir()
	for _, text := range []string{
		"on_event:\n  - {url: \"https://h/a/zqx\", retries: 1}\n",
		"on_event:\n  - {retries: 1, url: https://h/zqx}\n",
		"on_event:\n  - timeout: 1s\n    url: https://h/?t=zqx\n    retries: 1\n",
		"on_event:\n  - events: [outage]\n    command: [curl, -u, \"a:zqx\"]\n",
		"on_event:\n  - {command: [notify, zqx], timeout: 1s}\n",
		"on_event:\n  - command:\n      - notify\n      - zqx\n",
		"monitor:\n  user: a\n  password: zqx\n",
		"monitor: {user: a, password: \"zqx\"}\n",
		"monitor:\n  password_file: zqx\n",
		"pcp:\n  token: zqx\n",
		"routes:\n  - {role: a, password: zqx}\n",
		"agent:\n  data_directory: /d\n  connect: host=h password=zqx port=1\n",
		"agent:\n  data_directory: /d\n  replication: {options: \"sslmode=require sslpassword=zqx\"}\n",
		"failover:\n  mode: patroni\n  patroni:\n    urls: [\"http://a:zqx@h:8008\"]\n",
	} {
		faulty := 0
		for _, mistyped := range typo.Of(text) {
			if expectNoSecret(t, dir, map[string]string{"pgproxy.yaml": typoBackends + mistyped}) {
				faulty++
			}
		}
		if faulty < 20 {
			t.Errorf("%q: %d typos cause an error, want at least 20", text, faulty)
		}
	}
}

// TestMistypedFilesQuoteNoSecret covers the files that pgproxy.yaml names. Each is read with typos, and also in the
// place of each other file.
func TestMistypedFilesQuoteNoSecret(t *testing.T) {
	dir := t.TempDir()
	files := map[string]string{
		"auth: {hba_file: f}":                              "host all all all ldap ldapserver=h ldapbasedn=b ldapbinddn=a ldapbindpasswd=\"zqx\" ldapport=1\n",
		"auth: {ident_file: f}":                            "map system role\n",
		"auth: {user_file: f}":                             "\"a\" \"zqx\"\n\"a\" \"SCRAM-SHA-256$1:zqx$zqx:zqx\"\n",
		"auth: {password_file: f}":                         "h:5432:*:a:zqx \n",
		"monitor: {password_file: f}":                      "zqx\n",
		"pcp: {token_file: f}":                             "zqx=\n",
		"pcp: {pgpool: {listen: \"*:1\", users_file: f}}":  "a:zqx\nb:zqx\n",
		"watchdog: {secret_file: f}":                       "zqx=\nzqx\n",
		"on_event: [{url_file: f}]":                        "https://h/zqx\n",
		"on_event: [{url: \"https://h\", header_file: f}]": "Authorization: Bearer zqx\n",
		"backend_tls: {cert_file: f, key_file: f}":         "-----BEGIN PRIVATE KEY-----\nzqx\n-----END PRIVATE KEY-----\n",
		"backend_tls: {ca_file: f}":                        "",
	}
	for key, text := range files {
		config := fmt.Sprintln(typoBackends + key)
		for _, mistyped := range typo.Of(text) {
			expectNoSecret(t, dir, map[string]string{"pgproxy.yaml": config, "f": mistyped})
		}
		for _, other := range files {
			expectNoSecret(t, dir, map[string]string{"pgproxy.yaml": config, "f": other})
		}
		expectNoSecret(t, dir, map[string]string{"pgproxy.yaml": text})
	}
}
