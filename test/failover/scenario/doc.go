// Package scenario injects failures into a test cluster (package rig) while a client writes through the
// virtual IP. Afterwards it compares the responses that the client received with the rows in the database.
//
// The tests in test/failover run each scenario once. The command test/failover/measure runs each one many
// times and reports how long writes were interrupted. Both check that:
//   - writes resume;
//   - there is exactly one primary and one holder of the virtual IP;
//   - a failed primary rejoins as a standby without an operator;
//   - no row that the new primary acknowledged is lost;
//   - no row exists whose client received a definite error.
//
// Chaos injects random faults, and RunPartial injects the failures and harmless conditions of package partial. The command
// test/failover/chaos runs both.
//
// The writers and readers of a run are goroutines that end with the run.
package scenario
