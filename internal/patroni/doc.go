// Package patroni asks Patroni's REST API which server may accept writes, for failover.mode: patroni.
//
// A [Tracker] polls GET /primary of every backend's Patroni. A response with status 200 grants a lease on
// that backend, which is counted from the moment the request was sent. [Tracker.Left] compares the lease with
// the clock, so the lease ends on time even if a request, the Tracker or the whole process hangs. The rules
// for the lease are in lease.go, and docs/patroni.md explains them to operators.
//
// The Tracker also reads the list of members and Patroni's timers, and stores them in a file so that a
// restart does not depend on the configured URLs. It changes nothing in the cluster state. The leader of the
// watchdog decides from the members' reports (failover/decide_patroni.go).
//
//	goroutine        owner of                   fed by                          ends when
//	Tracker.Run      the pollers                Deps.StateChanged, new members  its context ends
//	Tracker.poll     one backend's requests     a timer                         the backend's URL changes
//	refresher.run    requests for the members   a timer, Configure, pollers     Run ends
//	Tracker.store    the file                   new members                     Run ends
package patroni
