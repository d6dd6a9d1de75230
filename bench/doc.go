// Command bench compares pgproxy with other PostgreSQL proxies. It runs the same pgbench workloads through
// each system against the same PostgreSQL cluster. The systems take turns in interleaved rounds, so a
// slowdown of the machine affects all of them. The workloads with clients that time out (overload.go) use a client of
// their own (client.go).
//
// Without flags, it measures the tables of docs/benchmarks.md (selection.go). It exits with status 1 if one of the
// targets that it has measured is missed (targets.go).
//
// The command starts a primary, two standbys and the proxies on 127.0.0.1, and removes them at the end. The
// proxies' configurations are in the directory "files". An absolute figure is the median of the rounds, and a
// ratio is the median of the ratios within each round:
//   - Latencies come from pgbench's per-transaction log.
//   - CPU time comes from the CPU clocks of all processes of a proxy. The clocks are read after the clients
//     have connected and before they disconnect.
//   - Memory is the proportional set size.
//
// No process is pinned to a CPU: the servers, the clients and the proxy share the machine. Only the cases that
// measure read scaling limit the servers' CPU time (cpu_limit.go).
//
// The figures compare systems on one machine and do not carry over to other machines. The servers run with
// fsync off, because the benchmark measures the proxies.
package main
