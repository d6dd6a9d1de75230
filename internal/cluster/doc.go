// Package cluster defines the cluster state that Raft replicates, the commands that change it, and the
// reports that members send to the leader. Its main parts are State, Command, Apply and Report.
//
// The package does no I/O, reads no clock and starts no goroutine. A State is immutable. Apply computes the
// next State from a Command, and the Raft log determines the order of the commands. Members of different
// versions run side by side during an upgrade, so Apply must compute the same State as the released versions
// do, including every text that it stores.
//
// Apply also keeps the rules of every old format level, even if no member of that release can run any longer. Every
// cluster begins at level 2, and a member without a snapshot replays its Raft log from the first entry at each start.
// A newer rule could refuse an entry that was once accepted, and every later Command.Expect would then fail. For
// example, a switchover at level 2 has no checkpoint phase. With the current phases, its replay would not end with the
// new primary. The recordings in package recorded test this for each release.
//
// Apply enforces the safety rules, regardless of which member proposed a command. It rejects a new primary
// that has another system identifier or is on an older timeline. On the recorded timeline it accepts only the
// last primary or the other host of its DRBD disk. S1 to S9 in the comments refer to the rules in
// docs/dev/safety.md.
//
// The package uses these terms:
//   - A member is one pgproxy process of the cluster. Its agent manages the PostgreSQL server on the same
//     host.
//   - The epoch is the version number of the State. Every change increments it.
//   - The format level is the version of the encoding of State and Command.
//   - A "recorded" value, such as the recorded primary, is the value in the State, as opposed to what a
//     server reports.
//   - A cause is a code with typed fields (package cause). An entry that has one stores no text for it, so
//     display the entry with cause.Cause.Or, and get its code with cause.Of.
//   - An operation is a failover or a switchover.
//   - A recovery is the rebuild of a server from a new base backup.
//   - A Guarantee is the set of synchronous standbys that pgproxy manages when failover.synchronous is
//     enabled.
package cluster
