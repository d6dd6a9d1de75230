// Package patroni tests failover.mode: patroni against Debian's Patroni and etcd, in network namespaces. The
// tests need root. With -short, only the scenario for continuous integration runs. With -newest, all tests use the
// Patroni of Debian's unstable release instead of the installed one.
//
// The command in the directory measure compares pgproxy with HAProxy in front of the same clusters.
package patroni
