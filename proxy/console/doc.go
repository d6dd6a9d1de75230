// Package console emulates the SHOW commands of PgBouncer's admin console, so that existing exporters,
// dashboards and scripts keep working.
//
// It speaks the PostgreSQL protocol to an authenticated client and returns the same columns as PgBouncer 1.26
// (columns.txt). A [Source] provides the rows. The console is read-only: it rejects an administrative command
// with an error that names the pgproxy equivalent.
//
// [Serve] starts no goroutines. It returns when the client disconnects or the connection fails.
package console
