-- A transaction that writes nothing, as a driver without autocommit sends it.
BEGIN;
{{- range 3}}
\set aid random(1, 100000 * :scale)
SELECT abalance FROM pgbench_accounts WHERE aid = :aid;
{{- end}}
COMMIT;
