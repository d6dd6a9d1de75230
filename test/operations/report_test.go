package operations

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// reportedConfig has a marked secret in each place that can have one. The hook fails, and prints its argument and a
// secret from a file.
const reportedConfig = `name: %[1]s
data_dir: %[2]s/%[1]s
listen: {address: "%[3]s", drain: 1s}
backends: [{name: h1, address: "%[4]s"}]
monitor: {user: pgproxy, password_file: %[2]s/monitor}
auth: {hba_file: %[2]s/hba, password_file: %[2]s/passwords}
balance: {primary_patterns: [s3cret_pattern]}
health: {timeout: 20s}
failover: {mode: external}
watchdog: {listen: "%[5]s", secret_file: %[2]s/secret, members: [%[6]s]}
pcp: {listen: "%[7]s", unix_socket: %[2]s/%[1]s.sock, token_file: %[2]s/token}
metrics: {listen: ""}
log: {level: debug, slow: 1ms}
on_event:
  - {command: [/bin/sh, -c, "echo $0 >&2; cat %[2]s/headers >&2; exit 1", s3cret_argument]}
  - {url: "http://127.0.0.1:%[8]d/s3cret_url", header_file: %[2]s/headers}
# s3cret_comment
`

// journal is a journalctl that prints lines as a member of any release may have logged them.
const journal = `#!/bin/sh
echo 'level=INFO msg="before the last start"'
echo 'level=WARN msg="slow statement" client=127.0.0.1:1 statement="SELECT s3cret_journal"'
echo 'level=ERROR msg="fence" error="exit status 1: s3cret_output"'
echo 'level=WARN msg="cluster: trouble h1: a trial start fails: FATAL: command \"unwrap s3cret_message\" failed" what="s3cret_defect"'
echo 'pgproxy: s3cret_exit'`

// TestReport plants secrets and statements in three members, and searches the archive while all, one and none of them run.
func TestReport(t *testing.T) {
	dir, err := os.MkdirTemp("", "report-") // the path of t.TempDir can be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	write := func(name, content string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	c, binary := pgtest.StartCluster(t, pgtest.Options{}), proxytest.Build(t)
	proxytest.SetUp(t, binary, c, "postgres")
	if err := c.Primary().Exec(t.Context(), "postgres", "ALTER ROLE pgproxy PASSWORD 's3cret_monitor'; ALTER ROLE app PASSWORD 's3cret_app'"); err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{
		"monitor": "s3cret_monitor", "passwords": "*:*:*:other:s3cret_file", "headers": "Authorization: s3cret_header", "journalctl": journal,
		"secret": markedKey(), "token": markedKey(),
		"hba": "host all all 127.0.0.1/32 scram-sha-256\nhost all l all ldap ldapserver=127.0.0.1 ldapbasedn=x ldapbinddn=a ldapbindpasswd=s3cret_ldap",
	} {
		write(name, content)
	}
	names, peers, list := []string{"m1", "m2", "m3"}, []string{}, []string{}
	for i, name := range names {
		peers = append(peers, pgtest.FreePort(t).Address())
		list = append(list, fmt.Sprintf("{name: %s, address: %q}", name, peers[i]))
	}
	var members []*proxytest.Proxy
	for i, name := range names {
		port := pgtest.FreePort(t)
		write(name+".yaml", fmt.Sprintf(reportedConfig, name, dir, port.Address(), c.Primary().Address(), peers[i], strings.Join(list, ", "),
			pgtest.FreePort(t).Address(), pgtest.FreePort(t).Number))
		members = append(members, proxytest.Run(t, exec.Command(binary, "run", "-c", filepath.Join(dir, name+".yaml")), port.Number))
	}
	for _, m := range members {
		await.Until(t, "a client has run a slow and a failing statement", func(ctx context.Context) error {
			conn, err := pgx.Connect(ctx, fmt.Sprintf("host=127.0.0.1 port=%d user=app password=s3cret_app sslmode=disable", m.Port))
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			_, _ = conn.Exec(ctx, "SELECT 's3cret_constant'::int") // the error quotes the constant
			_, err = conn.Exec(ctx, "SELECT pg_sleep(0.01) AS s3cret_statement")
			return err
		})
	}
	pgproxy := func(args ...string) string {
		cmd := exec.CommandContext(t.Context(), binary, args...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"), "PGPROXY_SOCKET="+filepath.Join(dir, "m1.sock"))
		out, err := cmd.CombinedOutput()
		return fmt.Sprint(string(out), err)
	}
	// The log gets the old and the new value, and the events make the hooks fail.
	for _, command := range []string{"config set balance.primary_patterns=[s3cret_shared]", "pause", "resume", "events test"} {
		t.Log(pgproxy(strings.Fields(command)...))
	}

	reports := 0
	check := func(when string, want map[string]string) {
		await.Until(t, "the report is complete "+when, func(context.Context) error {
			reports++
			path := filepath.Join(dir, fmt.Sprint(reports, ".tar.gz"))
			printed := pgproxy("report", "-c", "m1.yaml", path)
			files := readArchive(t, path)
			files["the output"] = printed
			for name, text := range files {
				search(t, name+" "+when, text, secretMark)
				if listed := name == "contents.txt" || name == "the output" || strings.Contains(files["contents.txt"], name); !listed {
					t.Errorf("%s: contents.txt is %s, want %s in it", when, files["contents.txt"], name)
				}
			}
			for name, part := range want {
				if !strings.Contains(files[name], part) {
					return fmt.Errorf("%s is %q, want %q in it; the output is %s", name, files[name], part, printed)
				}
			}
			return nil
		})
	}
	check("with all members", map[string]string{
		"members/m1/versions.txt": "PostgreSQL 1", "members/m2/configuration.txt": "on_event[0].command: (hidden)", "members/m3/log.txt": "level=INFO",
		"members/m2/log.txt": "changed=(hidden)", "members/m1/log.txt": "(hidden; exit status 1",
		"cluster/status.txt": "h1", "cluster/events.txt": "pause", "contents.txt": "cluster/history.txt",
		"local/journal.txt": "before the last start", "the output": "<nil>",
	})
	stop := func(m *proxytest.Proxy) {
		if m.Terminate(t); m.Wait(t.Context()) != nil {
			t.Fatal("a member has failed to stop")
		}
	}
	stop(members[1])
	stop(members[2])
	check("without a majority", map[string]string{"members/m1/log.txt": "level=INFO", "cluster/status.txt": "NO MAJORITY", "contents.txt": "member m3: "})
	stop(members[0])
	check("without any member", map[string]string{
		"local/configuration.txt": "log.slow: 1ms", "local/versions.txt": "Linux", "local/journal.txt": "exit status 1", "contents.txt": "all members: ", "the output": "<nil>",
	})
	write("m1.yaml", "name: s3cret_misplaced\npool: s3cret_invalid")
	check("with a faulty file", map[string]string{"contents.txt": "the file has errors"})
	if got := pgproxy("report", "1.tar.gz"); !strings.Contains(got, "file exists") {
		t.Errorf("with an existing file, the output is %s, want an error", got)
	}
}

// markedKey returns a key that is strong although it has the mark.
func markedKey() string {
	key := make([]byte, 48)
	_, _ = rand.Read(key) // it never fails
	return secretMark + base64.StdEncoding.EncodeToString(key)[len(secretMark):]
}

// readArchive returns the files in a report, and checks that only their owner can read them.
func readArchive(t *testing.T, path string) map[string]string {
	t.Helper()
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if info, err := file.Stat(); err != nil || info.Mode() != 0o600 {
		t.Fatalf("the archive is %v (%v), want the mode 600", info, err)
	}
	compressed, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	files := make(map[string]string)
	for archive := tar.NewReader(compressed); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		if err != nil || header.Mode != 0o600 {
			t.Fatalf("the next file is %+v (%v), want the mode 600", header, err)
		}
		text, err := io.ReadAll(archive)
		if err != nil {
			t.Fatal(err)
		}
		files[strings.TrimPrefix(header.Name, "pgproxy-report/")] = string(text)
	}
}
