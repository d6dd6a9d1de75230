// Package local is the PostgreSQL server on this host: its paths, the connections to it, its programs and its files.
// It starts and stops the server when it is told to. It does not know the cluster state, and decides nothing.
//
// Goroutines:
//
//	name       owns      driven by                ends when
//	login      nothing   a query, one at a time   the server responds; at most 10 s
//	pg_ctl     nothing   Server.Start             pg_ctl exits, possibly after the agent has stopped
package local
