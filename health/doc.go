// Package health probes the backends. Each backend has one prober, which publishes observations. The package
// makes no failover decisions.
//
// A probe normally runs a query on a retained connection, which is cheap for the server. It opens a new
// session if that connection has ended, if a caller wants to know whether clients can log in (ProbeLogin), or
// if no caller has requested a login for a minute or more. A query that times out stays outstanding. The member
// reports to the leader how long the query has been waiting and whether the server's host has acknowledged it
// at the TCP level.
//
// The [Monitor] combines the results from different servers into lag, replication state and compatibility
// with the primary (settings.go, hosts.go). The cluster state determines which server is the primary, never a probe. While this
// member cannot probe the primary, it measures lag against the probes of other members (lag.go). The
// [Sampler] reads WAL positions on demand, over its own connections, for sessions that need to read their own
// writes. It closes them when [Sampler.CloseIdle] finds them unused. An address may lead to different servers;
// moves.go describes how they are told apart.
//
// The package supports PostgreSQL 13 and later. The functions and views that it uses are described in the
// PostgreSQL manual under "System Administration Functions", "System Information Functions" (control data)
// and "The Cumulative Statistics System". The monitor role should have pg_monitor. Without it, the timeline
// and replication state of standbys are less accurate.
//
// Goroutines:
//
//	name                     responsible for             driven by          ends when
//	Run                      the probers                 Configure          its ctx ends
//	prober.run               one backend's checks        requests, a timer  the backend is removed
//	prober.query             one probe                   its prober         it is done or times out
//	prober.runLogin          one new connection          its prober         it is done, or after 10 s
//	watchZones               one backend's time zones    probe results      the backend is removed
//	positionReader.run       one sampler connection      Request, polling   the backend is removed
//	positionReader.waitIdle  watching that connection    the server         the reader is woken or
//	                         while it is idle                               the connection closes
package health
