-- The reads of a web page, as a framework without autocommit sends them.
{{template "page reads" ""}}
COMMIT;
{{- define "page reads"}}
\set aid random(1, 100000 * :scale)
BEGIN;{{.}}
SELECT abalance FROM pgbench_accounts WHERE aid = :aid;{{.}}
{{template "join.sql"}}{{.}}
{{template "join.sql"}}{{.}}
{{- end}}
