// Package failover makes the leader's decisions. It compares the cluster state with the members' reports, and
// proposes the commands that bring the state up to date or replace a lost primary.
//
// Decide is a pure function that consists of one small step for each situation. The scripts in testdata
// specify it by example. Reconciler.Run is level-triggered: it calls Decide on a timer and after every
// change, so no decision depends on having seen a particular event. The package implements rules S4 to S6 of
// docs/dev/safety.md, which the comments cite by number. In particular, a server that claims to be a primary is
// never used unless it is the recorded primary, and only an operator can make the timeline decrease.
// "Recorded" means stored in the cluster state.
//
// The package never starts, stops or promotes a server itself. Its role depends on failover.mode:
//   - In mode managed, it starts and advances operations (failovers and switchovers) in the cluster state,
//     and the agents carry them out.
//   - In mode external, it follows the roles that an operator or another tool gives the servers.
//   - In mode patroni, it records Patroni's leader, even on an older timeline, and Patroni's members.
//   - In mode off, it keeps the first primary that it found.
//
// The caller owns the goroutine of Reconciler.Run. Run starts short-lived goroutines that request probes, and
// waits for them before it returns.
package failover
