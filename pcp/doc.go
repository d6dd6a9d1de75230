// Package pcp implements the operator API. Server serves it on each member, and Client calls it.
//
// The API has queries (GET), which change nothing, and commands (POST). The package makes no decisions of its
// own. A command that changes the cluster becomes a cluster.Command in the Raft log. The server first tries
// it with cluster.Apply on this member's copy of the cluster state, so an invalid command is rejected with
// its reason and changes nothing. Any member accepts such a command and forwards it to the leader.
//
// With ?all=1, pools and sessions are collected from all members over the watchdog's connections. Profile,
// reload, stop, test events and health check results apply only to the member that receives the request.
//
// A member is cut off if it has no connection to a majority of the members. It still responds to queries, but
// marks the response as possibly stale (see CutOff).
//
// # Authentication
//
// The Unix socket accepts root and the operating system user that pgproxy runs as (unix(7), SO_PEERCRED). TCP
// always uses TLS 1.3, with one of two methods:
//
//   - Mutual TLS (the ALPN protocol Protocol), with certificates derived from the secret that the members
//     share.
//   - The operator token, sent as "Authorization: Bearer" (RFC 6750). The server's certificate is derived
//     from the token, so a client that knows the token can verify the server. Other HTTP clients, which offer
//     http/1.1 or no ALPN protocol (RFC 7301), get the same certificate and also need the token.
//
// Both methods are only as strong as their secret, which should come from pgproxy keygen.
//
// # Endpoints
//
// The API is HTTP/1.1 with JSON bodies. docs/api.md lists the endpoints, and describes errors and streams.
//
// # Goroutines
//
//	name      owns            input     ends when
//	Run       both listeners  ctx       ctx is canceled
//	listener  one listener    network   ctx is canceled
//	handler   one connection  net/http  the client disconnects or ctx is canceled
package pcp
