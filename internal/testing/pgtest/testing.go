package pgtest

import (
	"context"
	"os"
	"testing"
)

// logTail is the number of lines of each server log that a failed test prints.
const logTail = 40

// StartCluster starts a cluster for the duration of the test. If the test fails, it prints the last lines of
// the server logs.
func StartCluster(t testing.TB, o Options) *Cluster {
	t.Helper()
	c, err := New(t.Context(), o)
	if err != nil {
		t.Fatalf("start PostgreSQL cluster: %v", err)
	}
	t.Cleanup(func() {
		if t.Failed() || t.Skipped() { // package late skips a test that will be retried
			for _, s := range c.Servers {
				t.Logf("log of server %s:\n%s", s.Name, s.LogTail(logTail))
			}
		}
		if err := c.Close(context.Background()); err != nil {
			t.Errorf("close PostgreSQL cluster: %v", err)
		}
	})
	return c
}

// FreePort reserves a port until the end of the test.
func FreePort(t testing.TB) *Port {
	t.Helper()
	p, err := ReservePort()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Release)
	return p
}

// Long marks a test that takes minutes, and skips it under -short. make test-all runs such tests.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("long: make test-all has it")
	}
}

// Timed reports whether a test must check its targets for elapsed time and CPU time. These are not promises of the
// product, and a busy machine misses them, so only make bench OF=targets asks for them.
func Timed() bool { return os.Getenv("PGPROXY_TEST_TIMED") != "" }
