-- Parsing and planning this join take the server longer than running it.
\set aid random(1, 100000 * :scale)
\set tid random(1, 10 * :scale)
SELECT abalance, bbalance, tbalance FROM pgbench_accounts a JOIN pgbench_branches b USING (bid)
  JOIN pgbench_tellers t ON t.tid = :tid WHERE aid = :aid;
