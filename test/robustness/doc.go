// Package robustness contains black-box tests of pgproxy with real servers and misbehaving peers: huge
// messages and pipelines, clients that stop reading, vanish or send garbage, floods of half-open connections,
// killed servers, and shutdown under load.
//
// The tests check the messages that a client receives, the sessions and locks on the servers, and pgproxy's
// peak memory (VmHWM), file descriptors and goroutines. In most tests, a "witness" session stays in a
// transaction and must not be affected. While one user exhausts its limits, well-behaved "neighbor" clients
// run concurrently, and all their statements must succeed.
//
// Timeouts only end tests that hang. The tests make no assertions about speed.
package robustness
