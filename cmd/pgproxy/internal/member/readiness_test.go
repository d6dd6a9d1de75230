package member

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestFileDefects(t *testing.T) {
	m, dir, _ := newTestMember(t, map[string]string{
		"pgproxy.yaml": `{name: h1, data_dir: data, backends: [{name: h1, address: "127.0.0.1:1"}], monitor: {password_file: password}}`,
		"password":     "old\r\n",
	})
	for _, c := range []struct{ content, want string }{
		{"old\n", ""},
		{"old", ""},
		{"new\n", "has another password"},
		{"", "would not start again"},
	} {
		if err := os.WriteFile(filepath.Join(dir, "password"), []byte(c.content), 0o600); err != nil {
			t.Fatal(err)
		}
		got := fileDefects(filepath.Join(dir, "pgproxy.yaml"), m.running())
		if (len(got) == 0) != (c.want == "") || !strings.Contains(fmt.Sprint(got), c.want) {
			t.Errorf("with the password %q, the defects are %v, want %q", c.content, got, c.want)
		}
	}
}
