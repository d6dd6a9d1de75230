// Package simulation runs whole clusters in virtual time and checks the safety rules S1 to S9 and S13 of
// docs/dev/safety.md after every step.
//
// A schedule is one simulated run. Its seed determines the topology, the timers, the clocks, the delays, the faults and
// the order of all events. A schedule runs in one goroutine and reads no real clock, so the same seed always
// gives the same run. A violation is reported with its seed, which can be replayed with a trace (go test
// ./test/simulation -seed=N -v). "True time" is the simulation's own clock; the clock of each member drifts
// from it.
//
// The simulation runs the production code of cluster.Apply, lease.Grantor, lease.Holder, failover.Decide, the
// step selection of failover/agent, and the steps and the Service of failover/drbd. Everything else is a
// model:
//
//	network.go      hosts and links: delays, loss, late duplicates, partitions
//	links.go        a second network between the members, the rules N1 to N3, and their deliberate bugs
//	process.go      a member's process: its clock, pauses (SIGSTOP), crashes
//	raft.go         elections, log replication, membership, wiped disks
//	leader.go       leadership confirmation, lease grants, the reconcile loop
//	member.go       lease requests, reports, probes
//	sites.go        data centers: their loss, isolation and return, and the rules L1 to L3 and L5
//	client.go       a client's writes through a member
//	server.go       PostgreSQL: WAL, timelines, promotion, crashes, freezes
//	stream.go       PostgreSQL's streaming and synchronous replication
//	defaults.go     the promises of failover.synchronous: auto
//	synchronous.go  synchronous replication managed by pgproxy
//	consumer.go     the consumer of a logical slot, and the standbys that it waits for
//	agent.go        a server's agent: its inspections and the duration of its steps
//	address.go      the virtual IP on the members' hosts
//	disks.go        one server on a DRBD disk (internal/testing/drbdpair), and the rules D1 to D4
//	keeper.go       the DRBD manager on each host, with hung or killed steps and delayed requests
//	timers.go       the default or drawn timers, and the rules' time bounds that follow from them
//	faults.go       the timing of faults, and their repair at the end
//	loss.go         failover.max_loss, the staggered cold start, and their rules
//	blockage.go     a host that admits no new connection or no large packet, and its rules
//	harmless.go     conditions that must cause no outage, and one fault on top of each
//	rules.go        the assertions, which use the true state of the models
//	mutants.go      deliberate bugs that the assertions must detect; more are in disk_mutants.go
//
// Takeovers (S10 to S12) replace the Raft log on which that model rests, so they have a coarser model of their
// own in takeover.go and takeover_cluster.go. It advances in steps of one second, and runs the production code
// of package takeover.
//
// The simulation does not model reads, more than one write at a time per client, disks that fail or lose
// synced data, standbys of a server on a DRBD disk, foreign hosts that claim the virtual IP, or the transfer
// of leadership to a better connected member.
package simulation
