// Package regress holds the test that PostgreSQL's own regression suite sees the same
// through pgproxy in transaction mode as directly, but for what docs/compatibility.md
// names. The two runs are compared with each other, not with the suite's expected files.
//
// scripts/regression-suite.sh fetches the suite; make test-regress does both.
package regress
