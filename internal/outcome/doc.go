// Package outcome observes whether logins and commits through this member succeed, regardless of the cause of
// a failure.
//
// A suspicion is any sign that writes may be failing: a slow client statement, a server error, a health
// check, or a report of the agent or another member. Only pgproxy's own write probe confirms or clears a
// suspicion, because a client can raise any SQLSTATE. Without a suspicion there is no probe, so a healthy
// idle cluster writes no WAL.
//
// The package takes no action, except through the functions of a Cut. The leader compares the Outcomes of all members (see
// package failover).
//
// Goroutines:
//
//	name         owns             driven by            ends when
//	Watcher.Run  the observation  a ticker, the probe  ctx is done
//	probe        one connection   Run, one at a time   the commit ends, or Run abandons it
//	Reach.Run    its observation  a ticker             ctx is done
//	Cut.Run      its observation  a timer              ctx is done
package outcome
