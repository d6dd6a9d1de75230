// Package agent controls the one PostgreSQL server of its host: it starts, stops,
// promotes, detaches, points at another primary, rewinds, rebuilds and fences it.
//
// It decides nothing about the cluster. It carries out what the cluster state says and
// reports the result (cluster.Local); it calls no other agent. Next is pure: it derives the
// next step from the state and the server as it is now. So nothing depends on having seen
// an event, or on the agent not having been killed.
// Scripts in testdata/next show it, one situation each. Before a step that cannot
// be taken back the leader is asked whether the state that it follows from is
// still in force (S3).
//
// It runs as the OS user of the server and asks nothing else of the operator but a
// role with REPLICATION and its password. The server outlives it: it is adopted
// when it runs, and left running when pgproxy stops.
//
// What is guaranteed: a server is only started as a primary when the state names it
// as one and the leader has confirmed that; a data directory that is not whole is
// never started (S9); nothing is removed before its replacement streams, but by a
// recovery in place. What is not: a server that others start, such as systemd after a
// crash, runs as what its files say until the agent has seen it; standby.signal is put
// there with every stop, so that this is a standby.
//
// Goroutines:
//
//	name            owner of                      fed by                        ends when
//	Run             loop: view, attempts, report  ticks, State, the ones below  ctx ends
//	inspection      nothing                       Run, one at a time            agent.timeout, twice that at most
//	session         nothing                       inspection, one at a time     the server lets it in; 10 s
//	step            the step under way            Run, one at a time            it is done, or Run gives it up
//	upkeep          slots, remembered layout      Run, one at a time            10 s at most
//	keepGuarantee   synchronous_standby_names     ticks, State                  ctx ends
//	archiveKeeper   kept WAL, archive position    ticks, State                  ctx ends
//	checkpoint      nothing                       a promotion                   done, or ctx ends
//	pg_ctl          nothing                       a start                       the server is up or has ended, be it after Run
//	disk probe      its file                      inspection, one at a time         the disk has it, be it after Run
//	inspectFiles    nothing                       inspection                    the disk answers, be it after Run
//
// Programs and functions used: pg_ctl, pg_controldata, pg_rewind, pg_basebackup and
// postgres --single of agent.bin_directory; the SQL functions of the PostgreSQL
// manual, "System Administration Functions".
package agent
