// Package pcp implements the operator API. Server serves it on each member, and Client calls it.
//
// The API has queries (GET), which change nothing, and commands (POST). The package makes no decisions of its
// own. A command that changes the cluster becomes a cluster.Command in the Raft log. The server first tries
// it with cluster.Apply on this member's copy of the cluster state, so an invalid command is rejected with
// its reason and changes nothing. Any member accepts such a command and forwards it to the leader.
//
// With ?all=1, pools and sessions are collected from all members over the watchdog's connections. Profile,
// reload, stop and health check results apply only to the member that receives the request.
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
// The API is HTTP/1.1 with JSON bodies. An error is {"error": "..."} with a 4xx or 5xx status.
//
//	GET  /v1/nodes            []Node     ?watch=1 streams the list at each change
//	GET  /v1/watchdog         Watchdog
//	GET  /v1/health           []Health
//	GET  /v1/pools            []Pool     ?all=1 covers all members; the Pgproxy-Absent header lists missing ones
//	GET  /v1/routing          []Routing  ?all=1 as for pools
//	GET  /v1/sessions         []Session  ?all=1 works as for pools
//	GET  /v1/events           []Event    ?follow=1 streams each new event
//	GET  /v1/history          []Change
//	GET  /v1/config           Running
//	GET  /v1/clusters         []string   empty unless the configuration has a clusters section
//	POST /v1/adopt            {"node"}
//	POST /v1/attach           {"node"}
//	POST /v1/detach           {"node", "for_seconds"}
//	POST /v1/recover          {"node", "in_place"}             streams Progress
//	POST /v1/promote          {"node", "wait_seconds", "accept_loss"}  streams Event
//	POST /v1/failover         {"on"}
//	POST /v1/pause            {"wait_seconds", "for_seconds"}  streams {"running"}
//	POST /v1/resume           {}
//	POST /v1/watchdog/add     {"name", "address", "witness"}
//	POST /v1/watchdog/remove  {"name"}
//	POST /v1/vip/move         {"address", "member"}
//	POST /v1/kill             {"session", "member"}
//	POST /v1/profile          {"seconds"}                      streams one profile in base64
//	POST /v1/reload           {}
//	POST /v1/stop             {}
//
// Each endpoint also exists below /v1/clusters/NAME/, where it applies to that cluster. If a member has several
// clusters, it refuses requests that concern a cluster but name none.
//
// The response to a successful command is {"done": "description of the result"}. A stream is a sequence of
// {"item": ...} lines, with a {} keepalive line about every five seconds. Its last line is {"done": ...}
// or {"error": ...}. A stream that ends without such a line was interrupted, and the operation continues in
// the cluster. Unknown numbers are null.
//
// # Goroutines
//
//	name      owns            input     ends when
//	Run       both listeners  ctx       ctx is canceled
//	listener  one listener    network   ctx is canceled
//	handler   one connection  net/http  the client disconnects or ctx is canceled
package pcp
