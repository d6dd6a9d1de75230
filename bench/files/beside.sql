-- Writes to a table that the measured clients do not read.
\set id random(1, 1000)
UPDATE bench_beside SET n = n + 1 WHERE id = :id;
