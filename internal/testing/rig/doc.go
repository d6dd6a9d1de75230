// Package rig runs a complete pgproxy cluster on one machine, for the demo and for failover tests and
// measurements. Each host is a network namespace with its own PostgreSQL server and pgproxy process. There is
// also a virtual IP and a host for clients.
//
// The rig runs the real pgproxy binary as an operator would: with a configuration file, as the user postgres,
// and with CAP_NET_ADMIN and CAP_NET_RAW. It starts the servers with pg_ctl, and pgproxy's agents manage them
// from then on. The package injects failures (kill, freeze, cut and so on) and observes the results. It does
// not repair the cluster on its own.
//
// Another process can attach to a running Cluster with Cluster.Save and Open. It finds the processes by their
// namespace, executable and working directory. The demo's subcommands use this to act on a demo that is
// already running.
//
// One goroutine waits for each pgproxy process that the rig starts. One more, shared by all clusters, reaps
// orphaned processes and ends when the last cluster is closed. Each fence device and name server has one until its cluster is closed.
package rig
