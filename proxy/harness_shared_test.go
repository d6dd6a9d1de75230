package proxy

import (
	"context"
	"log"
	"os"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// sharedPostgres is the server of newShared, or nil before its first use.
var sharedPostgres *pgtest.Cluster

func TestMain(m *testing.M) {
	if err := os.Setenv(movesVariable, "5ms"); err != nil {
		log.Fatal(err)
	}
	m.Run()
	if sharedPostgres != nil {
		if err := sharedPostgres.Close(context.Background()); err != nil {
			log.Fatal(err)
		}
	}
}

// newShared is newLeased without standbys, on a PostgreSQL server that tests use one after the other. Each call
// recreates the database app and ends its sessions. A test that changes anything outside that database, such as a
// role, or that stops the server, must use newLeased.
func newShared(t *testing.T, change func(*Config, *Server)) *leased {
	t.Helper()
	prepare := []string{"DROP DATABASE app WITH (FORCE)", "CREATE DATABASE app OWNER app"}
	if sharedPostgres == nil {
		pg, err := pgtest.New(t.Context(), pgtest.Options{})
		if err != nil {
			t.Fatalf("start the shared server: %v", err)
		}
		sharedPostgres, prepare = pg, []string{lookupSQL}
	}
	primary := sharedPostgres.Primary()
	t.Cleanup(func() {
		if t.Failed() || t.Skipped() { // package late skips a test that will be retried
			t.Logf("log of the shared server:\n%s", primary.LogTail(40))
		}
	})
	for _, sql := range prepare {
		if err := primary.Exec(t.Context(), "postgres", sql); err != nil {
			t.Fatal(err)
		}
	}
	return leaseCluster(t, sharedPostgres, change)
}
