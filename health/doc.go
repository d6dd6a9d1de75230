// Package health watches the backends: one prober each, which publishes
// observations and decides nothing.
//
// A probe asks on a connection that is kept, which costs the server nothing. It logs in when that
// has ended, when somebody wants to know whether clients can (ProbeLogin), and by itself when nobody
// has wanted that for a minute. What is not answered in time is waited for nevertheless: since when, and
// whether the host has acknowledged it, goes to the leader as evidence.
//
// The results of different servers are combined here into lag, replication state and
// compatibility with the primary. Which server is the primary comes from the cluster
// state, never from a probe. While this member cannot probe the primary, lag is
// measured against the probes of the other members (lag.go). The Sampler reads log positions on demand over kept
// connections, for sessions that read their own writes.
//
// All versions of PostgreSQL from 13 on. Functions and views are those of the
// manual, chapters "System Administration Functions", "System Information
// Functions" (control data) and "The Cumulative Statistics System". The role of
// the probes needs pg_monitor; without it the timeline and the replication state
// of standbys are known less well.
//
// Goroutines:
//
//	name     owner of                          fed by                 ends when
//	Run      the probers                       Configure              its ctx ends
//	prober   statistics and log of a backend   requests, a timer     it is not watched any more
//	probe    nothing                           its prober             it is answered or the timeout over
//	login    a new connection                  its prober             it is answered; 10 s
//	reader   sampler connection of a backend   Request, its own poll  as a prober
//	watcher  nothing: it lends the reader's    the server's end       its reader is woken,
//	         connection while that is idle                            which awaits it
package health
