// Package plan decides what the agent does next. It is pure: it does no I/O and reads no clock.
//
// Next chooses the next step for the server, and Report derives the agent's report to the leader.
// NextGuarantee does the same for synchronous_standby_names, and NextSlots for the replication slots. Each
// takes a view, which holds the cluster state and the facts that package agent has observed on its server.
// Package agent defines the terms. Each script in testdata/next shows one situation.
package plan
