-- This function changes a setting, which is not visible in the query. pgproxy queries the new value,
-- and resets the connection before another client uses it.
\set aid random(1, 100000 * :scale)
SELECT abalance, bench_tenant(:aid) FROM pgbench_accounts WHERE aid = :aid;
