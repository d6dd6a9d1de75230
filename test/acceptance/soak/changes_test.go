package soak

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

const schema = `CREATE TABLE items (id int PRIMARY KEY, name text NOT NULL, hits int NOT NULL DEFAULT 0);
	CREATE TABLE log (who text, n int);
	INSERT INTO items SELECT n, 'item ' || n FROM generate_series(1, 1000) n`

// world tracks the schema, roles and passwords that the test changes while the clients run.
type world struct {
	t         *testing.T
	cluster   *pgtest.Cluster
	proxy     *proxytest.Proxy
	random    *rand.Rand
	passwords string
	rotations rotations

	roles    []string
	changes  int
	columns  []string // columns that were added and not yet dropped
	wide     bool     // true while items.hits is a bigint
	revoked  bool
	limited  bool
	notified int // number of the last notification sent
}

func (w *world) execute(sql string) {
	w.t.Helper()
	if err := w.cluster.Primary().Exec(w.t.Context(), pgtest.AppDatabase, sql); err != nil {
		w.t.Errorf("%s: %v", sql, err)
	}
}

// each runs a statement once for each role. format contains %s for the role name.
func (w *world) each(format string) {
	w.t.Helper()
	for _, role := range w.roles {
		w.execute(fmt.Sprintf(format, role))
	}
}

func (w *world) addRole(role string) {
	w.t.Helper()
	w.roles = append(w.roles, role)
	w.execute(fmt.Sprintf("CREATE ROLE %[1]s LOGIN; GRANT SELECT, INSERT, UPDATE ON items, log TO %[1]s", role))
	w.setPassword(role)
}

// staleRoles is how old the role data of a login may be, as the manual says under auth.cache.
const staleRoles = 200 * time.Millisecond

// rotations holds, by role, when the last change of its password ended. The time is zero during a change.
type rotations struct{ ended sync.Map }

// overlaps reports whether a login that began at the given time may have been refused because of a change of the
// password. Its client may have read the old password, or pgproxy may have used the old verifier.
func (r *rotations) overlaps(role string, began time.Time) bool {
	stored, _ := r.ended.Load(role)
	ended, ok := stored.(time.Time)
	return ok && (ended.IsZero() || began.Sub(ended) <= staleRoles)
}

func (w *world) setPassword(role string) {
	w.t.Helper()
	w.rotations.ended.Store(role, time.Time{})
	defer func() { w.rotations.ended.Store(role, time.Now()) }()
	password := fmt.Sprintf("%s-%d", role, w.changes)
	w.execute(fmt.Sprintf("ALTER ROLE %s PASSWORD '%s'", role, password))
	if err := writePassword(w.passwords, role, password); err != nil {
		w.t.Error(err)
	}
}

// change makes the next change, which affects direct and proxied clients equally, and then notifies the
// listeners.
func (w *world) change() {
	w.changes++
	all := []struct {
		name string
		run  func()
	}{
		{"rotate passwords", func() {
			for _, role := range w.roles {
				w.setPassword(role)
			}
		}},
		{"add a column", func() {
			w.columns = append(w.columns, fmt.Sprint("c", w.changes))
			w.execute("ALTER TABLE items ADD COLUMN " + w.columns[len(w.columns)-1] + " int DEFAULT 0")
		}},
		{"drop a column", func() {
			if len(w.columns) > 0 {
				w.execute("ALTER TABLE items DROP COLUMN " + w.columns[0])
				w.columns = w.columns[1:]
			}
		}},
		{"change a column's type", func() {
			w.wide = !w.wide
			w.execute("ALTER TABLE items ALTER COLUMN hits TYPE " + map[bool]string{true: "bigint", false: "int"}[w.wide])
		}},
		{"change the roles' settings", func() {
			w.each(fmt.Sprintf("ALTER ROLE %%s SET work_mem = '%dMB'", 1+w.changes))
		}},
		{"change the roles' limits", func() {
			w.limited = !w.limited
			w.each("ALTER ROLE %s CONNECTION LIMIT " + map[bool]string{true: fmt.Sprint(*clients / len(drivers) * 3 / 4), false: "-1"}[w.limited])
		}},
		{"change the roles' rights", func() {
			w.revoked = !w.revoked
			w.each(map[bool]string{true: "REVOKE INSERT ON log FROM %s", false: "GRANT INSERT ON log TO %s"}[w.revoked])
		}},
		{"create and drop a database", w.database},
	}
	// Each round makes every kind of change once, in an order determined by the seed.
	round := rand.New(rand.NewPCG(*seed, uint64((w.changes-1)/len(all)))).Perm(len(all))
	next := all[round[(w.changes-1)%len(all)]]
	w.t.Logf("change %d: %s", w.changes, next.name)
	next.run()
	w.notified++
	w.execute(fmt.Sprintf("NOTIFY soak, '%d'", w.notified))
}

// database creates a database, uses it and drops it, all through pgproxy.
func (w *world) database() {
	name := fmt.Sprint("soak", w.changes)
	for _, step := range []struct{ database, sql string }{
		{"postgres", "CREATE DATABASE " + name},
		{name, "CREATE TABLE t (n int); INSERT INTO t VALUES (1); SELECT * FROM t"},
		{"postgres", "DROP DATABASE " + name},
	} {
		conn, err := pgx.Connect(w.t.Context(), w.proxy.DSN(step.database, pgtest.Superuser))
		if err == nil {
			_, err = conn.PgConn().Exec(w.t.Context(), step.sql).ReadAll()
			_ = conn.Close(w.t.Context())
		}
		if err != nil {
			w.t.Errorf("%s, in %s: %v", step.sql, step.database, err)
		}
	}
}
