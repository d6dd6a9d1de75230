// Package admission handles clients from accept to the end of their authentication. It covers the listeners,
// the PROXY protocol, TLS, startup packets, CancelRequests, and the message exchange of package auth. Its
// result is a [Client]: an authenticated connection with its startup parameters.
//
// The package does not depend on sessions, server connections or a particular event loop. The caller
// implements [Conn] and [Listener] and reports their events. The functions in [Deps] look up roles and
// databases, and decide whether another client can be admitted.
//
// An unauthenticated client uses a bounded amount of memory, whatever it sends, and cannot lock other clients
// out. Each such client holds a half-open slot, of which there is a limited number (see package halfopen).
//
// # Goroutines
//
// Most startups need no goroutine. The client's event loop calls [Startup.Readable], and the listener's event
// loop calls [Acceptor.Readable].
//
//	name                  task                              triggered by  ends
//	Startup.spawn         runs one blocking step: a TLS     the startup   when the step is done; the
//	                      handshake, a query to a server,                 event loop then continues
//	                      password hashing or a cancel
//	                      request
//	Acceptor.startClient  waits for a half-open slot while  the acceptor  when the client has a slot
//	                      the listener is paused
//
// A startup's lock is held while its client is read from and written to, because neither blocks.
//
// The protocol is specified in the PostgreSQL manual, sections "Message Flow" and "SSL Session Encryption".
// For details that the manual omits, this package follows PostgreSQL's postmaster.c and auth.c.
package admission
