// Package partial generates the partial failures of an installation with three hosts, and judges what a writer and
// an operator saw during one. Package scenario injects the failures.
//
// The failures are a product of roles, parts and ways to fail (Faults). The two checks know nothing of causes:
// Reported compares the writer's outages with status and history, and Resumed bounds their length. Which bound
// applies follows from the untouched parts and from the table Exceptions (Case.Demand).
//
// The package does no I/O, reads no clock and starts no goroutines.
package partial
