package pgtest

import (
	"context"
	"testing"
)

// logTail is how many lines of each server's log a failed test shows.
const logTail = 40

// StartCluster makes a cluster that lives as long as the test. When the test
// fails, the ends of the servers' logs are shown.
func StartCluster(t testing.TB, o Options) *Cluster {
	t.Helper()
	c, err := New(t.Context(), o)
	if err != nil {
		t.Fatalf("start PostgreSQL cluster: %v", err)
	}
	t.Cleanup(func() {
		if t.Failed() || t.Skipped() { // package late skips what is tried again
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

// Long leaves a test that takes minutes to make test-all: -short skips it, and the run names it at its end.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("long: make test-all has it")
	}
}
