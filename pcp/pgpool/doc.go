// Package pgpool lets pgpool-II's pcp_* tools query and control pgproxy.
//
// It implements the server side of pgpool-II's PCP protocol. Each request is translated into calls of the
// operator API in package pcp, under the name of the user who logged in. That package does the validation and
// records the events. A node ID is the index of a backend, as in SHOW pool_nodes.
//
// # Protocol
//
// A message consists of a type byte, a four-byte length that includes itself but not the type, and
// zero-terminated strings. The client requests a salt (M), authenticates with a password digest (R), sends
// its requests one at a time, and disconnects (X). Nothing is encrypted.
//
// # Goroutines
//
//	name       owns            input       ends when
//	Run        the listener    network     ctx is canceled
//	serveConn  one connection  its client  the client disconnects or times out, or ctx is canceled
package pgpool
