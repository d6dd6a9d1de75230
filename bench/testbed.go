package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

const (
	scale     = 10                        // scale factor for pgbench -i
	buffersMB = 384                       // shared_buffers of each server; holds all data that is read
	hugePages = 3 * (buffersMB + 128) / 2 // number of 2 MB pages for three servers
)

// A testbed holds the PostgreSQL servers and the options that all systems share.
type testbed struct {
	options
	*pgtest.Cluster
	hugePages bool   // true if shared_buffers uses huge pages
	verifier  string // SCRAM verifier of the application role
	// limitCPUs turns the servers' limits on or off. It is nil unless the case has the setup limitServers.
	limitCPUs func(on bool) error
}

func (b *testbed) startServers(ctx context.Context) (err error) {
	b.Cluster, err = pgtest.New(ctx, pgtest.Options{Standbys: 2, Settings: map[string]string{
		"max_connections":    "900", // enough for the idle sessions plus the pools of all other systems
		"shared_buffers":     fmt.Sprintf("%dMB", buffersMB),
		"huge_pages":         map[bool]string{true: "on", false: "off"}[b.hugePages],
		"max_wal_size":       "4GB",
		"checkpoint_timeout": "1h",
		"full_page_writes":   "off",
		"autovacuum":         "off",
		// Without query identifiers, pg_stat_statements does nothing. See countStatements.
		"shared_preload_libraries": "pg_stat_statements",
		"compute_query_id":         "off",
	}})
	return err
}

// schema creates the objects that the cases need in addition to pgbench's tables. The role "trusted" connects
// to the proxies without a password, to measure the cost of a connection without authentication. All other
// roles use SCRAM.
var schema = `SET ROLE app;
CREATE UNLOGGED TABLE bench_copy (line text);
CREATE TABLE bench_log (client int);
CREATE TABLE bench_beside (id int PRIMARY KEY, n int NOT NULL DEFAULT 0) WITH (fillfactor = 50);
INSERT INTO bench_beside SELECT generate_series(1, 1000);
CREATE FUNCTION bench_tenant(aid int) RETURNS text LANGUAGE plpgsql AS
	$$ BEGIN RETURN set_config('bench.tenant', (aid % 10)::text, false); END $$;
RESET ROLE;
CREATE ROLE trusted LOGIN IN ROLE app PASSWORD '` + pgtest.Password("trusted") + "'"

// fill creates the tables, runs pgproxy's setup-sql, and loads pgbench_accounts into the shared buffers of
// all servers.
func (b *testbed) fill(ctx context.Context) error {
	fmt.Fprintf(os.Stderr, "filling the database (scale %d)\n", scale)
	initialize := b.Primary().Command(ctx, "pgbench", "-i", "-q", "-s", strconv.Itoa(scale), pgtest.AppDatabase)
	initialize.Env = append(initialize.Env, "PGOPTIONS=-c role="+pgtest.AppUser)
	if out, err := initialize.CombinedOutput(); err != nil {
		return fmt.Errorf("run pgbench -i: %w: %s", err, out)
	}
	setup, err := exec.CommandContext(ctx, b.pgproxy, "setup-sql").Output()
	if err != nil {
		return fmt.Errorf("run pgproxy setup-sql: %w", err)
	}
	for _, script := range []struct{ database, sql string }{
		{pgtest.AppDatabase, schema},
		{pgtest.AppDatabase, string(setup)},
		{"postgres", string(setup)},
		{"postgres", "CREATE EXTENSION pg_stat_statements"},
	} {
		if err := b.Primary().Exec(ctx, script.database, script.sql); err != nil {
			return err
		}
	}
	const verifier = "SELECT rolpassword FROM pg_authid WHERE rolname = '" + pgtest.AppUser + "'"
	if b.verifier, err = b.Primary().QueryValue(ctx, "postgres", verifier); err != nil {
		return err
	}
	if err := b.WaitForCatchup(ctx); err != nil { // A proxy may look up a role on a standby.
		return err
	}
	// Use an index scan, because a sequential scan of a large table does not keep its pages in shared
	// buffers.
	const read = `SET enable_seqscan = off;
		SELECT count(abalance) FROM (SELECT abalance FROM pgbench_accounts ORDER BY aid OFFSET 0) t`
	for _, s := range b.Servers {
		if _, err := s.QueryValue(ctx, pgtest.AppDatabase, read); err != nil {
			return err
		}
	}
	return nil
}

// set changes a setting of all servers.
func (b *testbed) set(ctx context.Context, assignment string) (err error) {
	for _, s := range b.Servers {
		err = errors.Join(err, s.Exec(ctx, "postgres", "ALTER SYSTEM SET "+assignment), s.Exec(ctx, "postgres", "SELECT pg_reload_conf()"))
	}
	return err
}

// addHugePages asks the kernel to reserve n more huge pages, or to release some if n is negative. It reports
// whether that succeeded.
//
// With ordinary pages, each new server process takes about 100,000 page faults to map the shared buffers.
// That would penalize systems that use more server processes.
func addHugePages(n int) bool {
	const file = "/proc/sys/vm/nr_hugepages"
	content, _ := os.ReadFile(file)
	before := strings.TrimSpace(string(content))
	pages, _ := strconv.Atoi(before)
	wanted := strconv.Itoa(pages + n)
	_ = os.WriteFile(file, []byte(wanted), 0) // Without permission, the value stays unchanged.
	if content, _ = os.ReadFile(file); strings.TrimSpace(string(content)) == wanted {
		return true
	}
	_ = os.WriteFile(file, []byte(before), 0) // Undo a partial reservation.
	return false
}
