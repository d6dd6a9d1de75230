package migration

import (
	"testing"
	"time"
)

// TestCustomAuthQuery checks that only the auth query runs in the application's database, so that a client can
// still copy that database, and that its results are current.
func TestCustomAuthQuery(t *testing.T) {
	s := newStage(t)
	check(t, s.strict.Exec(t.Context(), "shop", "CREATE VIEW logins AS SELECT usename, passwd FROM pg_shadow WHERE usename <> 'carl'"))
	check(t, s.trusting.Exec(t.Context(), "shop", "CREATE TABLE logins (usename name, passwd text)")) // for roles.sql
	p, _ := s.migrate(t, s.plainFiles(t, "auth_user = lookup; auth_query = SELECT * FROM logins WHERE usename = $1"), "pgbouncer.ini")
	for user, want := range map[string]bool{"bert": true, "carl": false} {
		if _, err := s.visit(t, p, client{user, "postgres", password(user), viaTCP}); (err == nil) != want {
			t.Errorf("the login of %s returned %v, want admitted = %v", user, err, want)
		}
	}
	check(t, s.strict.Exec(t.Context(), "shop", "CREATE OR REPLACE VIEW logins AS SELECT usename, passwd FROM pg_shadow WHERE usename <> 'bert'"))
	time.Sleep(200 * time.Millisecond) // the greatest age of the role data that a login may use
	if _, err := s.visit(t, p, client{"bert", "postgres", password("bert"), viaTCP}); err == nil {
		t.Error("bert is admitted although the auth query no longer returns him, want a refusal as with PgBouncer")
	}
	conn, err := s.connect(t.Context(), p, client{"boss", "postgres", password("boss"), viaTCP})
	check(t, err)
	defer conn.Close(t.Context())
	check(t, conn.Exec(t.Context(), "CREATE DATABASE copy TEMPLATE shop").Close())
}
