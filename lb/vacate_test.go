package lb

import (
	"fmt"
	"testing"
)

func TestDatabaseUses(t *testing.T) {
	const terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE "
	c, err := NewClassifier(Default())
	if err != nil {
		t.Fatal(err)
	}
	for _, test := range [][2]string{
		{`drop /* x */ DATABASE Old;`, "{drop [old] false false}"},
		{`DROP DATABASE IF EXISTS "a ""B" WITH (FORCE)`, `{force [a "B] false false}`},
		{`DROP DATABASE force`, "{drop [force] false false}"},
		{`ALTER DATABASE a RENAME TO b; ALTER DATABASE c RENAME TO a`, "{rename [a] false false} {rename [c] false false}"},
		{`ALTER DATABASE a SET TABLESPACE t`, "{alter [a] false false}"},
		{`ALTER DATABASE a CONNECTION LIMIT 0`, "{alter [a] false false}"},
		{`CREATE DATABASE template`, "{copy [template1] false false}"},
		{`CREATE DATABASE a TEMPLATE DEFAULT`, "{copy [template1] false false}"},
		{`CREATE DATABASE a WITH OWNER template TEMPLATE = 'B'`, "{copy [B] false false}"},
		{`CREATE DATABASE a TEMPLATE b`, "{copy [b] false false}"},
		{terminate + `datname IN ('a', $2, $1, $3) AND pid <> pg_backend_pid()`, "{terminate [a bound] false false}"},
		{terminate + `datname = current_database() AND pid != pg_backend_pid()`, "{terminate [] false true}"},
		{terminate + `datname LIKE 'test%' AND state = 'idle'`, "{terminate [test% idle] true false}"},
		{`DO $$BEGIN PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'a'; END$$`, "{terminate [a] false false}"},
		{terminate + `datname = 'a' AND state = 'idle in transaction'`, ""},
		{terminate + `datname = 'a' AND query_start < now()`, ""},
		{terminate + `datname = 'a' AND usename = current_user`, ""},
		{terminate + `datname = 'a' AND usename IN ('x')`, ""},
		{terminate + `datname = 'a' AND application_name LIKE 'report%'`, ""},
		{terminate + `datname <> current_database() AND datname NOT IN ('b', 'c') AND datname = 'a'`, "{terminate [a] false false}"},
		{`SELECT pg_terminate_backend(1)`, ""},
		{`ALTER DATABASE a SET work_mem = '1MB'`, ""},
		{`SELECT database FROM t`, ""},
		{`DROP DATABASE`, ""},
	} {
		for _, safe := range []bool{true, false} {
			sql, settings := []byte(test[0]), LexSettings{StandardConformingStrings: true, SafeEncoding: safe}
			var uses []DatabaseUse
			if c.Classify(nil, settings, sql, new(Scratch)).Vacates {
				uses = DatabaseUses(sql, settings, [][]byte{{0, 0, 0, 1}, []byte("bound")})
			}
			if got, want := fmt.Sprint(uses), "["+test[1]+"]"; got != want {
				t.Errorf("DatabaseUses(%q, %+v) = %s, want %s", sql, settings, got, want)
			}
		}
	}
}
