package operations

import (
	"bufio"
	"context"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// Every planted password and statement contains secretMark, and every planted name of a client contains nameMark.
const (
	secretMark = "s3cret"
	nameMark   = "n4me"
)

// TestNothingLeaks puts marked passwords and names into pgproxy's inputs and provokes errors that could quote
// them. It then checks each output against the table in docs/security.md. TestStatusPortShowsNoText in
// cmd/pgproxy covers the remaining kinds of problems.
func TestNothingLeaks(t *testing.T) {
	dir := t.TempDir()
	write := func(name, content string) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(content+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	const (
		rules = "host all all 127.0.0.1/32 scram-sha-256\n"
		ldap  = `host all n4me_ldap all ldap ldapserver=127.0.0.1 ldapbasedn="dc=x" ldapbinddn="cn=a" ldapbindpasswd=`
	)
	c := pgtest.StartCluster(t, pgtest.Options{})
	sql := func(statement string) {
		t.Helper()
		if err := c.Primary().Exec(t.Context(), "postgres", statement); err != nil {
			t.Fatal(err)
		}
	}
	sql("CREATE ROLE n4me_role LOGIN PASSWORD 's3cret_role'")
	sql("CREATE DATABASE n4me_db OWNER n4me_role")
	binary := proxytest.Build(t)
	p := proxytest.StartWith(t, binary, c, proxytest.Options{Metrics: true, Operator: true, Sections: fmt.Sprintf(
		"auth: {hba_file: %s, password_file: %s}\n",
		write("hba", rules+ldap+"s3cret_ldap"), write("passwords", "*:*:*:n4me_file:s3cret_file"))})
	operator, err := pcp.NewClient(pcp.Target{Socket: p.Socket})
	if err != nil {
		t.Fatal(err)
	}
	defer operator.Close()
	r := &running{Proxy: p, t: t, binary: binary, pcp: operator}

	for _, login := range []string{
		"user=n4me_role password=s3cret_role dbname=n4me_db", "user=n4me_role password=s3cret_wrong dbname=n4me_db",
		"user=n4me_role password=s3cret_role dbname=n4me_missing", "user=n4me_missing password=s3cret_role dbname=n4me_db",
	} {
		conn, err := pgx.Connect(t.Context(), fmt.Sprintf("host=127.0.0.1 port=%d sslmode=disable application_name=n4me_app %s", p.Port, login))
		if valid := !strings.Contains(login, "wrong") && !strings.Contains(login, "missing"); valid != (err == nil) {
			t.Fatalf("%s: %v", login, err)
		} else if !valid {
			continue
		}
		defer conn.Close(context.Background())
		if _, err := conn.Exec(t.Context(), "SELECT 's3cret_statement'::int"); err == nil {
			t.Fatal("the statement does not fail")
		}
	}

	// Each rejected file creates an event, which stays visible on the status page. The member records the event
	// after it has refused the reload, and only for its latest error.
	refused := func(place string) {
		t.Helper()
		if _, err := operator.Reload(t.Context()); err == nil {
			t.Fatalf("the fault at %s is not refused", place)
		}
		await.True(t, "/readyz names "+place, func() bool { return strings.Contains(r.open("/readyz"), place) })
		r.awaitEvent("file_faulty", place)
		r.searchOpenPort()
		search(t, "the log", p.Log(), secretMark) // Search now, because Log returns only the end of the debug log.
	}
	for i, line := range []string{ldap + "“s3cret_quotes”", ldap + "two s3cret_words", "host n4me_db n4me_role n4me_host/33 trust"} {
		write("hba", rules+strings.Repeat("\n", i)+line)
		refused(fmt.Sprintf("hba:%d", 2+i))
	}
	r.awaitEvent("file_faulty", "n4me_host") // an operator gets the full text
	write("hba", rules)
	write("passwords", "n4me_file:s3cret_file")
	refused("passwords:1")
	write("passwords", "")
	r.edit("auth: {", "n4me_key: 1\nauth: {")
	refused(filepath.Base(p.Config) + ":")
	r.awaitEvent("file_faulty", "n4me_key")
	r.searchOpenPort()

	for _, command := range []string{"status", "events", "history", "health", "watchdog", "pools", "routing"} {
		// status exits with 1 if there are problems.
		out, _ := exec.CommandContext(t.Context(), binary, "--socket", p.Socket, command, "-o", "json").CombinedOutput()
		search(t, "pgproxy "+command, string(out), secretMark)
	}
	search(t, "the log", p.Log(), secretMark)
	config, err := os.ReadFile(p.Config)
	if err != nil {
		t.Fatal(err)
	}
	dataDir := string(regexp.MustCompile(`data_dir: "?([^"\n]+)`).FindSubmatch(config)[1])
	for path := range readableByAll(t, dataDir) {
		t.Errorf("everybody may read %s", path)
	}

	write("pool_hba.conf", ldap+"s3cret_taken\n"+ldap+"s3cret_refused backend_use_passwd=1\nhost all all all radius radiussecrets=s3cret_radius")
	write("pool_passwd", "n4me_role:TEXTs3cret_pool")
	write("userlist.txt", `"n4me_role" "s3cret_list"`)
	for name, content := range map[string]string{
		"pgpool.conf": "backend_hostname0 = '127.0.0.1'\nenable_pool_hba = on\nsr_check_password = 's3cret_check'\n" +
			"ssl_passphrase_command = 'echo s3cret_key'",
		"pgbouncer.ini": "[databases]\nn4me_db = host=127.0.0.1 user=n4me_role password=s3cret_database\n[pgbouncer]\nauth_file = userlist.txt\n" +
			"auth_type = ldap\nauth_ldap_options = ldapbindpasswd=s3cret_options ldapserver=l ldapbasedn=dc=x ldapbinddn=cn=a",
	} {
		output := t.TempDir()
		out, err := exec.CommandContext(t.Context(), binary, "import", "-o", output, write(name, content)).CombinedOutput()
		if err != nil {
			t.Fatalf("import %s: %v\n%s", name, err, out)
		}
		search(t, "the import of "+name, string(out), secretMark)
		for path, content := range readableByAll(t, output) {
			search(t, path, content, secretMark)
		}
	}
}

// search reports the first occurrence of each mark in an output.
func search(t *testing.T, name, output string, marks ...string) {
	t.Helper()
	for _, mark := range marks {
		if at := strings.Index(output, mark); at >= 0 {
			t.Errorf("%s has ...%s...", name, output[max(0, at-100):min(len(output), at+30)])
		}
	}
}

// searchOpenPort checks that the status port reveals no marked secret or name to a request without a token.
func (r *running) searchOpenPort() {
	r.t.Helper()
	for _, path := range []string{"/events", "/", "/readyz", "/healthz", "/metrics", "/clients"} {
		search(r.t, path, r.open(path), secretMark, nameMark)
	}
}

// open returns the status port's response to a request without a token. It reads a stream up to its first state.
func (r *running) open(path string) string {
	r.t.Helper()
	res, err := http.Get(strings.TrimSuffix(r.Metrics, "/metrics") + path)
	if err != nil {
		r.t.Fatal(err)
	}
	defer res.Body.Close()
	var body strings.Builder
	lines := bufio.NewScanner(res.Body)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		if body.WriteString(lines.Text() + "\n"); strings.HasPrefix(lines.Text(), `data: {"member"`) {
			break
		}
	}
	if err := lines.Err(); err != nil {
		r.t.Fatal(err)
	}
	return body.String()
}

// readableByAll returns the files and directories below root that other users could read if they could enter root, with the
// contents of the files.
func readableByAll(t *testing.T, root string) map[string]string {
	t.Helper()
	all := make(map[string]string)
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == root {
			return err
		}
		info, err := entry.Info()
		switch {
		case err != nil:
			return err
		case info.Mode()&0o044 == 0 && info.IsDir():
			return fs.SkipDir
		case info.Mode()&0o044 == 0:
		case info.IsDir():
			all[path] = ""
		default:
			content, err := os.ReadFile(path)
			all[path] = string(content)
			return err
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}
