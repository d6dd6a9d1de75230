// Package proxy is the data path: it runs the sessions of clients on server connections
// from its pools.
//
// It does not decide which server is the primary or whether one is up (it follows
// the cluster's State), what a statement is (package lb), or what a session does
// with a message (package session, which has no I/O). Clients come authenticated from
// package admission, and package backend logs in on the servers. Server.Run drives it;
// cmd/pgproxy makes it.
//
// A client passes through the files in this order: admit; session_start, session_input, session_attach with
// server connections from package pool, session_output, session_end; or replication. One that only carries a
// CancelRequest goes to cancel, with cancel_limiter and cancel_syncrep.
//
// Specification: PostgreSQL manual, chapter "Frontend/Backend Protocol"; where it is
// silent, PostgreSQL's postmaster.c, auth.c and libpq's fe-connect.c.
//
// # Goroutines
//
//	name                owner of                      fed by                       ends when
//	Server.Run          the stop of all others, the   its context, a timer         all others have ended
//	                    lookups of consoleRoles
//	eventLoop.Run       the listeners it watches, the epoll, Post                  after the last session
//	                    startups and the reading of
//	                    its clients and servers
//	Server.session      the beginning of a session    its startup                  its session has begun; with replication,
//	                    that has to wait for a server                              its end
//	attach, endLinger,  one step of a session that    the session's core           the step is done; the session waits
//	awaitSamples,       may wait                                                   for them
//	checkShutdown,
//	closeUnsuitable,
//	holdsVacuum
//	shownRounds.run     the questions about one       sessions that move from it   no session asks
//	                    standby                       to the primary
//	awaitClientClose    the connection of a client    the end of its session       the client has closed it, or after
//	                    that still sends                                           lingerTime; the session waits for it
//	serveReplication    one direction of a            the client's bytes           either side is gone
//	                    replication client
//	serveConsole        a client of PgBouncer's       its messages                 it leaves, is killed, or pgproxy stops
//	                    console
//	stallWatch.run      the CPU time of the loops     a timer                      after the last session
//	databaseStats.run   the counters of a minute ago  a timer                      after the last session
//	sessions.run        the routing, the drain of a   Cluster.Changed, the lease,  after the last session
//	                    switchover                    observations, reloads, a
//	                                                  timer for the lease's end
//	sessions.enforce    the sweep over the sessions,  a timer, setLimits           after the last session
//	                    what it knows of each
//	sessions.act        one cancel or end of a        the sweep                    it is done; enforce waits
//	                    session beyond its limits
//	loginLog.run        the log's lines on clients    logins and the ends of       after the last session
//	                                                  sessions
//	catalogs.run        who reads each catalog        sessions that miss one       after the last session
//	limitMemory         which catalogs are dropped    a timer, larger catalogs     catalogs.run ends
//	ddlWatch.run        one connection for each       databases in use, the        after the last session
//	                    database, which listens       event trigger's word
//	                    for DDL
//	listeners.run       one connection for each       sessions that listen,        after the last session
//	                    database, which listens       notifications
//	                    for clients
//
// Package pool has goroutines of its own. A server connection belongs to it while it is idle or
// reset, and to the session while it is lent; only the cancel registry reads its key meanwhile.
//
// # Event loops
//
// A client and its server connections are watched by an event loop (admit.go,
// session_input.go, session_output.go, socket.go). A login whose role is known, and a session whose initial parameters and
// catalog are, begin there without anybody else. Nothing blocks: a session's lock is held while its
// sockets are read and written. Whatever may wait (a TLS handshake, the auth query, the hashing of a
// password, a connection that must be opened, a sample, a probe) is done by a goroutine. A server
// connection goes from loop to loop with the sessions that have it.
//
// Only a replication client leaves its loop: it has a server connection of its own, and goroutines
// copy their bytes.
//
// # Server connections
//
// Package pool lends them, bounds their number, serves who waits in order, and closes those to a
// primary with the lease. A session waits in its queue without a goroutine: its loop is told when it is
// served (session_attach.go). The connections that package backend opens by itself, for the auth
// query and the catalogs, are under the same lease. Not under it are CancelRequests, which carry no
// statement, and package health.
//
// Everything that several goroutines use is behind a mutex (cancelRegistry,
// the session's mu) that is never held across I/O that blocks,
// immutable (client once its session has begun, but for requested and served; routing; cluster.State),
// or made of atomics (catalogOf, userLastWrite, the counters).
package proxy
