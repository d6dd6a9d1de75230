package pgtest

import (
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// Major returns the major version of the PostgreSQL that the tests use.
func Major(t testing.TB) int {
	t.Helper()
	bin, err := pgserver.FindBinaries()
	if err != nil {
		t.Fatal(err)
	}
	return bin.Major
}

// Since marks a test of a feature that the given major version has added, and skips it on earlier versions.
// make test-versions must select the test.
func Since(t testing.TB, major int) {
	t.Helper()
	if Major(t) < major {
		t.Skipf("needs PostgreSQL %d: make test-all PART=more-versions has it", major)
	}
}
