// Package pool keeps authenticated connections to the PostgreSQL servers and hands each out to one caller at
// a time.
//
// These methods of [Pool] acquire and release connections. The others configure the pool or report
// statistics.
//
//	Acquire, AcquirePrimary  acquire a connection to a given server, or to the current primary
//	TryAcquire               acquires an idle connection without waiting
//	AcquireExact             acquires the connection that the caller used before
//	NewWaiter                creates a Waiter, which waits in the queue without a goroutine
//	Exchange                 replaces an unsuitable connection with another one
//	Ask                      borrows an idle connection for one of pgproxy's own queries
//	Release                  returns a connection to the pool; LeasedConn.Close closes it instead
//	Run                      follows changes of the cluster state and closes expired connections
//
// A [Request] describes the connection that a client needs. The pool opens connections by calling
// Deps.Connect. It does not deal with clients, sessions or event loops, does not choose servers, and does not
// parse statements. From package core it uses only the types that describe the state left in a connection
// and match it to a session. It resets a released connection unless the caller declares it clean.
//
// # Terms
//
//   - A connection is checked out from the time it is acquired until it is released or closed. The caller
//     that acquired it is its holder.
//   - A [Key] identifies interchangeable connections. It covers the database, the role, the startup
//     parameters and the server-side settings.
//   - A backend pool holds the connections to one server. A user pool is the part of it for one database,
//     user and route.
//   - A reservation counts against the pool's limits. Every open connection has one, and so does every login
//     that is running or about to start.
//   - A slot is a unit of the server's own connection limit, such as max_connections.
//   - A generation is a period in the life of a backend pool. Connections of an earlier generation are not
//     reused.
//
// # Waiting
//
// Three limits apply on each backend: pool.size for each database and user in transaction mode or
// with pool.bounded, max_connections of the first matching entry of `limits`, and that of the backend. Waiters are
// served in order of arrival, except that a waiter blocked by a limit does not hold up waiters to which that
// limit does not apply. The pool closes an idle connection with a different key if that frees capacity. A
// waiter for the primary keeps its position in the queue across failovers (await_primary.go). While clients keep
// giving up in a queue, its newest waiter is served first (departure.go). An urgent request passes the queue (urgent.go).
//
// The pool discovers the server's own limits from refused logins (server_refusal.go), and remembers that the
// server was full (ceiling.go). When the server is short of slots, the pool closes idle connections for the benefit of
// the server's other clients (slots.go).
//
// An address may lead to different servers over time, or for each connection (servers.go).
//
// # The lease on the primary
//
// Every connection to the primary belongs to a [PrimaryTerm]. A term is a period in which the cluster state
// names that server as the primary, on the same timeline, and this member holds or awaits a lease (rule S1 in
// docs/dev/safety.md). The connection itself checks the lease against the clock before each write and after
// each read. This gives two guarantees:
//
//   - Without a lease, no data is written and no received data is returned, even if the process was paused.
//   - When BarrierAcknowledged returns the ID of an operation, no connection of an earlier term is open.
//
// The expiry of a [TolerantLease] suspends the term. Its connections then stay open, and the pool hands out none.
//
// # Goroutines
//
//   - Pool.Run expires connections and ends the primary's term. It wakes up on changes of the cluster state
//     or the lease, on timers and on Pool.wake. It returns when its context is done and the goroutines below,
//     except the last, have ended.
//   - Pool.clean resets one released connection, or waits until a cancel request for it has finished. It
//     ends when the connection is idle or closed.
//   - backendPool.suspectIdle checks a server once after that server has closed a connection.
//   - backendPool.closeAndWait closes an idle connection after the server has refused a login for lack of
//     slots. It ends when the server has freed the slot.
//   - LeasedConn.awaitExit waits until the server has closed the connection of a departed client.
//   - Pool.warmOne opens one connection for pool.min. It ends when the connection is idle or closed.
//   - closeWithReset, called by Abandon, dials the server once to reset a lost connection. It ends when the
//     server responds or the kernel gives up after two minutes. Run does not wait for it.
//
// The pool owns a connection while it is idle or being reset. The holder owns it while it is checked out, but
// the pool may still close it if its backend is lost. Shared state is protected by the pool's mutex, which is
// never held during blocking I/O. Each transaction takes it to acquire and to release a connection, because the limits and
// the order of the queue apply across event loops. Nothing slow may therefore happen under it (lock.go).
package pool
