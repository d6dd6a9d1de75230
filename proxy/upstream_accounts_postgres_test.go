package proxy

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/notify"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/proxy/pool"
)

const whoAndWhere = "session_user || ' in ' || current_database()"

func newPooledLeased(t *testing.T, standbys int) *leased {
	return newLeased(t, standbys, func(cfg *Config, _ *Server) { cfg.Balance.Mode, cfg.Pool.Mode = "off", pool.Transaction })
}

func createRole(name string) string { return "CREATE ROLE " + name + " LOGIN PASSWORD 'secret'" }

func (l *leased) clientAs(user, database string) *pgx.Conn {
	return connect(l.t, dsn(l.Addr(), user, "secret", database, ""))
}

// wantReplaced checks that the session is ended although it sends nothing.
func wantReplaced(t *testing.T, conn *pgx.Conn) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testPatience)
	defer cancel()
	_, err := conn.WaitForNotification(ctx)
	contains(t, err, backend.ErrAccountReplaced.Message)
}

func wantAccount(t *testing.T, conn *pgx.Conn, want string) {
	t.Helper()
	if got := value(t, conn, whoAndWhere); got != want {
		t.Errorf("the session runs as %s, want %s", got, want)
	}
}

// TestAccountsInAnotherSystem moves the primary's address to a cluster that gave the same OIDs to other objects.
func TestAccountsInAnotherSystem(t *testing.T) {
	l := newPooledLeased(t, 0)
	fresh := pgtest.Options{Fresh: true, Settings: map[string]string{"autovacuum": "off"}} // ANALYZE can use up OIDs
	first, second := pgtest.StartCluster(t, fresh).Primary(), pgtest.StartCluster(t, fresh).Primary()
	execAlone(t, first, lookupSQL, createRole("same"), createRole("plain"), createRole("boss"), "CREATE DATABASE one")
	execAlone(t, second, lookupSQL, createRole("same"), createRole("boss"), createRole("plain"), "CREATE DATABASE two")
	verifier, err := first.QueryValue(t.Context(), "postgres", "SELECT rolpassword FROM pg_authid WHERE rolname = 'same'")
	if err != nil {
		t.Fatal(err)
	}
	execAlone(t, second, "ALTER ROLE same PASSWORD '"+verifier+"'")
	moveTo := func(s *pgtest.Server) {
		text, err := s.QueryValue(t.Context(), "postgres", "SELECT system_identifier::text FROM pg_control_system()")
		if err != nil {
			t.Fatal(err)
		}
		id, _ := strconv.ParseInt(text, 10, 64)
		l.change(func(state *cluster.State) { state.Backends[0].Address, state.SystemID = s.Address(), uint64(id) })
	}
	moveTo(first)
	same, role, database := l.clientAs("same", "postgres"), l.clientAs("plain", "postgres"), l.clientAs("same", "one")
	if _, err := database.Exec(t.Context(), "LISTEN news"); err != nil {
		t.Fatal(err)
	}
	// A login must refuse the other database by itself, because it may precede the check of all sessions.
	late := l.all()[2].client.login()

	moveTo(second)
	wantReplaced(t, role)
	wantAccount(t, same, "same in postgres")
	if _, err := database.Exec(t.Context(), "SELECT 1"); err == nil || !database.IsClosed() {
		t.Errorf("the session in the missing database: error %v, closed %t, want it closed", err, database.IsClosed())
	}
	_, err = l.cluster.Connector.LogIn(t.Context(), l.State().Backends[0], nil, &late.Identity)
	contains(t, err, backend.ErrAccountReplaced.Message)
	wantAccount(t, l.clientAs("plain", "two"), "plain in two")
}

// TestAccountsOnAnotherTimeline fails over to a standby that lacks a role and a database, and reuses their OIDs.
func TestAccountsOnAnotherTimeline(t *testing.T) {
	l := newPooledLeased(t, 1)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	old, next := l.pg.Server("h1"), l.pg.Server("h2")
	execAlone(t, old, createRole("same"), createRole("before"), createRole("after"))
	before := l.clientAs("before", "postgres")
	execAlone(t, old, "ALTER ROLE before RENAME TO renamed_before")
	must(l.pg.WaitForCatchup(t.Context()))
	must(next.Promote(t.Context()))
	fork, err := cluster.ParseLSN(l.ask("h2", "SELECT pg_last_wal_replay_lsn()::text"))
	must(err)
	execAlone(t, next, createRole("boss"), "CREATE DATABASE secrets")
	// The promoted server has skipped the OIDs that the old one had reserved.
	const oids = "SELECT '%s'::regrole::oid || ' ' || oid FROM pg_database WHERE datname = '%s'"
	execAlone(t, old, "DO $$BEGIN WHILE lo_create(0)::int + 1 < "+l.ask("h2", "SELECT 'boss'::regrole::oid::text")+" LOOP END LOOP; END$$",
		createRole("lost"), "CREATE DATABASE lost")
	if got, want := l.ask("h1", fmt.Sprintf(oids, "lost", "lost")), l.ask("h2", fmt.Sprintf(oids, "boss", "secrets")); got != want {
		t.Fatalf("the lost objects have the OIDs %s, want %s", got, want)
	}
	same, after := l.clientAs("same", "postgres"), l.clientAs("after", "postgres")
	role, database := l.clientAs("lost", "postgres"), l.clientAs("same", "lost")

	l.begin(1, cluster.Failover, cluster.PhaseBarrier)
	l.change(func(s *cluster.State) { s.History = []cluster.Fork{{Timeline: 1, End: fork}} })
	l.adopt("h2", 2)
	wantReplaced(t, role)
	wantReplaced(t, database)
	execAlone(t, next, "ALTER ROLE after RENAME TO renamed_after")
	wantAccount(t, same, "same in postgres")
	wantAccount(t, before, "renamed_before in postgres")
	wantAccount(t, after, "renamed_after in postgres")
}

// TestAccountsInRestoredSnapshot restores the primary's files in place, and reuses the OID of a lost database.
func TestAccountsInRestoredSnapshot(t *testing.T) {
	var started atomic.Int64
	var probed notify.Notifier
	l := newLeased(t, 0, func(cfg *Config, s *Server) {
		cfg.Balance.Mode, cfg.Pool.Mode = "off", pool.Transaction
		if s != nil {
			s.cluster.ObservationsChanged = probed.Next
			s.cluster.Observations = func() map[string]cluster.Observation {
				at := started.Load()
				return map[string]cluster.Observation{"h1": {Ready: at != 0, PostmasterAt: time.UnixMicro(at)}}
			}
		}
	})
	server, snapshot := l.pg.Primary(), l.pg.Primary().DataDir+".snapshot"
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	execAlone(t, server, createRole("same"), "ALTER SYSTEM SET autovacuum = off")
	must(server.Stop(t.Context(), pgtest.StopFast))
	must(pgserver.CopyData(t.Context(), server.DataDir, snapshot))
	must(server.Start(t.Context()))
	l.change(func(*cluster.State) {})
	execAlone(t, server, "CREATE DATABASE lost")
	same, lost := l.clientAs("same", "postgres"), l.clientAs("same", "lost")
	sessions := l.all()
	login := sessions[len(sessions)-1].client.login()

	must(server.Stop(t.Context(), pgtest.StopImmediate))
	must(os.RemoveAll(server.DataDir))
	must(os.Rename(snapshot, server.DataDir))
	must(server.Start(t.Context()))
	execAlone(t, server, "CREATE DATABASE secrets", "SELECT pg_switch_wal()")
	if got, want := l.ask("h1", "SELECT oid::text FROM pg_database WHERE datname = 'secrets'"), fmt.Sprint(login.Account.Database); got != want {
		t.Fatalf("the new database has the OID %s, want %s", got, want)
	}
	_, err := l.cluster.Connector.LogIn(t.Context(), l.State().Backends[0], nil, &login.Identity)
	contains(t, err, backend.ErrAccountReplaced.Message)

	at, err := strconv.ParseInt(l.ask("h1", "SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::int8::text"), 10, 64)
	must(err)
	started.Store(at)
	probed.Notify()
	wantReplaced(t, lost)
	execAlone(t, server, "ALTER ROLE same RENAME TO renamed")
	wantAccount(t, same, "renamed in postgres")
}

// TestAccountsWithoutWALFunctions checks that a session follows a rename on a server that reports no WAL positions.
func TestAccountsWithoutWALFunctions(t *testing.T) {
	l := newPooledLeased(t, 0)
	execAlone(t, l.pg.Primary(), createRole("first"))
	l.clientAs("first", "postgres").Close(t.Context()) // opens the connection for lookups while the function still works
	execAlone(t, l.pg.Primary(), createRole("before"), "REVOKE EXECUTE ON FUNCTION pg_current_wal_insert_lsn FROM PUBLIC", "ALTER FUNCTION pg_current_wal_insert_lsn RENAME TO hidden")
	l.clientAs("before", "postgres")
	execAlone(t, l.pg.Primary(), "ALTER ROLE before RENAME TO renamed")
	term, err := l.cluster.Pools.Term(l.State().Backends[0])
	if err != nil {
		t.Fatal(err)
	}
	sessions := l.all()
	before := sessions[slices.IndexFunc(sessions, func(s *clientSession) bool { return s.client.User == "before" })]
	conn, err := l.cluster.Connector.LogIn(t.Context(), l.State().Backends[0], term, &before.client.login().Identity)
	if err != nil {
		t.Fatalf("login after the rename: %v, want success", err)
	}
	_ = conn.Close()
}
