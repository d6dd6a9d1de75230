package proxy

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

// TestPostgresLimitsOfTheServer checks that clients wait for a connection if their role or database has
// CONNECTION LIMIT 2, as they do for pgproxy's own limits.
func TestPostgresLimitsOfTheServer(t *testing.T) {
	ctx := t.Context()
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode, cfg.Pool.Size, cfg.Pool.Wait = pool.Transaction, 5, testPatience })
	var clients []*pgx.Conn
	for range 6 {
		clients = append(clients, connect(t, appDSN(s, "")))
	}
	for _, bound := range []string{"ROLE " + pgtest.AppUser, "DATABASE " + pgtest.AppDatabase} {
		if err := primary.Exec(ctx, "postgres", "ALTER "+bound+" CONNECTION LIMIT 2"); err != nil {
			t.Fatal(err)
		}
		s.cluster.Pools.CloseIdle("h1")
		var all sync.WaitGroup
		for _, c := range clients {
			all.Go(func() {
				for range 5 {
					if _, err := c.Exec(ctx, "SELECT pg_sleep(0.01)"); err != nil {
						t.Errorf("%s: %v", bound, err)
					}
				}
			})
		}
		all.Wait()
		if err := primary.Exec(ctx, "postgres", "ALTER "+bound+" CONNECTION LIMIT -1"); err != nil {
			t.Fatal(err)
		}
	}
}

// TestPostgresIdleConnectionsMakeRoom checks that idle connections are closed to make room if more roles
// connect in turn than the server has free slots.
func TestPostgresIdleConnectionsMakeRoom(t *testing.T) {
	const slots, roles = 9, 8 // three slots are reserved for superusers, and the monitor role uses two or three
	primary := pgtest.StartCluster(t, pgtest.Options{Settings: map[string]string{"max_connections": fmt.Sprint(slots)}}).Primary()
	var sql strings.Builder
	for i := range roles {
		fmt.Fprintf(&sql, "CREATE ROLE tenant%d LOGIN PASSWORD 'x'; ", i)
	}
	if err := primary.Exec(t.Context(), "postgres", sql.String()); err != nil {
		t.Fatal(err)
	}
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Wait = testPatience })
	for i := range roles {
		conn, err := pgx.Connect(t.Context(), dsn(s.Addr(), fmt.Sprintf("tenant%d", i), "x", pgtest.AppDatabase, ""))
		if err != nil {
			t.Fatalf("role %d: %v", i, err)
		}
		if err := conn.Close(t.Context()); err != nil {
			t.Error(err)
		}
	}
	for i := range 3 {
		conn, err := s.cluster.Connector.OpenMonitor(t.Context(), testState(primary.Address()).Backends[0], nil, "", testPatience)
		if err != nil {
			t.Fatalf("the monitor's connection %d: %v", i, err)
		}
		defer conn.Close()
	}
}

// TestPostgresFullServer checks that a client waits if other users hold all of the server's slots, and then
// gets the server's own error.
func TestPostgresFullServer(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Wait = 100 * time.Millisecond })
	if err := primary.Exec(t.Context(), "postgres", "ALTER ROLE "+pgtest.AppUser+" CONNECTION LIMIT 1"); err != nil {
		t.Fatal(err)
	}
	direct, err := primary.Conn(t.Context(), pgtest.AppDatabase, pgtest.AppUser)
	if err != nil {
		t.Fatal(err)
	}
	defer direct.Close(t.Context())
	_, err = pgx.Connect(t.Context(), appDSN(s, ""))
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != pgerrcode.TooManyConnections || e.Routine != "InitializeSessionUserId" {
		t.Errorf("error %v, want the server's", err)
	}
}

// TestPostgresSamePasswordAgain checks that a login that needs a new server connection works immediately
// after ALTER ROLE has set the same password again, as configuration management tools do.
func TestPostgresSamePasswordAgain(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	const same = "ALTER ROLE ann PASSWORD 'a'"
	execAlone(t, primary, "CREATE ROLE ann LOGIN", same)
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode, cfg.Pool.Wait = pool.Session, time.Second })
	for range 3 {
		connect(t, dsn(s.Addr(), "ann", "a", "postgres", "")) // this client stays connected
		execAlone(t, primary, same)
	}
}

// TestPostgresWithoutCache checks that with auth.cache set to 0, a role can log in immediately after it was
// dropped and recreated.
func TestPostgresWithoutCache(t *testing.T) {
	primary := pgtest.StartCluster(t, pgtest.Options{}).Primary()
	s := servePostgres(t, primary, func(cfg *Config) { cfg.Pool.Mode, cfg.Auth.Cache = pool.Transaction, 0 })
	for range 3 {
		execAlone(t, primary, "DROP ROLE IF EXISTS ann", "CREATE ROLE ann LOGIN PASSWORD 'a'")
		conn := connect(t, dsn(s.Addr(), "ann", "a", "postgres", ""))
		// leaves a server connection in the pool for the next login
		if got := value(t, conn, "SELECT 1::text"); got != "1" {
			t.Errorf("got %q", got)
		}
	}
}

// TestPostgresPasswordChanges checks that existing sessions survive a password change, and that only the new
// password works after cached lookups have expired. It also covers a change of the verifier type and the loss
// of all server connections.
func TestPostgresPasswordChanges(t *testing.T) {
	ctx := t.Context()
	primary := pgtest.StartCluster(t, pgtest.Options{HBA: "local all postgres trust\nlocal all all md5\nhost all all 127.0.0.1/32 md5\n"}).Primary()
	hba := writeFile(t, "host all all all md5\n")
	s := servePostgres(t, primary, func(cfg *Config) {
		cfg.Pool.Mode, cfg.Pool.Size, cfg.Pool.Wait, cfg.Auth.HBAFile = pool.Transaction, 4, testPatience, hba
	})
	login := func(password string) (*pgx.Conn, error) {
		return pgx.Connect(ctx, dsn(s.Addr(), pgtest.AppUser, password, pgtest.AppDatabase, ""))
	}
	old := []*pgx.Conn{connect(t, appDSN(s, "")), connect(t, appDSN(s, ""))}
	before := pgtest.Password(pgtest.AppUser)
	for _, step := range []struct{ encryption, password string }{
		{"scram-sha-256", "second"}, {"scram-sha-256", "second"}, {"md5", "third"}, {"scram-sha-256", "third"},
	} {
		change := fmt.Sprintf("SET password_encryption = '%s'; ALTER ROLE %s PASSWORD '%s'", step.encryption, pgtest.AppUser, step.password)
		if err := primary.Exec(ctx, "postgres", change); err != nil {
			t.Fatal(err)
		}
		// An open transaction holds the only existing connection.
		tx, err := old[0].Begin(ctx)
		if err != nil {
			t.Fatalf("%v: %v", step, err)
		}
		served := make(chan error, 1)
		go func() {
			_, err := old[1].Exec(ctx, "SELECT 1")
			served <- err
		}()
		if err := tx.Commit(ctx); err != nil {
			t.Error(err)
		}
		if err := <-served; err != nil {
			t.Errorf("%v: who is logged in got %v", step, err)
		}
		s.cluster.Connector.AccountsChanged()
		if step.password != before {
			if conn, err := login(before); err == nil {
				t.Errorf("%v: the old password lets in", step)
				conn.Close(ctx)
			}
		}
		// With no connection left, the old sessions wait until a client logs in with the new password.
		s.cluster.Pools.CloseIdle("h1")
		go func() {
			_, err := old[1].Exec(ctx, "SELECT 1")
			served <- err
		}()
		conn, err := login(step.password)
		if err != nil {
			t.Fatalf("%v: the new password: %v", step, err)
		}
		conn.Close(ctx)
		if err := <-served; err != nil {
			t.Errorf("%v: without a connection: %v", step, err)
		}
		before = step.password
	}
}
