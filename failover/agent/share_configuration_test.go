package agent

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
)

func TestShareConfiguration(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	shared := map[string]string{
		"postgresql.conf": "include_dir = 'conf.d' # x\nINCLUDE 'it''s.conf'\ninclude_if_exists 'absent'\n#include 'private'\nssl_key_file = 'private'\n",
		"conf.d/a.conf":   "include '../it''s.conf'\n",
		"it's.conf":       "work_mem = 8MB\n",
		"pg_hba.conf":     "include \"more rules\"\nhost all bob,@admins all ldap ldapsuffix=\"@private\" # @private\nhost all \"@private\" all md5\n",
		"more rules":      "local all all peer\n",
		"admins":          "@conf.d/nested\n",
		"conf.d/nested":   "anna\n",
		"pg_ident.conf":   "",
		"environment":     "TZ = 'UTC'\n",
	}
	for name, text := range shared {
		write(name, text)
	}
	for _, name := range []string{"private", "conf.d/.hidden.conf", "conf.d/b.conf.old"} {
		write(name, "not shared")
	}
	l := local.Layout{Version: 150004, ConfigFile: dir + "/postgresql.conf", HBAFile: dir + "/pg_hba.conf", IdentFile: dir + "/pg_ident.conf"}
	p, err := l.Share()
	if err != nil {
		t.Fatal(err)
	}
	if p.Major != 15 || len(p.Files) != len(shared) || !slices.Equal(p.Directories, []string{dir + "/conf.d"}) {
		t.Errorf("version %d, %d files, directories %v", p.Major, len(p.Files), p.Directories)
	}
	for _, f := range p.Files {
		if want, ok := shared[strings.TrimPrefix(f.Path, dir+"/")]; !ok || want != string(f.Content) {
			t.Errorf("%s is shared as %q", f.Path, f.Content)
		}
	}
	write("conf.d/large.conf", strings.Repeat(" ", 5<<20))
	if _, err := l.Share(); err == nil || !strings.Contains(err.Error(), "more than") {
		t.Errorf("too large a configuration: %v", err)
	}
}
