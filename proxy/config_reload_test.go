package proxy

import (
	"os"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// Reload prepares a configuration and applies it if it is valid.
func (s *Server) Reload(cfg Config, monitorPassword string) error {
	use, err := s.PrepareReload(cfg, monitorPassword)
	if err == nil {
		use()
	}
	return err
}

// reload applies a copy of the current configuration after change has modified it.
func (l *leased) reload(change func(*Config)) error {
	cfg := *l.cfg.Load()
	change(&cfg)
	return l.Reload(cfg, pgtest.Password(pgtest.MonitorUser))
}

func (l *leased) mustReload(change func(*Config)) {
	l.t.Helper()
	if err := l.reload(change); err != nil {
		l.t.Fatal(err)
	}
}

// hold changes hold.timeout. Use a short value only while there is no primary, because the timeout also
// applies to server logins.
func (l *leased) hold(timeout time.Duration) {
	l.t.Helper()
	l.mustReload(func(cfg *Config) { cfg.Hold.Timeout = timeout })
}

// refused checks that a new connection fails with the given SQLSTATE.
func (l *leased) refused(code string) {
	l.t.Helper()
	conn, err := pgx.Connect(l.t.Context(), appDSN(l.Server, ""))
	if err == nil {
		_ = conn.Close(l.t.Context())
	}
	wantCode(l.t, err, code)
}

// TestReloadRules checks that changes to the HBA file take effect at the next reload, for new clients.
func TestReloadRules(t *testing.T) {
	path := writeFile(t, "host all all all scram-sha-256\n")
	l := newShared(t, func(cfg *Config, _ *Server) { cfg.Auth.HBAFile = path })
	old := l.client()
	write := func(text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("host all all all reject\n")
	l.client() // still succeeds, because the file has not been reloaded
	l.mustReload(func(*Config) {})
	l.refused("28000")
	if got := value(t, old, "1"); got != "1" {
		t.Errorf("a session that was there: %q", got)
	}
	write("host all all all nonsense\n")
	contains(t, l.reload(func(cfg *Config) { cfg.Listen.MaxClients = 1 }), "nonsense")
	l.refused("28000")
	if n := l.cfg.Load().Listen.MaxClients; n == 1 {
		t.Error("half of a faulty configuration was taken")
	}
	l.mustReload(func(cfg *Config) { cfg.Auth.HBAFile = "" })
	l.client()
}

// TestReloadBounds checks that reloaded limits apply to new clients and to waits that start after the reload.
func TestReloadBounds(t *testing.T) {
	l := newShared(t, nil)
	first := l.client()
	l.mustReload(func(cfg *Config) { cfg.Listen.MaxClients = 1 })
	l.refused("53300")
	l.mustReload(func(cfg *Config) { cfg.Listen.MaxClients = 10 })
	l.client()
	l.mustReload(func(cfg *Config) { cfg.Limits = []LimitConfig{{User: "app", MaxClients: 2}} })
	l.refused("53300")
	l.pause(true)
	l.awaitPaused(0)
	l.hold(100 * time.Millisecond)
	_, err := first.Exec(t.Context(), "INSERT INTO t VALUES (1)")
	wantCode(t, err, "57P03")
	contains(t, err, "within 100ms")
}

// TestReloadBackendTLS checks that connections opened under the old TLS settings are not reused.
func TestReloadBackendTLS(t *testing.T) {
	l := newLeased(t, 0, func(cfg *Config, _ *Server) { cfg.BackendTLS.Mode = backend.SSLDisable })
	enableTLS(t, l.pg.Primary(), fake.NewAuthority(t), "127.0.0.1")
	const encrypted = "(SELECT ssl::text FROM pg_stat_ssl WHERE pid = pg_backend_pid())"
	conn := l.client()
	if got := value(t, conn, encrypted); got != "false" {
		t.Fatalf("encrypted: %s", got)
	}
	l.mustReload(func(cfg *Config) { cfg.BackendTLS.Mode = backend.SSLRequire })
	if got := value(t, conn, encrypted); got != "false" {
		t.Errorf("a session that was there: encrypted %s", got)
	}
	_ = conn.Close(t.Context())
	l.await("h1", ofClients("true"), "0")
	if got := value(t, l.client(), encrypted); got != "true" {
		t.Errorf("a new session: encrypted %s", got)
	}
}

// TestReloadListenTLS checks that a reload can make the listener offer and require TLS.
func TestReloadListenTLS(t *testing.T) {
	l := newShared(t, nil)
	l.client()
	l.mustReload(func(cfg *Config) { withTLS(cfg, fake.NewAuthority(t), admission.TLSRequire) })
	l.refused("28000")
	if _, err := pgx.Connect(t.Context(), appDSN(l.Server, "sslmode=require")); err != nil {
		t.Errorf("with TLS: %v", err)
	}
	contains(t, l.reload(func(cfg *Config) { cfg.Listen.TLS.CertFile = "/nonexistent" }), "nonexistent")
}

// TestReloadBalancing checks that existing sessions are routed by the reloaded rules.
func TestReloadBalancing(t *testing.T) {
	l := newShared(t, nil)
	conn := l.client()
	classify := func(sql string) bool {
		for _, s := range l.all() {
			s.mu.Lock()
			defer s.mu.Unlock()
			return s.env.Classify([]byte(sql)).Read
		}
		t.Fatal("no session")
		return false
	}
	if got := value(t, conn, "1"); got != "1" { // ensures that the session is registered
		t.Fatal(got)
	}
	awaitCatalog(t, l.Server, pgtest.AppDatabase)
	const sql = "SELECT n FROM t"
	if !classify(sql) {
		t.Fatal("not a read")
	}
	l.mustReload(func(cfg *Config) {
		cfg.Balance.PrimaryPatterns = []string{"FROM t"}
		cfg.Balance.Redirects = []lb.Redirect{{User: "app", To: "standby"}}
	})
	if classify(sql) {
		t.Error("a read in spite of the pattern")
	}
	for _, s := range l.all() {
		s.mu.Lock()
		s.env.Choose("", lb.ToAny)
		if s.env.redirectTarget != "standby" {
			t.Errorf("redirected to %q", s.env.redirectTarget)
		}
		s.mu.Unlock()
	}
	contains(t, l.reload(func(cfg *Config) { cfg.Balance.PrimaryPatterns = []string{"("} }), "balance")
}
