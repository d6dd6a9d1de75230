-- A write to a table that no client reads.
INSERT INTO bench_log VALUES (:client_id);
