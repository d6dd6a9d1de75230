// Package clients runs clients of pgx, node-postgres, psycopg and psql through failovers and switchovers of a
// cluster in network namespaces. It checks the errors, pauses and data that the clients observe.
//
// Each client keeps one connection to the virtual IP and repeats one behavior: autocommit reads, autocommit
// writes, transactions that are retried after SQLSTATE 40001, or LISTEN. Each client is written the way a
// user of its driver would write it. All clients report Events as lines of JSON, so the same checks apply to
// all drivers.
//
// The same clients can run against pgpool-II, set up on its own host like the example cluster in its manual.
// This package only kills primaries. test/failover covers the loss of a pgproxy that holds client
// connections.
//
// The package starts one goroutine for each pgx or psql client, and one for the output of each child process.
// They all end with the run.
package clients
