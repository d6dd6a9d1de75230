package differential

// world is the schema that random scripts use. It has plain tables, and tables whose defaults or triggers use
// session state.
//
// An unset custom setting is NULL on a connection that has never seen it, and an empty string otherwise
// (docs/pooling.md). The schema treats both alike.
const world = `
DROP SCHEMA IF EXISTS world CASCADE; CREATE SCHEMA world; SET search_path = world;
CREATE TABLE items (id serial PRIMARY KEY, who text, n int, at timestamp DEFAULT '2020-01-01 12:00', tenant text DEFAULT coalesce(current_setting('app.tenant', true), ''));
CREATE TABLE audited (id serial PRIMARY KEY, who text);
CREATE TABLE lines (id int, order_id int DEFAULT currval('items_id_seq'));
CREATE TABLE plain (k int PRIMARY KEY, v int); INSERT INTO plain SELECT i, 0 FROM generate_series(1, 9) i;
CREATE TABLE scratch (v text); INSERT INTO scratch VALUES ('nobody');
CREATE SEQUENCE ticket;
CREATE FUNCTION login(text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('app.tenant', $1, false); RETURN $1; END $$;
CREATE FUNCTION tenant() RETURNS text STABLE LANGUAGE sql AS $$ SELECT coalesce(current_setting('app.tenant', true), '') $$;
CREATE FUNCTION dynamic(text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SET work_mem = ' || quote_literal($1); END $$;
CREATE FUNCTION write(int) RETURNS int LANGUAGE sql AS $$ UPDATE plain SET v = v + 1 WHERE k = $1 RETURNING v $$;
CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('app.mark', NEW.who, false); RETURN NEW; END $$;
CREATE TRIGGER mark BEFORE INSERT ON audited FOR EACH ROW EXECUTE FUNCTION mark();
CREATE VIEW mine AS SELECT count(*) FROM items WHERE tenant = tenant();
`

// migrations lists the schema changes that random scripts make while clients are connected.
var migrations = []string{
	`ALTER TABLE world.items ALTER n TYPE bigint`,
	`ALTER TABLE world.items ALTER n TYPE int`,
	`ALTER TABLE world.items ALTER at TYPE timestamptz`,
	`ALTER TABLE world.items ALTER at TYPE timestamp`,
	`ALTER TABLE world.items ADD extra text DEFAULT 'new'`,
	`ALTER TABLE world.items DROP extra`,
	`ALTER TABLE world.plain ALTER v SET DEFAULT 7`,
	`CREATE TRIGGER mark BEFORE INSERT ON world.items FOR EACH ROW EXECUTE FUNCTION world.mark()`,
	`DROP TRIGGER mark ON world.items`,
	`CREATE OR REPLACE FUNCTION world.write(int) RETURNS int LANGUAGE sql AS $$ UPDATE world.plain SET v = v + 10 WHERE k = $1 RETURNING v $$`,
	`CREATE OR REPLACE FUNCTION world.tenant() RETURNS text STABLE LANGUAGE sql AS $$ SELECT coalesce(current_setting('app.tenant', true), '') || '!' $$`,
	`CREATE OR REPLACE FUNCTION world.tenant() RETURNS text LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('app.mark', 'read', false); RETURN coalesce(current_setting('app.tenant', true), ''); END $$`,
	`ALTER TABLE world.plain ADD CHECK (set_config('app.mark', 'checked', false) IS NOT NULL)`,
	`CREATE INDEX ON world.items (who)`,
	`ALTER TABLE world.lines ALTER order_id SET DEFAULT lastval()`,
}
