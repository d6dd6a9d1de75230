package failover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/pcp"
)

// file writes a file for a command, and returns its path.
func (t configTest) file(text string) string {
	path := filepath.Join(t.TempDir(), "input")
	t.must(os.WriteFile(path, []byte(text), 0o600))
	return path
}

// client returns the result of an SQL expression through the member on h, or the error.
func (t configTest) client(h *rig.Host, database, expression string) string {
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	config := t.in.ClientConfig(h.IP, rig.ProxyPort, 20*time.Second)
	config.Database = database
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return err.Error()
	}
	defer conn.Close(ctx)
	var result string
	if err := conn.QueryRow(ctx, "SELECT ("+expression+")::text WHERE txid_current() > 0").Scan(&result); err != nil {
		return err.Error()
	}
	return result
}

// awaitClient waits until the result of client has the text.
func (t configTest) awaitClient(h *rig.Host, database, expression, text string) {
	t.Helper()
	last := ""
	defer func() { t.Logf("a client of %s gets: %s", h.Name, last) }()
	await.True(t, "a client of "+h.Name+" gets "+text, func() bool {
		last = t.client(h, database, expression)
		return strings.Contains(last, text)
	})
}

// awaitRevision waits until all hosts have applied the same revision, and returns it.
func (t configTest) awaitRevision() (revision uint64) {
	t.Helper()
	await.True(t, "all hosts have one revision", func() bool {
		for i, h := range t.in.Hosts {
			var shown pcp.SharedConfig
			out, err := h.PCP(t.Context(), "config", "show", "-o", "json")
			if err != nil || json.Unmarshal([]byte(out), &shown) != nil || len(shown.Behind)+len(shown.Errors) > 0 || i > 0 && shown.Revision != revision {
				return false
			}
			revision = shown.Revision
		}
		return true
	})
	return revision
}

// testSharedCommands changes the shared configuration with each command, on two hosts with a witness.
func testSharedCommands(t configTest, tokenFile string) {
	h1, h2, w1 := t.in.Host("h1"), t.in.Host("h2"), t.in.Host("w1")
	t.run(h1, "config show", true, "nothing is shared")
	t.run(h1, "config set pool.sise=3", false, "pool.sise: unknown key; did you mean size? (on h1, h2); nothing was changed")
	t.run(h1, "config set pool.size=4 postgresql.work_mem=x", false, `invalid value for parameter "work_mem": "x" (on h1); nothing was changed`)
	t.run(h1, "config set postgresql.local_preload_libraries=nosuch", false, "logins fail with the new values")
	t.run(w1, "config set pool.size=4 postgresql.work_mem=9MB postgresql.archive_command=true;hunter3 failover.synchronous=on", true, "revision 1", "overrides it")
	t.expect("work_mem", "9MB")
	t.await(h1, "events", "synchronous: first 1 of [h1]")
	t.run(h1, "reload", true, "the shared configuration overrides: pool.size")
	t.run(h2, "config show", true, "pool.size 4 overrides pgproxy.yaml on h1", "hunter3")

	remote := func(args ...string) string {
		out, _ := h1.Net.Command(t.Context(), programs.PCP, append([]string{"--port", "9898", "--token-file", tokenFile}, args...)...).CombinedOutput()
		return string(out)
	}
	if out := remote("config", "set", "pool.size=5"); !strings.Contains(out, "only through the Unix socket") {
		t.Errorf("config set with the token prints %q, want a refusal", out)
	}
	if out := remote("config", "show") + remote("config", "show", "--yaml") + remote("events"); strings.Contains(out, "hunter3") || !strings.Contains(out, "9MB") {
		t.Errorf("the token shows %q, want work_mem but not archive_command", out)
	}

	t.must(h1.Exec(t.Context(), "ALTER SYSTEM SET work_mem = '1MB'"))
	t.await(h2, "events", "h1: a local change of shared settings was reversed (work_mem)")

	document := t.file(t.run(h1, "config show --yaml", true) + "routes:\n  - {database: alias, dbname: " + pgserver.AppDatabase + "}\n")
	t.run(h1, "config apply "+document, true, "revision 2")
	t.run(h1, "config apply "+document, true, "nothing was changed")
	t.run(h1, "config apply --merge "+t.file("postgresql: {work_mem: 9MB}"), true, "nothing was changed")
	t.awaitClient(h2, "alias", "current_setting('work_mem')", "9MB")
	t.Setenv("VISUAL", "sed -i s/9MB/10MB/")
	t.run(h1, "config edit", true, "revision 3")
	t.expect("work_mem", "10MB")

	t.run(h2, "config set client_rules=@"+t.file("host all all all reject\n"), true)
	for _, h := range t.in.Servers() {
		if got := t.client(h, "alias", "1"); !strings.Contains(got, "pg_hba.conf rejects connection") {
			t.Errorf("a client of %s gets %q, want a rejection", h.Name, got)
		}
	}
	t.run(h2, "config unset client_rules postgresql", true)
	t.expect("work_mem", "4MB")
	t.awaitClient(h1, "alias", "'admitted'", "admitted")
}

// TestSharedReachesEveryHost changes the configuration while h3 is off, and follows it through a promotion, a
// rebuild, the loss of data_dir, and the death of the leader during a change.
func TestSharedReachesEveryHost(tt *testing.T) {
	pgtest.Long(tt)
	tt.Parallel()
	t := configTest{startRestartTest(tt, rig.Options{})}
	h1, h2, h3 := t.in.Host("h1"), t.in.Host("h2"), t.in.Host("h3")
	const libraries = "pg_stat_statements,auto_explain"
	checkPrimary := func(h *rig.Host) {
		t.awaitClient(h, "alias", "current_setting('work_mem')", "9MB")
		if got, err := h.Query(t.Context(), "SHOW shared_preload_libraries"); strings.ReplaceAll(got, " ", "") != libraries {
			t.Errorf("%s has the libraries %q, %v, want %s", h.Name, got, err, libraries)
		}
	}
	t.must(h3.SwitchOff())
	t.awaitFinding(h1, "member_lost", "h3")
	t.run(h1, "config set postgresql.work_mem=9MB postgresql.shared_preload_libraries="+libraries+" routes=@"+
		t.file("- {database: alias, dbname: "+pgserver.AppDatabase+"}\n"), true, "waits for pgproxy restart --pending on h1, h2", "not yet applied on h3")
	t.must(h3.SwitchOn())
	t.awaitRevision()
	t.must(t.in.AwaitReady(t.Context()))
	t.run(h1, "promote h3", true)
	checkPrimary(h3)

	t.must(h2.StopMember(t.Context()))
	t.must(errors.Join(h2.StopServer(t.Context(), "fast"), h2.DeleteMemberData(), os.RemoveAll(h2.MemberDir+"-shared"), h2.StartMember()))
	t.awaitClient(h2, "alias", "'routed'", "routed")
	t.run(h1, "recover h2", true)
	t.run(h1, "promote h2", true)
	checkPrimary(h2)
	t.await(h1, "config diff", "no differences")

	for i, delay := range []time.Duration{0, 150 * time.Millisecond, 400 * time.Millisecond} {
		leader, before := t.in.Leader(t.Context()), t.awaitRevision()
		// A leader that dies while it tries a value leaves that value in its server until its agent runs again.
		previous := t.values("current_setting('work_mem')")[0]
		at := t.in.Hosts[i]
		time.AfterFunc(delay, func() { _ = leader.KillMember() }) // the wait below fails if it has not ended
		out, _ := at.PCP(t.Context(), "config", "set", fmt.Sprintf("postgresql.work_mem=%dMB", 20+i))
		t.Logf("%s was killed after %v, and %s printed: %s", leader.Name, delay, at.Name, out)
		<-leader.MemberEnded()
		t.must(leader.StartMember())
		expected := map[bool]string{true: fmt.Sprint(20+i, "MB"), false: previous}[t.awaitRevision() > before]
		await.True(tt, "all servers have "+expected, func() bool {
			return strings.Join(t.values("current_setting('work_mem')"), " ") == strings.Repeat(expected+" ", 2)+expected
		})
	}
}

// TestSharedFatalValues checks that writes return by themselves after a power failure, and that limits change without
// a client error.
func TestSharedFatalValues(tt *testing.T) {
	pgtest.Long(tt)
	tt.Parallel()
	t := configTest{startRestartTest(tt, rig.Options{Sections: synchronousFailover("on")})}
	h1 := t.in.Host("h1")
	stop := t.clients(t.in.VIP, restartWrite, restartRead)
	for _, n := range []string{"120", "80"} {
		t.run(h1, "config set postgresql.max_connections="+n, true, "waits for pgproxy restart --pending on h1, h2, h3")
		t.run(h1, "restart --pending", true)
		t.expect("max_connections", n)
	}
	stop()

	for _, refused := range []string{"wal_level=minimal", "max_connections=2", "session_preload_libraries=nosuch", "shared_preload_libraries=nosuch"} {
		t.run(h1, "config set postgresql."+refused, false, "nothing was changed")
	}
	// No host has 64 GB in huge pages, or a certificate.
	for _, fatal := range []string{"huge_pages=on postgresql.shared_buffers=64GB", "ssl=on"} {
		name, _, _ := strings.Cut(fatal, "=")
		t.run(h1, "config set postgresql."+fatal, true)
		t.must(t.in.CutPower())
		for _, h := range t.in.Hosts {
			<-h.MemberEnded()
			t.must(h.StartMember())
		}
		t.awaitClient(h1, pgserver.AppDatabase, "'writes'", "writes")
		t.must(t.in.AwaitReady(t.Context()))
		t.awaitFinding(h1, "setting_rejected", "h3")
		t.await(h1, "status", name)
		t.run(h1, "config show", true, "rejected and undone on h1, h2, h3")
		t.run(h1, "config apply "+t.file("postgresql: {max_connections: 80}"), true)
		// After the restart, status also has a problem until a standby is synchronous again.
		t.awaitHealthy(h1)
	}
	t.run(h1, "config set postgresql.huge_pages=on postgresql.shared_buffers=64GB", true)
	t.run(h1, "restart --pending", false, "h1", "shared_buffers", "--accept-defects", "nothing was changed")
	t.run(h1, "restart --pending --accept-defects", false, "step 2 of 3 failed", "does not start with the shared value of huge_pages")
}

// TestSharedRulesFailClosed checks that the client rules survive a reset of the cluster state, and that a member that
// cannot apply the shared configuration admits no client.
func TestSharedRulesFailClosed(tt *testing.T) {
	pgtest.Long(tt)
	tt.Parallel()
	t := configTest{startRestartTest(tt, rig.Options{})}
	h1, h2, h3 := t.in.Host("h1"), t.in.Host("h2"), t.in.Host("h3")
	const rejected, closed = "pg_hba.conf rejects connection", "this member admits no client"
	rules := filepath.Join(filepath.Dir(h2.Config), "rules.conf")
	t.must(os.WriteFile(rules, []byte("host all all all scram-sha-256\n"), 0o644))
	t.appendTo(h2.Config, "auth: {hba_file: "+rules+"}\n")
	t.run(h2, "reload", true)
	t.run(h1, "config diff", false, "client_rules on h2 has: host all all all scram-sha-256")
	t.run(h1, "config set client_rules=@"+t.file("host alias all all reject\nhost all all all scram-sha-256\n"), true)
	t.run(h1, "config show", true, "overrides "+rules+" on h2")

	t.must(h3.StopMember(t.Context()))
	t.awaitFinding(h1, "member_lost", "h3")
	t.appendTo(h3.Config, "pool: {min: 5}\n")
	t.run(h1, "config set pool.size=4", true)
	t.must(h3.StartMember())
	t.awaitClient(h3, pgserver.AppDatabase, "1", closed)
	t.await(h1, "status", "the member cannot serve clients: it cannot apply the shared configuration")
	t.run(h1, "config show", true, "h3 cannot apply it, and admits no client", "pool.min")
	t.run(h3, "config unset pool.size", true)
	t.awaitClient(h3, "alias", "1", rejected)

	// h1 loses both copies, and those of h2 are damaged.
	for _, h := range t.in.Hosts {
		t.must(errors.Join(h.StopMember(t.Context()), h.DeleteMemberData()))
	}
	t.must(errors.Join(os.RemoveAll(h1.MemberDir+"-shared"), os.WriteFile(h2.MemberDir+"-shared/shared.yaml", []byte("?"), 0o600), h2.StartMember()))
	t.awaitClient(h2, pgserver.AppDatabase, "1", closed)
	t.must(errors.Join(h1.StartMember(), h3.StartMember()))
	t.await(h1, "events", "h3: restored revision 3 of the shared configuration")
	for _, h := range t.in.Hosts {
		t.awaitClient(h, "alias", "1", rejected)
		t.awaitClient(h, pgserver.AppDatabase, "'admitted'", "admitted")
	}
}
