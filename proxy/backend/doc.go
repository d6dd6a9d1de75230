// Package backend connects to the PostgreSQL servers. It logs in on behalf of clients, sends CancelRequests,
// and queries roles, databases and schemas as the monitor role (monitor.user).
//
// These are the main methods of [Connector]:
//
//	LogIn        logs a client in, even if its role or database has been renamed
//	Cancel       sends a CancelRequest
//	Role         runs the auth query
//	Access       looks up a role and a database, and whether the role may connect to it
//	Catalog      loads the catalog of a database for package lb
//	OpenMonitor  opens a connection as the monitor role, for the caller's own queries
//	ProbeConfig  returns the connection settings for health checks
//
// A connection opened for a client belongs to the caller. The package does not deal with pools, sessions or
// event loops. The cluster state determines which server is the primary. A [Term] determines whether this
// member may use that server, and guards the connections to it.
//
// The package follows the sections "Message Flow" and "SSL Session Encryption" of the PostgreSQL manual, and
// libpq's fe-connect.c for anything that they do not specify. Data that a server sends before it has been
// authenticated is not trusted (CVE-2021-23222, CVE-2024-10977).
//
// # Goroutines
//
// accountQueries.run owns the monitor connection that looks up the role and database of each login. It runs
// only while lookups are pending, and Close waits for it.
//
// All other code runs in the caller's goroutine. Rules are immutable. Cached data is protected by mutexes,
// which are never held during I/O.
package backend
