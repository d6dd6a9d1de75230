package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/test/failover/installation"
)

// restartTest is a cluster on which a test runs pgproxy restart.
type restartTest struct {
	*testing.T
	in *installation.Installation
}

// edit appends lines to the postgresql.conf of the hosts, without a reload. It returns a function that undoes
// the change.
func (t restartTest) edit(lines string, hosts ...*rig.Host) (undo func()) {
	t.Helper()
	before := make(map[string][]byte)
	for _, h := range hosts {
		path := filepath.Join(h.DataDir, "postgresql.conf")
		text, err := os.ReadFile(path)
		if before[path] = text; err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, fmt.Appendf(nil, "%s\n%s\n", text, lines), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return func() {
		for path, text := range before {
			if err := os.WriteFile(path, text, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// restart runs the command on the last host, and checks its success and its output.
func (t restartTest) restart(succeeds bool, want string, args ...string) {
	t.Helper()
	out, err := t.in.Hosts[len(t.in.Hosts)-1].PCP(t.Context(), append([]string{"restart"}, args...)...)
	if t.Log(out); (err == nil) != succeeds || !strings.Contains(out, want) {
		t.Fatalf("restart %v: %v; want success %t and %q", args, err, succeeds, want)
	}
}

// values returns the result of an SQL expression on each server.
func (t restartTest) values(expression string) (all []string) {
	t.Helper()
	for _, h := range t.in.Servers() {
		value, err := h.Query(t.Context(), "SELECT ("+expression+")::text")
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, value)
	}
	return all
}

func (t restartTest) expect(setting, want string) {
	t.Helper()
	if got := t.values("current_setting('" + setting + "')"); slices.ContainsFunc(got, func(v string) bool { return v != want }) {
		t.Errorf("%s is %v, want %s", setting, got, want)
	}
}

// clients runs each statement in a loop on a connection of its own to the address. The returned function stops
// the clients, and fails the test if one of them had an error or a failover took place.
func (t restartTest) clients(address string, statements ...string) (stop func()) {
	t.Helper()
	done := make(chan struct{})
	var running sync.WaitGroup
	for _, sql := range statements {
		conn, err := pgx.ConnectConfig(t.Context(), t.in.ClientConfig(address, rig.ProxyPort, time.Minute))
		if err != nil {
			t.Fatal(err)
		}
		running.Go(func() {
			defer conn.Close(t.Context())
			for longest := time.Duration(0); ; {
				began := time.Now()
				if _, err := conn.Exec(t.Context(), sql); err != nil {
					t.Errorf("%s through %s: %v", sql, address, err)
					return
				}
				longest = max(longest, time.Since(began))
				select {
				case <-done:
					t.Logf("%s took at most %v", sql, longest)
					return
				case <-time.After(20 * time.Millisecond):
				}
			}
		})
	}
	return func() {
		close(done)
		running.Wait()
		events, err := t.in.Hosts[0].PCP(t.Context(), "events")
		if t.Log(events); err != nil || strings.Contains(events, "failover begins") {
			t.Errorf("the events are missing or show a failover: %v", err)
		}
	}
}

const (
	restartWrite = "INSERT INTO restarted VALUES (1)"
	restartRead  = "SELECT count(*) FROM generate_series(1, 1000)"
	// restartHold lets a slow test machine finish the clients' transactions and start a server.
	restartHold = "hold: {drain: 20s, timeout: 2m}\n"
)

func startRestartTest(t *testing.T, o rig.Options) restartTest {
	o.Settings = map[string]string{"max_connections": "100", "wal_retrieve_retry_interval": "200ms"}
	o.Sections += restartHold
	in := start(t.Context(), t, o)
	if _, err := in.Hosts[0].QueryApp(t.Context(), "CREATE TABLE restarted (n int); GRANT ALL ON restarted TO PUBLIC; SELECT 1"); err != nil {
		t.Fatal(err)
	}
	return restartTest{t, in}
}

// TestRestartLowersLimit checks that a broken file stops nothing, and that a limit is lowered on all servers
// without a client error.
func TestRestartLowersLimit(tt *testing.T) {
	tt.Parallel()
	t := startRestartTest(tt, rig.Options{Servers: 2, Witness: true, Sections: synchronousFailover("on")})
	defer t.clients(t.in.VIP, restartWrite, restartRead)()
	undo := t.edit("shared_buffers = many", t.in.Host("h2"))
	t.restart(false, `cannot restart h2`)
	undo()
	t.edit("max_connections = 80", t.in.Servers()...)
	t.restart(true, "  1. restart the primary h1 in place, while writes wait\n  2. restart the standby h2\n", "--pending")
	t.expect("max_connections", "80")
	t.restart(true, "no server needs a restart", "--pending")
}

func TestRestartSingleServer(tt *testing.T) {
	pgtest.Long(tt)
	tt.Parallel()
	t := startRestartTest(tt, rig.Options{Servers: 1})
	defer t.clients(t.in.VIP, restartWrite, restartRead)()
	undo := t.edit("max_files_per_process = 900", t.in.Servers()...)
	t.restart(true, "restarted h1; h1 is the primary")
	t.expect("max_files_per_process", "900")
	undo()
	t.restart(true, "h1 needs a restart for max_files_per_process", "--pending")
	t.expect("max_files_per_process", "1000")
}

// TestRestartThreeServers runs several rolling restarts with synchronous replication, while clients write, read,
// and use the virtual IP for reads.
func TestRestartThreeServers(tt *testing.T) {
	pgtest.Long(tt)
	tt.Parallel()
	const readAddress = "10.77.0.101"
	t := startRestartTest(tt, rig.Options{Sections: synchronousFailover("strict"), VIPs: "  - {address: " + readAddress + "/24, interface: eth0, role: standby}\n"})
	h2, h3 := t.in.Host("h2"), t.in.Host("h3")
	// The read address goes to whichever standby reports first. It must be on h2, because h3 will fail to start,
	// and the address leaves a failed standby and ends its sessions.
	await.True(tt, "h2 has the read address", func() bool {
		has, _ := h2.Net.Has(readAddress)
		if !has {
			out, err := h2.PCP(t.Context(), "vip", "move", readAddress, h2.Name)
			t.Log(out, err)
		}
		return has
	})
	defer t.clients(t.in.VIP, restartWrite, restartRead)()
	defer t.clients(readAddress, restartRead)()

	undo := t.edit("shared_preload_libraries = 'missing'", h3)
	t.restart(false, `could not access file "missing"`)
	undo()
	undo = t.edit("max_connections = 90", h3)
	t.restart(false, "make the change on every server")
	undo()
	undo = t.edit("ssl = on\nssl_cert_file = 'missing.crt'", h3)
	t.restart(false, "could not load server certificate file")
	undo()

	// The checks do not find this error, so the standby fails to start.
	undo = t.edit("logging_collector = on\nlog_filename = '.'", h3)
	t.restart(false, "step 2 of 3 failed")
	undo()
	first, err := h2.Query(t.Context(), "SELECT pg_postmaster_start_time()::text")
	if err != nil {
		t.Fatal(err)
	}
	t.restart(true, "  1. restart the standby h3\n  2. switch over to h2, which restarts h1 as a standby\nnothing was changed", "--dry-run")
	t.interruptAtSwitchover()
	t.restart(true, "the restart is complete; h2 is the primary")
	if now := t.values("pg_postmaster_start_time()")[1]; now != first {
		t.Errorf("h2 was restarted twice, at %s and %s", first, now)
	}

	t.edit("max_connections = 80\nmax_locks_per_transaction = 70", t.in.Servers()...)
	t.restart(true, "step 5 of 5", "--pending")
	t.expect("max_connections", "80")
	t.expect("max_locks_per_transaction", "70")

	t.edit("max_files_per_process = 900\narchive_command = 'secret'", h3)
	t.restart(true, "restarted h3; h2 is the primary", "--pending")
	await.True(tt, "status notes the difference", func() bool {
		all, _ := currentProblems(t.Context(), tt, h2)
		all = slices.DeleteFunc(all, func(p pcp.Problem) bool { return p.Kind != "settings_differ" })
		return len(all) == 1 && all[0].Node == "h3" && all[0].Note && strings.HasSuffix(all[0].Text, ": max_files_per_process is 900, but the default on h2")
	})
}

// interruptAtSwitchover runs a restart, and disconnects as soon as its switchover has begun.
func (t restartTest) interruptAtSwitchover() {
	client, err := pcp.NewClient(pcp.Target{Socket: t.in.Hosts[0].PCPSocket()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		_, err := client.Restart(ctx, pcp.RestartOptions{}, func(pcp.Event) error { return nil })
		ended <- err
	}()
	defer cancel()
	await.True(t, "the switchover begins", func() bool {
		events, _ := t.in.Hosts[0].PCP(t.Context(), "events")
		return strings.Contains(events, "switchover begins")
	})
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Fatalf("the restart was not interrupted: %v", err)
	}
}
