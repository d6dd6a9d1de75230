// Package pgprobe maintains a persistent connection to a PostgreSQL server, and runs one query at a time on
// it.
//
// A query stays pending after its caller has timed out. To distinguish a dead server from a slow one, the
// caller can then check how long the query has been pending, whether the server's kernel has acknowledged it,
// and what the server process is doing. None of these checks makes the server start a new process.
//
// Each query is preceded by an empty query. The server process responds to that one regardless of locks,
// which shows that it is alive however long the real query takes.
//
// Each Conn has one goroutine that owns the pgconn connection, and a second one while it is idle. Both end
// with the connection.
package pgprobe
