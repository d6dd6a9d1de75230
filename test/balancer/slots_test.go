package balancer

import (
	"strconv"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestOneConnectionWithoutClients checks that a pgproxy keeps one connection to each server after its clients
// have left, and that it then does not use what it knew about a schema that has changed in the meantime.
func TestOneConnectionWithoutClients(t *testing.T) {
	t.Parallel()
	c := pgtest.StartCluster(t, pgtest.Options{Standbys: 1})
	must(t, c.Primary().Exec(t.Context(), "postgres", "CREATE DATABASE other OWNER "+pgtest.AppUser))
	direct := connect(t, c.Primary().Port, "127.0.0.1", "")
	const define = "CREATE OR REPLACE FUNCTION f() RETURNS bool STABLE LANGUAGE sql AS "
	value(t, direct, define+"'SELECT false'; CREATE TABLE t AS SELECT 1 AS a")
	p := proxytest.StartWith(t, binary, c, proxytest.Options{Watched: true, Sections: "pool: {mode: transaction, idle: 1m}\n"})
	proxytest.SetUp(t, binary, c, "other")
	monitorConns := func(s *pgtest.Server) int {
		text, err := s.QueryValue(t.Context(), "postgres", "SELECT count(*) FROM pg_stat_activity WHERE usename = '"+pgtest.MonitorUser+"'")
		must(t, err)
		n, err := strconv.Atoi(text)
		must(t, err)
		return n
	}

	conn, other := connect(t, p.Port, "127.0.0.1", ""), connect(t, p.Port, "127.0.0.1", "dbname=other")
	value(t, other, "CREATE TABLE u ()")
	await.True(t, "f runs on the standby", func() bool {
		value(t, conn, "SELECT f()")
		return value(t, conn, "SHOW pgproxy_route") != "primary"
	})
	_, err := conn.Prepare(t.Context(), "all", "SELECT * FROM t", nil)
	must(t, err)
	onlyRow(t, conn.ExecPrepared(t.Context(), "all", nil, nil, nil))
	if primary, standby := monitorConns(c.Primary()), monitorConns(c.Standbys()[0]); primary < 5 || standby < 2 {
		t.Fatalf("with clients, the monitor role has only %d and %d connections", primary, standby)
	}
	must(t, conn.Close(t.Context()))
	must(t, other.Close(t.Context()))
	for _, s := range c.Servers {
		await.True(t, "one connection to "+s.Name+" is left", func() bool { return monitorConns(s) == 1 })
	}

	// f now depends on the server, so it must run on the primary. No connection is listening for this change.
	value(t, direct, define+"'SELECT pg_is_in_recovery()'; ALTER TABLE t ADD b int")
	must(t, c.WaitForCatchup(t.Context()))
	conn = connect(t, p.Port, "127.0.0.1", "")
	if value(t, conn, "SELECT f()") != "f" {
		t.Error("f ran on the standby, by the verdict on its old definition")
	}
	_, err = conn.Prepare(t.Context(), "all", "SELECT * FROM t", nil)
	must(t, err)
	if row := onlyRow(t, conn.ExecPrepared(t.Context(), "all", nil, nil, nil)); len(row) != 2 {
		t.Errorf("the prepared statement returns %d columns, want 2", len(row))
	}
	await.True(t, "reads return to the standby", func() bool {
		value(t, conn, "SELECT abs(a) FROM t")
		return value(t, conn, "SHOW pgproxy_route") != "primary"
	})
}

// TestLastSlotGoesToClient checks that a client is served if the primary has only one free slot, which pgproxy's own
// connections take first.
func TestLastSlotGoesToClient(t *testing.T) {
	t.Parallel()
	c := pgtest.StartCluster(t, pgtest.Options{Settings: map[string]string{"max_connections": "12"}})
	p := proxytest.StartWith(t, binary, c, proxytest.Options{Watched: true, Sections: "pool: {mode: transaction, wait: 1m}\n"})
	var others []*pgconn.PgConn
	await.True(t, "other clients and the health check fill the primary", func() bool {
		if conn, err := dial(t, c.Primary().Port, "127.0.0.1", ""); err == nil {
			others = append(others, conn)
		}
		return len(others) > 0 && value(t, others[0], `SELECT count(*) FILTER (WHERE usename = current_user) + 1 =
			current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int FROM pg_stat_activity`) == "t"
	})
	must(t, others[0].Close(t.Context()))
	await.True(t, "the slot is free", func() bool {
		return value(t, others[1], "SELECT count(*) FROM pg_stat_activity WHERE usename = current_user") == strconv.Itoa(len(others)-1)
	})
	conn := connect(t, p.Port, "127.0.0.1", "")
	value(t, conn, "CREATE TABLE t (n int)")
	value(t, conn, "INSERT INTO t VALUES (abs(1))")
}
