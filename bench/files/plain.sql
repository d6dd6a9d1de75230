-- pgproxy knows that pg_backend_pid leaves no state on a connection.
\set aid random(1, 100000 * :scale)
SELECT abalance, pg_backend_pid() FROM pgbench_accounts WHERE aid = :aid;
