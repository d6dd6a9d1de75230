package setup

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// accessWith returns the access of a server in dir that has no TLS, except for the given settings.
func accessWith(dir string, settings map[string]string, ruleType string) *access {
	all := map[string]string{"ssl": "off", "ssl_library": "OpenSSL", "data_directory_mode": "0700"}
	maps.Copy(all, settings)
	return &access{
		server: &host.Server{DataDirectory: dir, Owner: hostfs.Owner{UID: os.Geteuid(), GID: os.Getegid()}},
		found:  serverState{Settings: all}, cfg: configs.Default(), rules: []auth.Line{{Type: ruleType, Method: "scram-sha-256"}},
	}
}

func TestChoiceOfCertificate(t *testing.T) {
	dir, issued := t.TempDir(), filepath.Join(t.TempDir(), debianCertificate)
	ca := fake.NewAuthority(t)
	ca.Issue("db", issued, issued+".key")
	selfSigned, err := os.ReadFile(ca.File)
	for _, name := range []string{debianCertificate, "own.crt"} {
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, name), selfSigned, 0o600)
		}
	}
	if err == nil {
		err = os.Symlink(debianCertificate, filepath.Join(dir, "link.crt"))
	}
	if err == nil {
		err = writeSelfSigned(accessWith(dir, nil, "").server.Owner, filepath.Join(dir, "server.crt"), filepath.Join(dir, "server.key"))
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		what, cert, ruleType string
		update               bool
		want                 string // the key of listen.tls that provides the certificate
	}{
		{"no TLS", "", "host", false, "ca_secret_file"},
		{"the package's certificate", debianCertificate, "hostssl", false, "ca_secret_file"},
		{"a link to it", "link.crt", "host", false, "ca_secret_file"},
		{"the certificate of an interrupted init", "server.crt", "host", false, "ca_secret_file"},
		{"the operator's self-signed certificate", "own.crt", "host", false, "cert_file"},
		{"a real certificate under the package's name", issued, "host", false, "cert_file"},
		{"an existing cluster", debianCertificate, "host", true, "cert_file"},
		{"no TLS, and a rule that has admitted no client", "", "hostssl", false, ""},
	} {
		a := accessWith(dir, map[string]string{"ssl": map[bool]string{true: "on", false: "off"}[tc.cert != ""], "ssl_cert_file": tc.cert}, tc.ruleType)
		a.cfg.Auth.HBAFile = "own rules"
		if !tc.update {
			if steps := a.planAuthority(); (len(steps) > 0) != (tc.want == "ca_secret_file") {
				t.Errorf("%s: got %d steps for a CA, want the key %q", tc.what, len(steps), tc.want)
			}
		}
		for _, key := range []string{"ca_secret_file", "cert_file"} {
			if got := a.addKeys(nil).text("listen.tls." + key); (got != "") != (key == tc.want) {
				t.Errorf("%s: %s is %q, want only the key %q", tc.what, key, got, tc.want)
			}
		}
	}
}

func TestServerTLSObstacle(t *testing.T) {
	for _, tc := range []struct{ setting, value, ruleType, want string }{
		{"ssl_cert_file", "missing.crt", "host", ""},
		{"ssl_library", "", "host", "built without SSL"},
		{"allow_alter_system", "off", "host", "allow_alter_system"},
		{"data_directory_mode", "0750", "host", "backups"},
		{"ssl_ca_file", "missing.crt", "host", "ssl_ca_file"},
		{"ssl", "off", "hostssl", "other clients"},
		{"ssl", "off", "hostnossl", "other clients"},
	} {
		got := accessWith(t.TempDir(), map[string]string{tc.setting: tc.value}, tc.ruleType).serverTLSObstacle()
		if !strings.Contains(got, tc.want) || tc.want == "" && got != "" {
			t.Errorf("%+v: the obstacle is %q", tc, got)
		}
	}
}
