// Package diagnosis finds the current problems of a cluster. Find turns one Snapshot into findings, and
// pgproxy status, the status page, the metrics, /readyz, systemd and on_event only display them.
//
// Find always reads complete data. Each Finding has a text for operators and a text for unauthenticated readers,
// so all outputs list the same findings.
//
// A new kind needs a row in Kinds and a rule in rules. make docs then adds it to the manual and to the alerts. A
// kind that is recorded in the cluster state needs a cluster.ProblemKind and a format level instead of the rule.
//
// The package does no I/O, reads no clock and starts no goroutine.
package diagnosis
