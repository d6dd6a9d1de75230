// Package pgtest runs real PostgreSQL servers for tests and benchmarks: a single server, or a primary with
// streaming standbys. Each server listens on 127.0.0.1 and on its own Unix socket.
//
// The package runs the postgres binary directly instead of through pg_ctl. The server is therefore a child
// that dies with this process (Pdeathsig), and its exit is noticed immediately. If this process runs as root,
// the servers run as the user postgres. Package pgserver creates the data directories. Each run removes the
// files and processes that a killed run left behind.
//
// The package never promotes, rewinds or reconfigures a server on its own, because that is what its callers
// test. It works only on Linux.
//
// Each running server has one goroutine, which starts the child process and waits for it. The goroutine is
// locked to its thread, because Pdeathsig is tied to the parent thread.
package pgtest
