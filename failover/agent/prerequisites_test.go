package agent

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/failover/drbd"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// TestFollowRefused checks that a streaming standby is not redirected to a server that would reject its
// login, and that the missing prerequisite is reported.
func TestFollowRefused(t *testing.T) {
	const others = "local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\nhost replication all 127.0.0.1/32 scram-sha-256\n"
	w := newWorld(t, pgtest.Options{Standbys: 1}, "none")
	h1, h2 := w.hosts["h1"], w.hosts["h2"]
	const streams = "SELECT count(*) = 1 FROM pg_stat_wal_receiver WHERE status = 'streaming'"
	h2.waitTrue(streams)
	conninfo := w.value("h2", "SHOW primary_conninfo")
	h1.setHBA(t, "host replication repl 127.0.0.1/32 reject\n"+others)
	h2.run()
	l := h2.wait("refused", func(l *cluster.Local) bool { return strings.Contains(l.Trouble, "keeps its current connection") })
	if got := w.value("h2", "SHOW primary_conninfo"); got != conninfo {
		t.Errorf("it follows %s, and reports %s", got, l.Trouble)
	}
	h2.waitTrue(streams)
	lacks := h2.agent.Lacks(t.Context())
	if len(lacks) != 1 || !strings.HasPrefix(lacks[0], "h1 rejects the role repl from h2 (replication): pg_hba.conf rejects") {
		t.Errorf("missing: %q", lacks)
	}
	if before, err := Missing(t.Context(), h2.cfg, "h2", h2.agent.deps.Password, Servers{Backends: h2.agent.deps.State().Backends}, Bounds{}); err != nil || !slices.Equal(before, lacks) {
		t.Errorf("without an agent: %q, %v", before, err)
	}
	h1.setHBA(t, others)
	h2.waitStreaming("h1")
	if lacks := h2.agent.Lacks(t.Context()); len(lacks) != 0 {
		t.Errorf("missing: %q", lacks)
	}
}

// TestUnreachableServers checks that an unreachable server is reported only if no probes are running, while a
// TLS error is always reported.
func TestUnreachableServers(t *testing.T) {
	plain := fake.NewServer(t, func(conn net.Conn) {
		fake.ReadStartup(conn)
		_, _ = conn.Write([]byte{'N'}) // refuse TLS
	})
	closed := pgtest.FreePort(t)
	backends := []cluster.Backend{{Name: "h1", Address: "127.0.0.1:1"}, {Name: "h2", Address: plain.Address}, {Name: "h3", Address: closed.Address()}}
	cfg := Default()
	cfg.Connect, cfg.Timeout, cfg.Replication.Options = "host="+t.TempDir(), time.Minute, "sslmode=require"
	got, err := Missing(t.Context(), cfg, "h1", "", Servers{Backends: backends}, Bounds{})
	if err == nil || len(got) != 2 || !strings.HasPrefix(got[0], "h1 cannot connect to h2 (") || !strings.Contains(got[0], "server refused TLS connection") ||
		!strings.HasPrefix(got[1], "h1 cannot connect to h3 (") || !strings.Contains(got[1], "connection refused") {
		t.Errorf("before the start: %q, %v", got, err)
	}
	a := assemble(cfg, Deps{Backend: "h1", Observations: func() map[string]cluster.Observation { return nil }}, "")
	if probed, _ := a.readiness.Missing(t.Context(), backends, a.deps.Observations); !slices.Equal(probed, got[:1]) {
		t.Errorf("with probes: %q", probed)
	}
}

// TestLacksOfOneServerOnTwoHosts checks that the prerequisites of streaming replication do not apply between
// the two hosts of a DRBD disk, only one of which runs a server.
func TestLacksOfOneServerOnTwoHosts(t *testing.T) {
	w := newWorld(t, pgtest.Options{}, "none")
	h1 := w.hosts["h1"]
	closed := pgtest.FreePort(t)
	h1.run()
	own := h1.agent.deps.State().Backend("h1").Address
	cfg := h1.cfg
	cfg.Storage, cfg.Replication.User = &drbd.Config{Kind: "drbd"}, "nobody"
	if got := (Config{Storage: cfg.Storage, BinDirectory: t.TempDir()}).Lacks(); len(got) != 1 || got[0].Text != "cannot run postgres, pg_ctl, pg_controldata" {
		t.Errorf("without programs: %q", got)
	}
	backends := []cluster.Backend{{Name: "h1", Address: own, Storage: "drbd"}, {Name: "h2", Address: own, Storage: "drbd"}}
	if got, err := Missing(t.Context(), cfg, "h1", "", Servers{Backends: backends}, Bounds{}); err != nil || len(got) != 1 || !strings.Contains(got[0], "fsync = off") {
		t.Errorf("without a standby: %q, %v", got, err)
	}
	backends = append(backends, cluster.Backend{Name: "h3", Address: own})
	got, err := Missing(t.Context(), cfg, "h1", "", Servers{Backends: backends}, Bounds{})
	if text := strings.Join(got, "\n"); err != nil || !strings.Contains(text, `there is no role "nobody"`) || strings.Contains(text, "h2") {
		t.Errorf("with a standby: %q, %v", got, err)
	}
	backends[1].Address = closed.Address()
	if got, err := Missing(t.Context(), h1.cfg, "h3", h1.agent.deps.Password, Servers{Backends: backends}, Bounds{}); err != nil || len(got) != 0 {
		t.Errorf("on the standby: %q, %v", got, err)
	}
}

// setHBA replaces the server's pg_hba.conf. The rules apply to new connections.
func (h *host) setHBA(t *testing.T, rules string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(h.cfg.DataDirectory, "pg_hba.conf"), []byte(rules), 0o600); err != nil {
		t.Fatal(err)
	}
	h.w.exec(h.name, "SELECT pg_reload_conf()")
	h.waitTrue("SELECT count(*) = " + fmt.Sprint(strings.Count(rules, "\n")) + " FROM pg_hba_file_rules")
}

// TestLacks checks that missing prerequisites are reported before a failover needs them.
func TestLacks(t *testing.T) {
	w := newWorld(t, pgtest.Options{Settings: map[string]string{
		"wal_level": "minimal", "max_wal_senders": "0", "max_replication_slots": "0", "hot_standby": "off", "full_page_writes": "off",
		"synchronous_standby_names": "h1",
	}}, "h1")
	h1 := w.hosts["h1"]
	w.exec("h1", "REVOKE EXECUTE ON FUNCTION pg_read_binary_file(text) FROM repl")
	got := strings.Join(h1.agent.Lacks(t.Context()), "\n")
	for _, want := range []string{"wal_level", "hot_standby", "full_page_writes", "max_wal_senders is 0", "lists 0 other servers but requires 1", "setup-sql --replication repl"} {
		if !strings.Contains(got, want) {
			t.Errorf("%s is not named in %s", want, got)
		}
	}
	w.exec("h1", "ALTER ROLE repl NOREPLICATION")
	if got := strings.Join(h1.agent.Lacks(t.Context()), "\n"); !strings.Contains(got, `"repl" needs LOGIN and REPLICATION`) {
		t.Errorf("a role without REPLICATION: %s", got)
	}
}

// TestReceiverAcknowledges checks that pg_receivewal is reported if it may confirm commits, because it cannot
// be promoted.
func TestReceiverAcknowledges(t *testing.T) {
	w := newWorld(t, pgtest.Options{Standbys: 1, Settings: map[string]string{"synchronous_standby_names": "ANY 1 (*)"}}, "h1")
	h1 := w.hosts["h1"]
	const missing = "lets pg_receivewal confirm commits"
	if got := strings.Join(h1.agent.Lacks(t.Context()), "\n"); strings.Contains(got, "confirm commits") {
		t.Errorf("with a standby only: %s", got)
	}
	cmd := exec.CommandContext(t.Context(), filepath.Join(binaries(t).Dir, "pg_receivewal"), "--synchronous", "--no-loop",
		"--directory="+t.TempDir(), "--dbname="+h1.server.DSN("replication", pgtest.ReplUser))
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // the test's context has killed the process
	h1.waitTrue("SELECT count(*) = 1 FROM pg_stat_replication WHERE application_name = 'pg_receivewal' AND sync_state = 'quorum'")
	if got := strings.Join(h1.agent.Lacks(t.Context()), "\n"); !strings.Contains(got, missing) {
		t.Errorf("missing: %q", got)
	}
}

// TestLacksSuperuser checks that an agent whose role is not a superuser reports that before a failover needs
// the privilege.
func TestLacksSuperuser(t *testing.T) {
	w := newWorld(t, pgtest.Options{}, "none")
	w.exec("h1", "CREATE ROLE looks LOGIN PASSWORD '"+pgtest.Password("looks")+"' IN ROLE pg_monitor")
	h1 := w.hosts["h1"]
	h1.cfg.Connect = h1.server.DSN("postgres", "looks")
	h1.run()
	if lacks := strings.Join(h1.agent.Lacks(t.Context()), "\n"); !strings.Contains(lacks, "the role looks in agent.connect is not a superuser") {
		t.Errorf("missing: %q", lacks)
	}
}

func TestInstallAdvice(t *testing.T) {
	for _, c := range []struct{ dir, missing, want string }{
		{"/usr/bin", "pg_waldump", "; install postgresql-contrib"},
		{"/usr/bin/", "pg_ctl pg_rewind pg_waldump", "; install postgresql-contrib and postgresql-server"},
		{"/usr/pgsql-17/bin", "pg_rewind pg_waldump", "; install postgresql17 and postgresql17-server"},
		{"/usr/lib/postgresql/15/bin", "pg_basebackup pg_waldump", "; install postgresql-15 and postgresql-client-15"},
		{"/opt/engine/bin", "pg_waldump", ""},
	} {
		if got := installAdvice(c.dir, strings.Fields(c.missing)); got != c.want {
			t.Errorf("installAdvice(%q, %q) = %q, want %q", c.dir, c.missing, got, c.want)
		}
	}
}
