// Package readiness lists what a server needs to start again, to become the primary, and to follow any other server.
//
// pgproxy init and join provide what the lists name. The agent compares its server with them every minute, and for
// pgproxy check and planned changes. Package diagnosis turns the resulting cluster.Defect values into the findings
// of pgproxy status.
//
// The package does no I/O. Its callers read the server, and pass in what they have found.
package readiness
