// Package clusters tests one pgproxy in front of several PostgreSQL clusters, with the real binary and real
// servers.
package clusters
