// Package commits finds the commits of applications in the local server's WAL, for failover.max_loss (S5, S6).
//
// The transactions of autovacuum and of pgproxy's write probes commit too, but a failover that lacks them loses no
// data. The package tells them apart by their WAL records, which it reads with pg_waldump. A transaction counts as an
// application's unless all its records are known to be harmless.
//
//	goroutine   owner of                       fed by    ends when
//	Keeper.Run  a Reading for each standby      a timer   ctx ends
package commits
