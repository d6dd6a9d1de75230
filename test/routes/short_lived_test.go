package routes

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/document"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestShortLivedPasswords runs the manual's script. A connected client must get new server connections after a renewal,
// and after one that has failed.
func TestShortLivedPasswords(t *testing.T) {
	page, err := document.Section("../../docs/cloud.md", "Short-lived passwords")
	must(t, err)
	script := regexp.MustCompile(`(?m)^    #!/bin/sh\n(    .*\n)+`).FindString(page)
	password := secretFile(t, pgtest.Password("reporter"))
	sections := fmt.Sprintf("routes: [{database: app, user: anna, role: reporter, password_file: %q, pool: {mode: transaction}}]\n", password)
	p := start(t, 0, proxytest.Options{Sections: sections, Operator: true})
	conn := p.connect("app", "anna")
	p.want(conn, "SELECT session_user", "reporter")
	must(t, p.pg.Primary().Exec(t.Context(), "postgres", "ALTER ROLE reporter PASSWORD 'new'"))
	for _, issue := range []string{"echo new", "false", "true"} {
		adapt := strings.NewReplacer("ISSUE", issue, "/var/lib/pgproxy-passwords/service", password, "pgproxy reload", binary+" reload --socket "+p.Socket)
		if out, err := exec.Command("sh", "-c", adapt.Replace(script)).CombinedOutput(); (err == nil) != (issue == "echo new") {
			t.Fatalf("the script with %q returned %v, want success only with a password: %s", issue, err, out)
		}
		p.want(p.connect("app", "anna"), "BEGIN; SELECT session_user", "reporter") // occupies the last connection
		p.want(conn, "SELECT session_user", "reporter")
	}
}
