// Package regress checks that PostgreSQL's regression suite produces the same output through pgproxy in
// transaction mode as on a direct connection, except for the differences listed in docs/compatibility.md. The
// two runs are compared with each other, not with the suite's expected files.
//
// scripts/regression-suite.sh downloads the suite. make test-all PART=regress downloads it and runs the test.
package regress
