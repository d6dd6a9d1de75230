package pgconf

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestPrograms(t *testing.T) {
	for command, want := range map[string]string{
		"": "",
		"pgbackrest --stanza=main archive-push %p":           "pgbackrest",
		`test ! -f /wal/%f && "/opt/my-tool" %p /wal/%f`:     "/opt/my-tool",
		"gzip <%p >/wal/%f.gz 2>&1 | logger -t wal; exit 0":  "gzip logger",
		`KEY='a; secret' PASS="b | secret" tool 'c && d' %p`: "tool",
		"timeout 60 env A=b envdir /etc/wal-g wal-g push %p": "timeout env envdir wal-g",
		"timeout -k 5 60 tool %p":                            "timeout",
		"if [ -f %p ]; then (cp %p /wal) ; else false; fi":   "cp",
		">/dev/null tool":                             "tool",
		"./in-the-data-directory %p && $TOOL %p":      "",
		". /etc/profile; tool %p && /opt/other":       "/opt/other",
		"PATH=/opt/bin tool %p":                       "",
		"first %p; KEY=$(cat /secret; echo x) second": "first",
		"tool %p # comment; secret":                   "tool",
		"/opt/tool-$(uname -m) %p":                    "",
	} {
		if got := strings.Join(programs(command), " "); got != want {
			t.Errorf("programs(%q) = %q, want %q", command, got, want)
		}
	}
}

func TestMissingNeeds(t *testing.T) {
	dir := t.TempDir()
	for name, mode := range map[string]os.FileMode{"tool": 0o755, "text": 0o644, "library.so": 0o644} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, mode); err != nil {
			t.Fatal(err)
		}
	}
	var got []string
	for _, n := range Needs(map[string]string{
		"archive_command": dir + "/tool | " + dir + "/text", "restore_command": "cp a b || no-such-tool", "session_preload_libraries": "library, absent", "work_mem": "1MB",
	}) {
		if n.Missing(dir) {
			got = append(got, n.String())
		}
	}
	want := "the program " + dir + "/text of archive_command; the program no-such-tool of restore_command; the library absent of session_preload_libraries"
	if strings.Join(got, "; ") != want {
		t.Errorf("the host lacks %q, want %q", got, want)
	}
}
