package drivers

import (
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

// A snippetFrame turns a snippet of docs/connecting.md into a program that prints the result of a query.
type snippetFrame struct {
	program string   // the source, with %s in place of the snippet
	command []string // runs the source file; nil for Go, which is compiled first
}

// snippetFrames has a frame for the language of each snippet.
var snippetFrames = map[string]snippetFrame{
	"sh":     {"exec %s -Atc 'SELECT 6 * 7'", []string{"sh"}},
	"python": {"import psycopg\n%s\nprint(conn.execute('SELECT 6 * 7').fetchone()[0])", []string{"/usr/bin/python3"}},
	"js": {`const fs = require('fs'), pg = require('pg');
%s
pool.query('SELECT 6 * 7 AS n').then(result => { console.log(result.rows[0].n); pool.end() })`, []string{"node"}},
	"java": {`import java.sql.*;
class Main { public static void main(String[] args) throws Exception {
%s
ResultSet rows = conn.createStatement().executeQuery("SELECT 6 * 7");
rows.next();
System.out.println(rows.getInt(1));
}}`, []string{"java", "-cp", "/usr/share/java/postgresql.jar"}},
	"go": {`package main
import ("context"; "fmt"; "time"; "github.com/jackc/pgx/v5/pgxpool")
func main() {
ctx, n := context.Background(), 0
%s
if err == nil { err = pool.QueryRow(ctx, "SELECT 6 * 7").Scan(&n) }
if err != nil { panic(err) }
fmt.Println(n)
}`, nil},
}

// TestConnectingPage runs each snippet of docs/connecting.md. The snippet must connect, reject a certificate
// from another CA, and give up on a port that never responds. JDBC needs scripts/install-deps.sh frameworks.
func TestConnectingPage(t *testing.T) {
	pgtest.Long(t)
	page, err := os.ReadFile("../../docs/connecting.md")
	must(t, err)
	snippets := regexp.MustCompile("(?s)```(\\w+)\n(.*?)\n```").FindAllStringSubmatch(string(page), -1)
	if len(snippets) != len(snippetFrames) {
		t.Fatalf("the page has %d snippets, want %d", len(snippets), len(snippetFrames))
	}
	authority := fake.NewAuthority(t)
	certificate, key := authority.Files("localhost")
	proxy := proxytest.StartWith(t, proxytest.Build(t), pgtest.StartCluster(t, pgtest.Options{}), proxytest.Options{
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
		{"connects", authority.File, proxy.Port, `^42\n$`},
		{"another CA", fake.NewAuthority(t).File, proxy.Port, `certificate|PKIX`},
		{"no response", authority.File, silent.Addr().(*net.TCPAddr).Port, `timeout|timed out|deadline exceeded`},
	} {
		adapt := strings.NewReplacer("db.example.com", "localhost", "9999", port(c.port), "ca.crt", c.ca)
		for _, snippet := range snippets {
			t.Run(c.name+"/"+snippet[1], func(t *testing.T) {
				out, err := runSnippet(t, snippet[1], adapt.Replace(snippet[2]))
				if !regexp.MustCompile(c.want).Match(out) {
					t.Errorf("the program printed %q (%v), want %s", out, err, c.want)
				}
			})
		}
	}
}

// runSnippet runs a snippet in its frame, and returns all output. The environment supplies only the password.
func runSnippet(t *testing.T, language, snippet string) ([]byte, error) {
	// The limit is below the snippets' timeouts for statements, so that only a timeout for connecting ends a program in time.
	const limit = 45 * time.Second
	frame, dir := snippetFrames[language], t.TempDir()
	file := filepath.Join(dir, "main."+language)
	must(t, os.WriteFile(file, fmt.Appendf(nil, frame.program, snippet), 0o600))
	if frame.command == nil {
		run(t, exec.CommandContext(t.Context(), "go", "build", "-o", dir, file))
		file = filepath.Join(dir, "main")
	}
	env := []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "PGPASSWORD=" + pgtest.Password(pgtest.AppUser),
		"NODE_PATH=" + filepath.Join(nodePrograms(t), "node_modules"),
	}
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	args := append(slices.Clone(frame.command), file)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env = env
	return cmd.CombinedOutput()
}
