package clients

import (
	"context"
	"crypto/md5" //nolint:gosec // pcp.conf has no other form
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/late"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// TestPgpoolPrograms checks that pgpool-II's pcp_* tools understand pgproxy's responses, and that their
// commands take effect.
func TestPgpoolPrograms(t *testing.T) {
	const user, password = "operator", "of pgpool"
	dir, err := os.MkdirTemp("", "pgpool-users-") // Only root could read a directory from t.TempDir.
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	bin, err := pgserver.FindBinaries()
	if err != nil {
		t.Fatal(err)
	}
	if err := bin.Own(dir); err != nil {
		t.Fatal(err)
	}
	sum := md5.Sum([]byte(password)) //nolint:gosec // as above
	users, pass := filepath.Join(dir, "pcp.conf"), filepath.Join(t.TempDir(), "pcppass")
	if err := bin.WriteFile(users, user+":"+hex.EncodeToString(sum[:])+"\n"); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(pass, []byte("*:*:"+user+":"+password+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	programs, err := installation.Build(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	in, err := installation.Start(t.Context(), programs, rig.Options{
		Servers: 2, Witness: true, PCPKeys: fmt.Sprintf("pgpool: {listen: '127.0.0.1:9897', users_file: %s}", users),
		Sections: "failover: {synchronous: off}\n", // pgpool-II finds a standby only by its plain application_name
	})
	if err != nil {
		late.Fatal(t, err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(in.Report(context.Background(), 40))
		}
		if err := in.Close(); err != nil {
			t.Error(err)
		}
	})
	runAt := func(port, program string, args ...string) string {
		cmd := in.Hosts[0].Net.Command(t.Context(), program, append([]string{"-w", "-h", "127.0.0.1", "-p", port, "-U", user}, args...)...)
		cmd.Env = append(os.Environ(), "PCPPASSFILE="+pass, "LC_ALL=C")
		out, err := cmd.CombinedOutput()
		if err != nil {
			return fmt.Sprintf("%s%v", out, err)
		}
		return strings.TrimSpace(string(out))
	}
	run := func(program string, args ...string) string { return runAt("9897", program, args...) }
	// expect runs a tool until its output matches pattern. STAMP in the pattern matches a timestamp.
	expect := func(pattern, program string, args ...string) {
		t.Helper()
		pattern = strings.ReplaceAll(pattern, "STAMP", `\d{4}-\d\d-\d\d \d\d:\d\d:\d\d`)
		out := ""
		await.Until(t, program+" has the expected output", func(context.Context) error {
			if out = run(program, args...); !regexp.MustCompile(`^(?:` + pattern + `)$`).MatchString(out) {
				return fmt.Errorf("got\n%s\nwant\n%s", out, pattern)
			}
			return nil
		})
		t.Logf("%s %s\n%s", program, strings.Join(args, " "), out)
	}
	const h1, h2 = `10\.77\.0\.11 5432 `, `10\.77\.0\.12 5432 `
	const primary, standby = `2 0\.500000 up up primary primary 0 none none STAMP`, `2 0\.500000 up up standby standby \d+ streaming async STAMP`

	expect(`2`, "pcp_node_count")
	expect(h1+primary+"\n"+h2+standby, "pcp_node_info", "-a")
	expect(`0 10\.77\.0\.11 5432 up primary STAMP \d+ \d+ 0 0 \d+ \d+\.\d{6} \d+ \d+ \d+ \d+\.\d+ STAMP STAMP`, "pcp_health_check_stats", "-n", "0")
	expect(`3 3 (YES|NO) \w\w 10\.77\.0\.1\d\n\nh1 10\.77\.0\.11 9999 9000 [47] (LEADER|STANDBY) 0 MEMBER\nh2 .*\nw1 .*`, "pcp_watchdog_info")
	expect(`ERROR:  pgproxy: unknown node "2"; valid node IDs are 0 to 1`, "pcp_node_info", "-n", "2")

	// Compare the responses with those of a real pgpool-II that uses the same servers.
	stop := startReference(t, in, users)
	same := func(program string, args ...string) {
		t.Helper()
		args = append(args, "-v")
		await.Until(t, program+" has the expected output", func(context.Context) error {
			theirs, ours := runAt(referencePort, program, args...), run(program, args...)
			if !strings.Contains(ours, "\n") || shared(ours) != shared(theirs) {
				return fmt.Errorf("pgproxy answers\n%s\npgpool-II\n%s", ours, theirs)
			}
			return nil
		})
	}
	same("pcp_node_count")
	same("pcp_node_info", "-a")
	same("pcp_node_info", "-n", "1")
	same("pcp_health_check_stats", "-n", "1")
	same("pcp_watchdog_info", "-n", "0")

	config := in.ClientConfig(in.Hosts[0].IP, rig.ProxyPort, time.Minute)
	var clients []*pgx.Conn
	for _, c := range []*pgx.ConnConfig{config, in.ClientConfig(in.Hosts[0].IP, referenceClientPort, time.Minute)} {
		client, err := pgx.ConnectConfig(t.Context(), c)
		if err != nil {
			t.Fatal(err)
		}
		clients = append(clients, client)
	}
	expect(`\d+`, "pcp_proc_count")
	expect(config.Database+" "+config.User+` STAMP 1 3 0 STAMP STAMP \d+  1 \d+ 1 \d+ [01] Idle`, "pcp_proc_info")
	same("pcp_proc_count")
	same("pcp_proc_info")
	for _, client := range clients {
		if err := client.Close(t.Context()); err != nil {
			t.Error(err)
		}
	}

	order := func(program string) {
		t.Helper()
		done := program + " -- Command Successful"
		if theirs := runAt(referencePort, program, "-n", "1"); theirs != done {
			t.Fatalf("pgpool-II answers %q, want %q", theirs, done)
		}
		expect(done, program, "-n", "1")
	}
	order("pcp_detach_node")
	expect(h2+`3 0\.500000 down up standby standby .*`, "pcp_node_info", "-n", "1")
	same("pcp_node_info", "-n", "1")
	order("pcp_attach_node")
	expect(h2+standby, "pcp_node_info", "-n", "1")
	stop()

	expect(`pcp_promote_node -- Command Successful`, "pcp_promote_node", "-s", "-n", "1")
	expect(h1+standby+"\n"+h2+primary, "pcp_node_info", "-a")
	expect(`ERROR:  pgproxy: h2 is the primary.*`, "pcp_recovery_node", "-n", "1")
	expect(`pcp_recovery_node -- Command Successful`, "pcp_recovery_node", "-n", "0")
	expect(h1+standby, "pcp_node_info", "-n", "0")
	expect(`pcp_reload_config -- Command Successful`, "pcp_reload_config")
	if events, err := in.Hosts[0].PCP(t.Context(), "events"); err != nil || !strings.Contains(events, user) {
		t.Errorf("the events do not name %s: %v\n%s", user, err, events)
	}
}

// These patterns match the fields whose values legitimately differ between pgproxy and pgpool-II. Numbers and
// times must still have the same format. pgpool-II has a process where pgproxy has a session, and it leads a
// two-member watchdog whose other member never starts.
var (
	ownNumbers = regexp.MustCompile(`(?m)^(Last .*|.* time|.* [dD]uration|Replication Delay|Total Count|Success Count|.*Retry Count|.* Nodes|` +
		`Nodes required for quorum|.* port|Client connection count|Backend PID|PID|Backend ID|0 \t) *[:|].*$`)
	ownOfWatchdog = regexp.MustCompile(`(?m)^(Quorum state|Local node escalation|Leader Node Name|Leader Host Name|Node Name|Delegate IP|` +
		`Status|Status Name) *: \S.*$`)
	digits = regexp.MustCompile(`\d+`)
)

// shared reduces a tool's output to the parts on which pgproxy and pgpool-II must agree. For pcp_proc_info,
// it keeps only the first server connection.
func shared(out string) string {
	out, _, _ = strings.Cut(out, "\n\nDatabase ")
	if strings.HasPrefix(out, "Watchdog") {
		out = ownOfWatchdog.ReplaceAllString(out, "$1")
	}
	return ownNumbers.ReplaceAllStringFunc(out, func(line string) string { return digits.ReplaceAllString(line, "0") })
}

// The real pgpool-II listens on these ports for pcp_* tools and for SQL clients.
const (
	referencePort       = "9896"
	referenceClientPort = 9895
)

// startReference starts a real pgpool-II on the first host. It monitors the servers but does not manage them.
func startReference(t *testing.T, in *installation.Installation, users string) (stop func()) {
	t.Helper()
	dir := t.TempDir()
	config := fmt.Sprintf(`backend_clustering_mode = 'streaming_replication'
listen_addresses = '%[5]s'
port = %[6]d
allow_clear_text_frontend_auth = on
use_watchdog = on
wd_lifecheck_method = 'external'
wd_ipc_socket_dir = '%[2]s'
hostname0 = '%[5]s'
wd_port0 = 9894
pgpool_port0 = %[6]d
hostname1 = '127.0.0.1'
wd_port1 = 9893
pgpool_port1 = 9892
enable_consensus_with_half_votes = on
pcp_listen_addresses = '127.0.0.1'
pcp_port = %[1]s
socket_dir = '%[2]s'
unix_socket_directories = '%[2]s'
pcp_socket_dir = '%[2]s'
logdir = '%[2]s'
work_dir = '%[2]s'
pid_file_name = '%[2]s/pid'
pool_passwd = ''
num_init_children = 1
enable_shared_relcache = off
health_check_period = 1
health_check_timeout = 0
sr_check_period = 1
sr_check_user = '%[3]s'
sr_check_password = '%[4]s'
health_check_user = '%[3]s'
health_check_password = '%[4]s'
`, referencePort, dir, pgserver.MonitorUser, in.Password(pgserver.MonitorUser), in.Hosts[0].IP, referenceClientPort)
	for i, h := range in.Servers() {
		config += fmt.Sprintf("backend_hostname%[1]d = '%[2]s'\nbackend_port%[1]d = 5432\nbackend_weight%[1]d = 1\nbackend_application_name%[1]d = '%[3]s'\n", i, h.IP, h.Name)
	}
	for name, content := range map[string]string{
		"pgpool.conf": config, "pgpool_node_id": "0\n",
		// Without this file, pgpool-II reports a server as "waiting" until a client has used it.
		"pgpool_status": strings.Repeat("up\n", len(in.Servers())),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	file := filepath.Join(dir, "pgpool.conf")
	// Separate PID and IPC namespaces ensure that pgpool-II leaves no processes or shared memory behind.
	cmd := in.Hosts[0].Net.Command(t.Context(), "unshare", "--pid", "--ipc", "--fork", "--kill-child", "pgpool", "-n", "-f", file, "-F", users)
	var log strings.Builder
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	stop = sync.OnceFunc(func() {
		_ = cmd.Process.Kill() // The process may already have exited.
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("pgpool-II has logged\n%s", log.String())
		}
	})
	t.Cleanup(stop)
	return stop
}
