package importer

import (
	"fmt"
	"strings"
	"testing"
)

func TestInputIsLimited(t *testing.T) {
	numbered := func(format string, n int) string {
		var b strings.Builder
		for i := range n {
			fmt.Fprintf(&b, format, i)
		}
		return b.String()
	}
	for _, tt := range []struct {
		text, want string
		lines      int
	}{
		{"[databases]\n" + strings.Repeat("%include main\n", 5), "in a loop", 1},
		{strings.Repeat("include 'main'\n", 5), "in a loop", 1},
		{strings.Repeat("a line of a log\n", 1000), "more than 50 errors", 51},
		{strings.Repeat("\n", maxLines+1), "more than 100000 lines", 1},
		{strings.Repeat("x", maxLine+1), "line is longer", 1},
		{numbered("backend_hostname%d = 'a'\n", 200), "more than 128", 1},
		{"[databases]\n" + numbered("d%[1]d = host=h%[1]d\n", 200), "more than 128", 1},
		{"[databases]\n" + numbered("d%d = host="+strings.Repeat("a,", 30_000)+"a\n", 10), "200000 settings", 1},
		{"backend_hostname0 = 'a'\nsr_check_password = ZQX ZQX\n", "want name = value", 1},
		{"[databases]\na = host=a\nb = password=a ZQX\n", "want key=value", 1},
	} {
		_, err := Import("main", Options{ReadFile: func(string) ([]byte, error) { return []byte(tt.text), nil }, Secret: func(string) string { return "s" }})
		got := fmt.Sprint(err)
		if lines := strings.Count(got, "\n") + 1; !strings.Contains(got, tt.want) || lines != tt.lines || strings.Contains(got, "ZQX") {
			t.Errorf("%.40q: got %.300s, want %d lines with %q", tt.text, got, tt.lines, tt.want)
		}
	}
}
