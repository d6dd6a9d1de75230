// Package balancer tests independent pgproxies behind a real HAProxy: the PROXY protocol, read-your-writes
// across proxies, and the connection slots that many proxies use on the servers.
//
// docs/load-balancer.md describes the guarantees.
package balancer
