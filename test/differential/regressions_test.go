package differential

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// scripts holds minimized versions of failures that TestRandom has found.
var scripts = map[string]string{
	"a setting made by a function while a temporary table keeps the connection": `
		a: CREATE TEMP TABLE scratch AS SELECT 'a' AS v
		a: SELECT login('a')
		a: DROP TABLE IF EXISTS pg_temp.scratch
		a: SELECT v FROM scratch
		b: SELECT tenant()
		a: /* pgproxy: standby */ SELECT tenant()`,
	"the last number of a client that has left": `
		a: INSERT INTO items (who) VALUES ('a') RETURNING id
		a: SELECT currval('items_id_seq')
		a leaves
		b: SET search_path = world
		b: SELECT currval('items_id_seq')`,
	"a setting that no function changes, made right behind a schema change": `
		directly: CREATE INDEX ON world.items (who)
		a: DO $$ BEGIN SET geqo_effort = 7; END $$
		b: SELECT tenant()
		a: SHOW geqo_effort`,
	"a setting made by a trigger that has just been added": `
		a: INSERT INTO items (who) VALUES ('a')
		directly: CREATE TRIGGER mark BEFORE INSERT ON world.items FOR EACH ROW EXECUTE FUNCTION world.mark()
		a: INSERT INTO items (who) VALUES ('a')
		b: SELECT tenant()
		a: SELECT coalesce(current_setting('app.mark', true), '')`,
	"a trigger added while nobody tells of schema changes": `
		the primary restarts
		directly: CREATE TRIGGER mark BEFORE INSERT ON world.items FOR EACH ROW EXECUTE FUNCTION world.mark()
		a: INSERT INTO items (who) VALUES ('a')
		b: SELECT tenant()
		a: SELECT coalesce(current_setting('app.mark', true), '')`,
	"a setting that nothing has changed before, while nobody tells of schema changes": `
		the primary restarts
		directly: CREATE FUNCTION world.fresh() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('app.late', NEW.who, false); RETURN NEW; END $$
		directly: CREATE TRIGGER fresh BEFORE INSERT ON world.items FOR EACH ROW EXECUTE FUNCTION world.fresh()
		a: INSERT INTO items (who) VALUES ('a')
		b: SELECT tenant()
		a: SELECT coalesce(current_setting('app.late', true), '')`,
	"a setting that nothing has changed before": `
		directly: CREATE FUNCTION world.fresh() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('app.fresh', NEW.who, false); RETURN NEW; END $$
		directly: CREATE TRIGGER fresh BEFORE INSERT ON world.items FOR EACH ROW EXECUTE FUNCTION world.fresh()
		a: INSERT INTO items (who) VALUES ('a')
		b: SELECT tenant()
		a: SELECT coalesce(current_setting('app.fresh', true), '')`,
	"a setting that a check has begun to change": `
		directly: ALTER TABLE world.items ADD CHECK (set_config('app.checked', who, false) IS NOT NULL)
		a in the extended protocol: INSERT INTO items (who) VALUES ('a')
		b: SELECT tenant()
		a: SELECT coalesce(current_setting('app.checked', true), '')`,
}

// TestScripts checks that each entry of scripts gets the same responses through pgproxy as from PostgreSQL.
func TestScripts(t *testing.T) {
	for stageName, kind := range map[string]stageKind{"plain": plainStage, "newcomer": newcomerStage} {
		s := newStage(t, "mode: transaction, size: 1", kind)
		for name, text := range scripts {
			t.Run(stageName+"/"+name, func(t *testing.T) {
				if _, why := s.differs(t, parse(text)); why != "" {
					t.Error(why)
				}
			})
		}
	}
}

// TestFailedTransactionIsLost checks that a transaction that failed before a restart gets PostgreSQL's responses,
// except that it may have lost its savepoint.
func TestFailedTransactionIsLost(t *testing.T) {
	pgtest.Long(t)
	s := newStage(t, "mode: transaction, size: 2", plainStage)
	if _, why := s.differs(t, parse(`
		a: BEGIN
		a: INSERT INTO items (who) VALUES ('a')
		a: SAVEPOINT s
		a: SELECT 1 / 0
		the primary restarts
		a: SELECT 1
		a: ROLLBACK TO s
		a: COMMIT
		a: SELECT count(*) FROM items`)); why != "" {
		t.Error(why)
	}
}

// stepText matches a step in the format of step.String.
var stepText = regexp.MustCompile(`^(?:([a-z])( in the extended protocol| prepare| execute| leaves)?|(directly|the primary restarts))(?: (\w+))?(?:: (.*?))?(?:  \["(.*)"\])?$`)

// parse converts text to steps. It accepts the transcript of a failure if the response lines are removed.
func parse(text string) []step {
	var steps []step
	for line := range strings.Lines(strings.TrimSpace(text)) {
		m := stepText.FindStringSubmatch(strings.TrimSpace(line))
		if m == nil {
			panic("BUG: no step: " + line)
		}
		s := step{verb: verb(slices.Index(verbs[:], m[2]+m[3])), name: m[4], sql: m[5]}
		if m[1] != "" {
			s.client = int(m[1][0] - 'a')
		}
		if m[6] != "" {
			s.args = strings.Split(m[6], `" "`)
		}
		steps = append(steps, s)
	}
	return steps
}
