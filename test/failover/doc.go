// Package failover contains the end-to-end failover tests. Each host is a network namespace with a real
// PostgreSQL server and a real pgproxy process. A client writes numbered rows through the virtual IP while a
// failure is injected.
//
// Package scenario defines the failures and the required results. These tests run each common scenario once
// on three hosts. `make test-all` adds the rare scenarios and a cluster of two hosts with a witness. `make
// bench OF=failover` repeats the scenarios to measure how long they interrupt writes.
//
// Most tests wait more than they compute, and call t.Parallel. A test that loads the CPUs, changes the process, or
// checks a time with little margin does not, and so runs alone.
//
// The tests need root to create network namespaces. A failed test prints the logs of all members and servers,
// and the output of pgproxy-pcp.
package failover
