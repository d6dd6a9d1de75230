// Package partial generates partial failures for a cluster of three hosts, and checks what a writer and an
// operator observed during such a failure. Package scenario injects the failures.
//
// Faults returns every combination of a host's role, a component and a failure mode. There are two checks,
// and neither depends on the cause of an outage:
//   - Check 1 (Reported and Recorded): the commands status and history report the writer's outages.
//   - Check 2 (Resumed): writes resume within a time limit. Case.Demand derives the limit from the components
//     that are still intact and from the table Exceptions.
//
// DrawHarmless returns the opposite cases: a condition that must not interrupt writes (Unhindered), and then a crash on
// top of it.
//
// The package does no I/O, reads no clock and starts no goroutines.
package partial
