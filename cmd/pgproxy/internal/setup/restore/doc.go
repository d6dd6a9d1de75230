// Package restore implements pgproxy restore, which replaces the cluster's data with a backup.
//
// [Command.Begin] stops the server and moves its files aside, so that the operator's backup tool can restore into their
// place. [Command.Try] runs the recovery, and compares the result with the old data. [Command.Accept] makes the restored
// server the primary, and [Command.Cancel] brings the old data back. [Command.Finish] deletes the old data.
//
// The cluster state says which host is restoring, and a record in the agent's directory says how far it has come. Each
// step can therefore be interrupted and repeated. Rule S15 in docs/dev/safety.md explains their order.
package restore
