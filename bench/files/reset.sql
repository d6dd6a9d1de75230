-- pgproxy does not know whether pg_stat_get_xact_numscans leaves state on a connection,
-- so it resets the connection before another client uses it.
\set aid random(1, 100000 * :scale)
SELECT abalance, pg_stat_get_xact_numscans(0) FROM pgbench_accounts WHERE aid = :aid;
