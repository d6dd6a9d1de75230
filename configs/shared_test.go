package configs

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

const hostFile = `name: h1
backends: [{name: h1, address: "10.0.0.1:5432"}]
auth: {hba_file: hba.conf}
pool: {size: 20, min: 5}
clusters:
  - {name: inherits, backends: [{name: a, address: "10.0.0.2:5432"}]}
  - {name: own, backends: [{name: b, address: "10.0.0.3:5432"}], auth: {hba_file: own.conf}, pool: {size: 9}}
`

func TestParseShared(t *testing.T) {
	const rules = "host all all 10.0.0.0/8 scram-sha-256\n"
	f := ParseShared("/etc/pgproxy.yaml", []byte(hostFile), map[string]string{
		"pool.size": "7", "hold.drain": "3s", "routes": "[{database: app, dbname: shop}]", "client_rules": rules, "postgresql.work_mem": "1MB",
	})
	if len(f.Faults) > 0 {
		t.Fatal(f.Faults)
	}
	c := f.Config
	got := fmt.Sprint(c.Pool.Size, c.Pool.Min, c.Hold.Drain, c.Routes[0].DBName, c.Clusters[0].Pool.Size, c.Clusters[1].Pool.Size)
	if want := fmt.Sprint(7, 5, 3*time.Second, "shop", 7, 9); got != want {
		t.Errorf("the values are %s, want %s", got, want)
	}
	if got, want := []string{c.Auth.SharedRules, c.Clusters[0].Auth.SharedRules, c.Clusters[1].Auth.SharedRules}, []string{rules, rules, ""}; !slices.Equal(got, want) {
		t.Errorf("the shared rules of the clusters are %q, want %q", got, want)
	}
	if want := []string{"auth.hba_file", "pool.size"}; !slices.Equal(f.Overridden, want) {
		t.Errorf("the overridden keys are %q, want %q", f.Overridden, want)
	}
}

// TestSharedErrors checks the message for each kind of bad assignment. A mistyped key or value has that of a file.
func TestSharedErrors(t *testing.T) {
	for assignment, want := range map[string]string{
		"postgresql.reserved_connections=99":  "pgproxy needs a number up to 10",
		"pool.sise=3":                         "shared configuration: pool.sise: unknown key; did you mean size?",
		"pol.size=3":                          "shared configuration: pol: unknown key; did you mean pool?",
		"pool.size=many":                      `shared configuration: pool.size: want a whole number, got the string "many"`,
		"pool={mode: fast}":                   `shared configuration: pool.mode: want session | transaction, got "fast"`,
		"pool.size=":                          "pool.size: has no value",
		"pool.size=2":                         "/etc/pgproxy.yaml:4:18: pool.min: want 0 to 2, got 5",
		"routes=[{databse: a}]":               "shared configuration: routes[0].databse: unknown key; did you mean database?",
		"routes=[{database: a":                "routes:1:",
		"listen.address=a:1":                  "listen.address: cannot be shared",
		"failover.mode=off":                   "failover.mode: cannot be shared",
		"auth.hba_file=/x":                    "auth.hba_file: cannot be shared",
		"work_mem=1MB":                        "is written as postgresql.work_mem",
		"postgresql.port=1":                   "belongs to a host",
		"postgresql.Primary_Conninfo=":        "pgproxy manages it",
		"postgresql.wal_level=minimal":        "pgproxy needs replica or logical",
		"postgresql.max_connections=2":        "pgproxy needs at least 20",
		"postgresql.a b=1":                    "is not the name of a PostgreSQL setting",
		"postgresql.parameters.jit=on":        "did you mean postgresql.jit?",
		"client_rules=":                       "no entries",
		"client_rules=host all all all turst": `client_rules:1: invalid authentication method "turst"`,
		"client_rules=include_if_exists x\nhost all all all trust":                                         "shared rules cannot refer to a file",
		"client_rules=host all @admins all trust":                                                          "shared rules cannot refer to a file",
		"client_rules=host all all all ldap ldapserver=a ldapbasedn=b ldapbinddn=c ldapbindpasswd=hunter2": "shared rules cannot contain a password",
	} {
		key, text, _ := strings.Cut(assignment, "=")
		values, err := SharedAssignment(key, text)
		if err == nil {
			err = ParseShared("/etc/pgproxy.yaml", []byte(hostFile), values).Faults
		}
		if got := err.Error(); !strings.Contains(got, want) || strings.Contains(got, "hunter2") {
			t.Errorf("%s: %q, want %q", assignment, got, want)
		}
	}
}

func TestRequiredValue(t *testing.T) {
	for assignment, works := range map[string]bool{
		"idle_session_timeout=60": false, "statement_timeout=999 ms": false, "wal_sender_timeout=0.5s": false, "transaction_timeout=1": false,
		"idle_session_timeout=0": true, "statement_timeout=1000": true, "wal_sender_timeout=1 min": true, "lock_timeout=1": true,
		"max_wal_senders=010": false, "max_connections=0x5": false, "max_connections=20": true, "recovery_end_command=x": false, "recovery_end_command=": true,
	} {
		name, value, _ := strings.Cut(assignment, "=")
		if err := checkSetting(name, value); (err == nil) != works {
			t.Errorf("checkSetting(%s) = %v, want success %t", assignment, err, works)
		}
	}
}

// TestSharedText checks that a member reads its copy of the shared configuration as it has written it.
func TestSharedText(t *testing.T) {
	for _, text := range []string{"64MB", "0600", "true", "null", "1e3", "", `cp %p '/a "b"' \ # c`, "# rules\nhost all\tall all trust\n\n#\n", " x\r\ny", "é\u2028", `[{a: b}, {c: [1, "2"]}]`} {
		values := map[string]string{"listen.startup.timeout": "5s", "listen.keepalive.idle": "1m", "listen.drain": "1s"}
		for _, key := range []string{"postgresql.a.b", "client_rules", "routes"} {
			if more, err := SharedAssignment(key, text); err == nil {
				maps.Copy(values, more)
			}
		}
		document := SharedText(values)
		if got, err := SharedValues("copy", document); err != nil || !maps.Equal(got, values) {
			t.Errorf("SharedValues(%q) = %q, %v; want %q", document, got, err, values)
		}
	}
}

func TestAssignmentOfDocument(t *testing.T) {
	got, err := SharedAssignment("", "pool: {size: 5}\npostgresql: {work_mem: 8MB}\nclient_rules: local all all peer\n")
	want := map[string]string{"pool.size": "5", "postgresql.work_mem": "8MB", "client_rules": "local all all peer\n"}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("the values are %v (%v), want %v", got, err, want)
	}
	if _, err := SharedAssignment("", "work_mem"); fmt.Sprint(err) != "document: want keys and values" {
		t.Errorf("a word gives the error %v, want one that asks for keys and values", err)
	}
}

func TestSpellLibraries(t *testing.T) {
	for list, want := range map[string]string{"": "", "a,b": "a, b", " $libdir/a , b": `"$libdir/a", b`, `"a,b"`: `"a,b"`} {
		if got := spellLibraries(list); got != want || spellLibraries(got) != want {
			t.Errorf("spellLibraries(%q) = %q, want %q", list, got, want)
		}
	}
}
