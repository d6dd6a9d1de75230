-- Twenty transactions, sent without waiting for responses.
\startpipeline
{{- range 20}}
\set aid random(1, 100000 * :scale)
SELECT abalance FROM pgbench_accounts WHERE aid = :aid;
\syncpipeline
{{- end}}
\endpipeline
