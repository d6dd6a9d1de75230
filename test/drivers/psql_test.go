package drivers

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// differs matches the output that varies between runs of the psql script.
var differs = regexp.MustCompile(`server process with PID \d+|lo_import \d+`)

// testPsql runs a script of psql commands directly and through the target, and compares the complete output.
// That includes the source file and line of errors, because all errors come from the server and pgproxy
// forwards them unchanged.
func testPsql(t *testing.T, to target) {
	direct := to
	direct.port = to.cluster.Primary().Port
	want, got := psqlSession(t, direct), psqlSession(t, to)
	if got == want {
		return
	}
	g, w := strings.Split(got, "\n"), strings.Split(want, "\n")
	i := 0
	for i < len(g) && i < len(w) && g[i] == w[i] {
		i++
	}
	const context = 10
	t.Errorf("psql prints otherwise from line %d; directly:\n%s\nthrough the target:\n%s", i+1,
		strings.Join(w[i:min(i+context, len(w))], "\n"), strings.Join(g[i:min(i+context, len(g))], "\n"))
}

func psqlSession(t *testing.T, to target) string {
	t.Helper()
	script, err := filepath.Abs("testdata/psql.sql")
	must(t, err)
	cmd := to.command(t, nil, to.tool("psql"), "-X", "-q", "--file="+script)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("psql: %v\n%s", err, tail(out))
	}
	if !strings.Contains(string(out), "the script has come to its end") {
		t.Fatalf("psql has not run all of the script:\n%s", tail(out))
	}
	return differs.ReplaceAllString(string(out), "(differs)")
}
