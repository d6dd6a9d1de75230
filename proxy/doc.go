// Package proxy is the data path of pgproxy. It runs client sessions on pooled server connections.
//
// Other packages make the decisions. The cluster state says which server is the primary and which servers are
// up. Package lb classifies statements, and package core decides, without doing any I/O, how to handle
// each message. Package admission authenticates clients, and package backend logs in to the servers.
// cmd/pgproxy creates a [Server] and calls [Server.Run].
//
// A client passes through the files in this order: client_route.go, client_admit.go, session_start.go,
// session_input.go, session_attach.go, session_output.go and session_end.go. A replication client goes from client_admit.go to
// client_replication.go. session_departure.go has the rules for a client that leaves before it has its responses.
//
// # Owners
//
// The first word of a file's name says whose code it holds.
//
//	server*      [Server]: the process, with its listeners, routes, event loops and limit on clients
//	upstream*    [Upstream]: the sessions of one cluster, with their limits, pauses and metrics
//	client*      one client connection, before and apart from its session
//	session*     one session; read_only* has the rules for read-only sessions
//	console*     the PgBouncer console
//	config*      the configuration and its reload
//	event_loop*  the event loops; socket* has their sockets
//
// The state that sessions share is in the packages below internal. upstream.Cluster owns what exists once per
// cluster, and upstream.Database what exists once per database. They are built from the packages catalog,
// listen, consistency, cancel and stats.
//
// The protocol is specified in the PostgreSQL manual, chapter "Frontend/Backend Protocol". For details that
// the manual omits, this package follows postmaster.c, auth.c and libpq's fe-connect.c.
//
// # Terms
//
//   - The session core, or core, is a session's protocol state machine, core.Core.
//   - A slot is one of the core's two places for a server connection, Primary and Standby.
//   - A term (pool.PrimaryTerm) is a period in which one server is the primary and this member holds the
//     lease on it.
//   - A sample is a reading of the WAL positions of all servers. Samples are taken in numbered rounds.
//
// # Goroutines
//
//	name                   task                             triggered by               ends
//	Server.Run             stops all other goroutines       its context                after all others
//	Upstream.serve         refreshes consoleRoles, stops    its context, a timer       after the cluster's last
//	                       the goroutines of one cluster                               session
//	endWithin              ends the sessions whose route    a reload                   within listen.drain
//	                       has changed
//	eventLoop.Run          accepts clients, runs startups,  epoll, Post                after the last session
//	                       reads and writes sockets
//	Server.serveClient     starts a session that has to     authentication             when the session has begun
//	                       wait for a server
//	clientSession.spawn    runs one blocking step, such as  the session's core         when the step is done; the
//	                       attach, awaitSamples, endLinger,                            session waits for it
//	                       checkShutdown or examineLoss
//	awaitClientClose       discards a client's last input   the end of its session     on close or after lingerTime;
//	                                                                                   the session waits for it
//	serveReplication       copies a replication stream,     data from either side      when both sides have closed
//	                       one goroutine per direction
//	serveConsole           serves one client of the         the client's messages      on disconnect, kill or
//	                       PgBouncer console                                           shutdown
//	Server.scaleLoops      moves sessions between loops     a timer                    after the last session
//	stallWatch.run         samples the loops' CPU time      a timer                    after the last session
//	Server.watchPeers      ends connections to dead peers   a timer                    after the last session
//	upstream.Cluster.Run   updates the routing, announces   cluster state, lease,      after the last session
//	                       pauses and switchover drains     probes, reloads, a timer
//	enforceLimits          checks sessions for timeouts     a timer, setLimits         after the last session
//	handleViolation        cancels one statement or ends    enforceLimits              when done; enforceLimits
//	                       one session                                                 waits for it
//	notifyCommitWaits      explains waiting commits         a timer                    after the last session
//	relieveStandbys        moves reads from the queue of    a timer, while the pool    after the last session
//	                       a full standby                   has a queue
//
// The packages below have their own goroutines. The pool owns a server connection while it is idle or being reset. A
// session owns it from acquire to release, and during that time only cancel requests and signals
// (session_signal.go) also read its cancel key.
//
// # Event loops
//
// An event loop serves a client and its server connections (client_admit.go, session_input.go, session_output.go,
// socket.go). If the client's role, the initial parameters and the catalog are cached, the login and the
// start of the session need no other goroutine. A loop never blocks, so it can hold a session's lock while it
// reads and writes the session's sockets. Anything that may block runs in a goroutine: a TLS handshake, the
// auth query, password hashing, opening a connection, and waiting for a sample or a probe. A server
// connection moves to the loop of the session that acquires it. Sessions move when the number of loops in use
// changes (event_loop_scaling.go, session_loop.go).
//
// Replication clients and console clients leave their event loop after authentication and are served by
// goroutines. A replication client has a dedicated server connection.
//
// # Server connections
//
// Package pool hands out server connections, limits their number, serves waiting sessions in order, and
// closes the connections to the primary when the lease ends. A session waits in the pool's queue without a
// goroutine, and the pool posts a task to its loop when a connection is available (session_attach.go). The
// lease also covers the connections that package backend opens for the auth query and the catalogs. It does
// not cover CancelRequests, which carry no statement, or the probes of package health.
//
// # Shared data
//
// Data that several goroutines use is protected in one of three ways:
//
//   - by a mutex that is never held during blocking I/O (cancel.Registry, clientSession.mu);
//   - by being immutable (upstream.Routing, cluster.State, and client after its session has begun, except for
//     loop, poolRequest and lastServer);
//   - by atomics (catalog.Entry, consistency.LastWrite, the counters).
package proxy
