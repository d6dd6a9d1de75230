// Package conversion tests package pgupgrade with real servers of several versions, without a cluster. It compares the
// rehearsal with pg_upgrade itself. make test-all PART=conversion provides the versions and runs it.
package conversion
