package setup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
)

func TestFormIgnoresSpaceAfterSecret(t *testing.T) {
	secrets := func(suffix string) [2]string {
		path := filepath.Join(t.TempDir(), "secret")
		if err := os.WriteFile(path, []byte(strings.Repeat("k", 43)+"="+suffix), 0o600); err != nil {
			t.Fatal(err)
		}
		p, err := newPeers(path, "9000")
		if err != nil {
			t.Fatal(err)
		}
		return p.secrets
	}
	if got, want := secrets(" \n"), secrets("\n"); got != want {
		t.Errorf("with a space, the secrets are %q, want %q", got, want)
	}
}

func TestConfigurationInUTF16(t *testing.T) {
	data, path := []byte("\xfe\xff\x00a\x00:\x00 \x00b"), filepath.Join(t.TempDir(), "pgproxy.yaml")
	if m, err := parseMapping(data); err != nil || m.get("a") != "b" {
		t.Errorf("parseMapping(%q) = %v, %v; want a: b", data, m, err)
	}
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	if got := hostfs.ReadText(path); got != "a: b" {
		t.Errorf("ReadText = %q, want a: b", got)
	}
}
