package drivers

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// A frame is a program in testdata/pools that connects with a snippet of docs/connecting.md. It reads requests from its
// input, and prints their outcomes (pools_test.go).
type frame struct {
	file    string
	command []string // runs the file; nil for Go, which is compiled first
}

const javaLibraries = "/usr/share/java/postgresql.jar:/usr/share/java/HikariCP.jar:/usr/share/java/slf4j-api.jar:/usr/share/java/slf4j-nop.jar"

// frames has a frame for each snippet, under the first word of its heading. They need scripts/install-deps.sh frameworks.
var frames = map[string]frame{
	"libpq":         {"psql.sh", []string{"sh"}},
	"JDBC":          {"hikari.java", []string{"java", "-XX:TieredStopAtLevel=1", "-cp", javaLibraries}},
	"psycopg":       {"with_psycopg.py", []string{"/usr/bin/python3"}},
	"asyncpg":       {"with_asyncpg.py", []string{"/usr/bin/python3"}},
	"pgx":           {"pgx.go", nil},
	"node-postgres": {"node.js", []string{"node"}},
}

// requestsSchema is the table that the frames write.
const requestsSchema = "SET ROLE app; CREATE TABLE requests (id int, setting text DEFAULT current_setting('app.request', true))"

// snippets returns the snippets of docs/connecting.md, adapted to a port on this machine and to the file of a CA.
func snippets(t *testing.T, to int, ca string) map[string]string {
	page, err := os.ReadFile("../../docs/connecting.md")
	must(t, err)
	adapt, all := strings.NewReplacer("db.example.com", "localhost", "9999", port(to), "ca.crt", ca), make(map[string]string)
	for _, found := range regexp.MustCompile("(?s)## (\\S+)[^\n]*\n\n```\\w+\n(.*?)\n```").FindAllStringSubmatch(string(page), -1) {
		all[found[1]] = adapt.Replace(found[2])
	}
	if blocks := bytes.Count(page, []byte("```")) / 2; blocks != len(frames) || len(all) != len(frames) {
		t.Fatalf("the page has %d snippets, %d of them below a heading, want %d", blocks, len(all), len(frames))
	}
	return all
}

// with returns the command that runs a snippet in the frame. The environment supplies only the password.
func (f frame) with(ctx context.Context, t *testing.T, snippet, password string) *exec.Cmd {
	source, err := os.ReadFile(filepath.Join("testdata", "pools", f.file))
	must(t, err)
	dir := t.TempDir()
	file := filepath.Join(dir, f.file)
	must(t, os.WriteFile(file, regexp.MustCompile(`(#|//) SNIPPET`).ReplaceAllLiteral(source, []byte(snippet)), 0o600))
	if f.command == nil {
		run(t, exec.CommandContext(t.Context(), "go", "build", "-o", dir, file))
		file = strings.TrimSuffix(file, ".go")
	}
	args := append(slices.Clone(f.command), file)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "PGPASSWORD=" + password, "NODE_PATH=" + filepath.Join(nodePrograms(t), "node_modules")}
	return cmd
}

// TestConnectingPage runs each snippet of docs/connecting.md. The snippet must connect, reject a certificate
// from another CA, and give up on a port that never responds.
func TestConnectingPage(t *testing.T) {
	pgtest.Long(t)
	authority, cluster := fake.NewAuthority(t), pgtest.StartCluster(t, pgtest.Options{})
	must(t, cluster.Primary().Exec(t.Context(), pgtest.AppDatabase, requestsSchema))
	certificate, key := authority.Files("localhost")
	proxy := proxytest.StartWith(t, proxytest.Build(t), cluster, proxytest.Options{
		Listen: fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", certificate, key),
	})
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer silent.Close()

	for _, c := range []struct {
		name, ca string
		port     int
		want     string
	}{
		{"connects", authority.File, proxy.Port, `^1 done\n$`},
		{"another CA", fake.NewAuthority(t).File, proxy.Port, `certificate|PKIX`},
		{"no response", authority.File, silent.Addr().(*net.TCPAddr).Port, `timeout expired|connection timeout|timed out|deadline exceeded|TimeoutError`},
	} {
		for name, snippet := range snippets(t, c.port, c.ca) {
			t.Run(c.name+"/"+name, func(t *testing.T) {
				// The limit is below the snippets' timeouts for statements, so that only a timeout for connecting ends a program in time.
				ctx, cancel := context.WithTimeout(t.Context(), 55*time.Second)
				defer cancel()
				cmd := frames[name].with(ctx, t, snippet, pgtest.Password(pgtest.AppUser))
				cmd.Stdin = strings.NewReader("1 alone\n")
				if out, err := cmd.CombinedOutput(); !regexp.MustCompile(c.want).Match(out) {
					t.Errorf("the program printed %q (%v), want %s", out, err, c.want)
				}
			})
		}
	}
}
