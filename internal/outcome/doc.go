// Package outcome observes whether logins and commits through this member succeed, without regard to why they might not.
//
// Anything may raise a suspicion: a client's statement that waits, an error of the server, the health checks, the agent, or
// another member. Only pgproxy's own write probe settles it, because a client can raise any SQLSTATE. Without a suspicion
// there is no probe, so a healthy idle cluster writes no WAL.
//
// The package decides nothing. The leader compares the Outcomes of all members (package failover).
//
// Goroutines:
//
//	name         owner of           fed by                 ends when
//	Watcher.Run  the observation    a ticker, the probe    ctx ends
//	probe        one connection     Run, one at a time     the commit ends, or Run abandons it
//	Reach.Run    its observation    a ticker               ctx ends
package outcome
