-- These names also exist in TimescaleDB and pg_cron.
CREATE TABLE jobs (id int, name text, schedule text, dimensions int, tags int[], doc jsonb);
INSERT INTO jobs VALUES (1, 'anvil', 'daily', 3, '{1}', '{"a": 1}');

CREATE TABLE chunks (id int, embedding vector(3));
INSERT INTO chunks VALUES (1, '[1,2,3]'), (2, '[3,2,1]');
CREATE INDEX ON chunks USING hnsw (embedding vector_l2_ops);

CREATE TABLE places (id int, geometry geometry(Point, 4326), place geography);
INSERT INTO places VALUES (1, 'SRID=4326;POINT(1 1)', 'POINT(1 1)'), (2, 'SRID=4326;POINT(2 2)', 'POINT(2 2)');
CREATE INDEX ON places USING gist (geometry);

CREATE TABLE measures (at timestamptz NOT NULL, v float);
SELECT create_hypertable('measures', 'at');
INSERT INTO measures VALUES ('2020-01-01', 1), ('2020-02-01', 2);

CREATE TABLE parts (id int NOT NULL) PARTITION BY RANGE (id);
SELECT create_parent('public.parts', 'id', '10');

CREATE TABLE people (email citext, tags hstore, path ltree, book isbn13, size cube, span seg);
INSERT INTO people VALUES ('A@b', 'a=>b', 'a.b', '9780393040029', '(1,2)', '1 .. 2');
