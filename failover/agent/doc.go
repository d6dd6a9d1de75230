// Package agent manages the PostgreSQL server on the local host. It starts, stops, promotes, rewinds,
// rebuilds and fences the server, and changes the primary that a standby replicates from.
//
// The agent makes no decisions for the cluster. It brings its server in line with the cluster state and
// reports the result as a cluster.Local. It never calls another agent. Next is a pure function that derives
// the next step from the cluster state and the current condition of the server, so correctness does not
// depend on having seen an event, and the agent may be killed at any time. The pure code is in package
// failover/agent/plan. Before an irreversible step, the agent asks the leader to confirm that the cluster state is
// still current (S3).
//
// The agent runs as the operating system user of the server. The operator has to provide only a role with the
// REPLICATION attribute and its password. The server outlives the agent: the agent adopts a running server,
// and leaves it running when pgproxy stops.
//
// Terms:
//   - An inspection is one observation of the local server: its files, its processes, and one query.
//   - A step is one action on the server, as chosen by Next. A task is a step that is running.
//   - Housekeeping is the periodic work that is not a step, such as maintaining replication slots and
//     detecting problems.
//   - The source is the server that a standby replicates from, or that a rewind or rebuild reads from.
//   - The recorded primary and the recorded timeline are the primary and the timeline in the cluster state.
//   - An external slot is a replication slot that belongs to a receiver outside the cluster, not to pgproxy.
//   - Kept WAL is unarchived WAL that the agent has copied out of pg_wal, to archive it later.
//   - A Guarantee (cluster.Guarantee) is pgproxy's choice of synchronous standbys.
//   - S1 to S9 are the safety rules in docs/dev/safety.md.
//
// The agent guarantees the following:
//   - It starts a server as a primary only if the cluster state names it as the primary and the leader has
//     confirmed that.
//   - It never starts a server on an incomplete data directory (S9).
//   - It removes old data only after the rebuilt server is streaming or has become the primary, except in an
//     in-place rebuild.
//
// The agent cannot control how other programs start the server. If systemd restarts the server after a crash,
// the server takes the role that its files specify until the agent has inspected it. To make that role
// standby, the agent creates standby.signal when it stops a replaced primary.
//
// This package has the loop and its steps. The packages below internal/ cannot name Agent:
//
//	archive, logical, settings, synchronous   the keepers; each declares what it needs (keepers.go)
//	timelines                                 the keeper that knows the foreign timelines in the archive
//	check                                     the keeper that finds what a failover or a restart would lack
//	orphans                                   the keeper that ends the sessions of dead members
//	stream                                    the keeper that reconnects a standby after a broken link
//	update                                    the keeper that notices a minor update
//	local                                     the server's paths, connections and programs; start and stop
//	autoconf                                  the only writer of postgresql.auto.conf
//	datadir, disk, poll, query                functions without state
//
// Goroutines:
//
//	name            owns                       driven by                   ends when
//	Run             the loop and its View      ticks, State, other rows    ctx ends
//	inspection      nothing                    Run, one at a time          agent.timeout passes; at most twice that
//	step            the running task           Run, one at a time          the step is done, or Run cancels it
//	housekeeping    slots, the saved layout    Run, one at a time          it is done; at most 10 s
//	synchronous     synchronous_standby_names  ticks, State                ctx ends
//	archive         kept WAL, archive position ticks, State                ctx ends
//	timelines       the foreign timelines      ticks, a start              ctx ends
//	walComparer     the last WAL comparison    inspections                 ctx ends
//	settings        the shared settings        ticks, State                ctx ends
//	logical         logical slots, 3 settings  ticks, State                ctx ends
//	orphans         the members' claims        ticks                       ctx ends
//	update          the check of a new program ticks                       ctx ends
//	stream          the times of a broken link ticks                       ctx ends
//	upgradeKeeper   the work after an upgrade  ticks                       ctx ends
//	rehearsal       a copy of the schema       Rehearse, one at a time     it is done, or ctx ends
//	extensions      the databases' extensions  ticks                       ctx ends
//	readiness       the confirmed defects      ticks                       ctx ends
//	checkpoint      nothing                    a promotion, a full disk    it is done, or ctx ends
//	disk probe      the probe file             inspection, one at a time   the write returns, possibly after Run
//	inspectFiles    nothing                    inspection                  its reads return, possibly after Run
//
// Package local has two more.
//
// The agent runs pg_ctl, pg_controldata, pg_rewind, pg_basebackup, pg_waldump and postgres from
// agent.bin_directory. The SQL functions that it calls are described in the PostgreSQL manual, "System
// Administration Functions".
package agent
