package importer

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
)

// readBouncer imports a pgbouncer.ini with the users anna and bert. ini begins in the section [databases].
func readBouncer(t *testing.T, ini, rules string) *Result {
	t.Helper()
	result, _ := read(t, "pgbouncer.ini", map[string]string{
		"pgbouncer.ini": "[pgbouncer]\nauth_file = userlist.txt\n[databases]\n" + ini,
		"userlist.txt":  "\"anna\" \"a\"\"\xe4\"\n\"bert\" \"b\" ; ignored\n# PgBouncer stops here\n\"carl\" \"c\"\n",
		"rules":         rules,
	})
	return result
}

// TestPgBouncerConversion checks the lines of pgproxy.yaml and the note that a pgbouncer.ini leads to.
func TestPgBouncerConversion(t *testing.T) {
	for _, c := range []struct {
		name, ini string
		want      []string
		note      string
	}{
		{
			"defaults", "a =",
			[]string{"unix_socket_dir: /tmp", "max_clients: 100", "user_file_only: true", `- {name: server1, address: "/tmp:5432"}`, "wait: 2m", "size: 20", "bounded: true"},
			"userlist.txt:3: this line is not",
		},
		{"closed list", "a.b = host=h", []string{`- {database: "a\\.b"}`}, ""},
		{"header and entry on one line", "[databases] 'a b' = host = 'h1'", []string{`- {name: h1, address: "h1:5432"}`}, ""},
		{"last entry", "a = host=h1 user=x\na = host=::1 port=7x", []string{`- {name: server1, address: "[::1]:7"}`}, ""},
		{"kept forced user", "a = host=h1 user=x\na = host=h2", []string{`- {database: a, user: .+, role: x}`}, ""},
		{"second section", "a =\n[pgbouncer]\npool_mode = transaction\n[pgbouncer]\ndefault_pool_size = 010", []string{"user_file: users", "mode: session", "size: 8"}, ""},
		{"host list", "a = host=h1,h2", []string{`- {name: h1, address: "h1:5432"}`, `- {name: h2, address: "h2:5432"}`}, "one primary and its standbys"},
		{"clusters", "a = host=h1\nb = host=h2 dbname=c\nd = host=H1", []string{"- {database: a}", "- {database: b, cluster: h2, dbname: c}", "- {database: d}"}, "is a standby, give its route read_only"},
		{
			"user pools", "a = pool_size=5\nb = user=bert\n[users]\nbert = pool_mode=statement",
			[]string{
				"- {database: a, user: bert, pool: {mode: transaction, size: 5}}", "- {database: a, pool: {size: 5}}",
				"- {database: b, pool: {mode: transaction}, user: .+, role: bert}",
			},
			"transaction mode instead",
		},
		{
			"auth_user for the wildcard only", "a =\n* = auth_user=anna",
			[]string{`- {database: a, user: "anna|bert"}`, "- {database: a, refuse: true}", `- {database: ".*"}`},
			"",
		},
		{"password of a forced user", "a = user=x password=y", []string{"- {database: a, user: .+, role: x, password_file: role1.password}"}, ""},
		{"hash of a forced user", "a = user=x password=md5" + strings.Repeat("0", 32), []string{"- {database: a, user: .+, role: x}"}, "with this password hash"},
		{"console", "a =\n[pgbouncer]\nadmin_users = root\nstats_users = root, x z", []string{"stats_users: [root, x, z]"}, "only SHOW commands"},
		{
			"limits", "a = max_db_connections=30\n* =\n[users]\nreport = query_timeout=600\n[pgbouncer]\nquery_timeout = .5",
			[]string{
				"- {user: report, database: a, max_connections: 30, query: 10m}", "- {database: a, max_connections: 30, query: 500ms}",
				"- {user: report, query: 10m}", "- {query: 500ms}",
			},
			"",
		},
		{
			"global limits", "a =\nb =\n[pgbouncer]\nmax_db_connections = 9\nmax_user_connections = 9",
			[]string{"- {database: a, max_connections: 9}", "- {database: b, max_connections: 9}"},
			"the totals can be higher",
		},
		{"limits of main only", "a = host=h1 max_db_connections=1\nb = host=h2", []string{"- name: h2", "limits: []"}, ""},
		{"CA without verification", "a =\n[pgbouncer]\nserver_tls_sslmode = Require", []string{"mode: require"}, "verify-full allows it"},
		{"transaction timeout", "a =\n[pgbouncer]\ntransaction_timeout = 5\nquery_timeout = 9", []string{"- {query: 5s, transaction: 5s}"}, "outside a transaction block"},
		{"connections for one use", "a = min_pool_size=3\n[pgbouncer]\nserver_lifetime = 0", []string{"- {database: a}"}, "min_pool_size is not converted"},
		{"idle clients of session pools", "a =\n[pgbouncer]\nclient_idle_timeout = 5\nquery_timeout = 9", []string{"- {query: 9s}"}, "so it is not converted"},
		{"idle clients of mixed pools", "a =\nb = pool_mode=transaction\n[users]\nanna = client_idle_timeout=5", []string{"- {user: anna, idle: 5s}"}, "even those that LISTEN"},
		{"verification without CA", "a =\n[pgbouncer]\nserver_tls_sslmode = verify-full", []string{"mode: verify-full", "ca_file: " + systemAuthorities}, systemAuthorities},
		{"peers", "a =\n[peers]\n1 = host=h", nil, "add a watchdog section"},
	} {
		t.Run(c.name, func(t *testing.T) {
			result := readBouncer(t, c.ini, "")
			wantLines(t, result, configFile, c.want...)
			if !hasNote(result, Unsupported, c.note) {
				t.Errorf("no difference has %q: %v", c.note, result.Notes)
			}
			if _, got, _ := strings.Cut(file(result, usersFile), "\n"); got != "\"anna\" \"a\"\"\xe4\"\n\"bert\" \"b\"\n" {
				t.Errorf("the users are %q", got)
			}
		})
	}
}

// TestPgBouncerRules checks the HBA rules for the methods that test/migration does not run, and for aliases.
func TestPgBouncerRules(t *testing.T) {
	const hba = "\n[pgbouncer]\nauth_type = hba\nauth_hba_file = rules"
	for _, c := range []struct {
		name, ini, rules string
		want             []string
		ambiguous        bool
	}{
		{"pam", "a =\n[pgbouncer]\nauth_type = pam", "", []string{"local all all reject", "host all all all reject"}, false},
		{
			"ldap", "a =" + hba, "host all all 10.0.0.0/8 ldap ldapserver=l ldapprefix=\"uid=\"\nhost all all all trust",
			[]string{`host all all 10.0.0.0/8 ldap ldapserver=l ldapprefix="uid="`, `host all "anna","bert" all trust`, "host all all all reject"},
			false,
		},
		{"one name", "a = dbname=x" + hba, "host x all all trust\nhost a all all md5", []string{`host "x" all all md5`, `host "x" all all reject`}, false},
		{
			"a name for each user", "a = dbname=x\nb = dbname=x" + hba, "host a anna all md5\nhost b bert all trust",
			[]string{`host "x" "anna" all md5`, `host "x" "bert" all trust`},
			false,
		},
		{
			"two names for one user", "a = dbname=x\nb = dbname=x" + hba, "host a anna 10.0.0.0/8 trust\nhost all all all md5",
			[]string{`host "x" "anna" 10.0.0.0/8 reject`, `host "x" "anna" all md5`},
			true,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			result := readBouncer(t, c.ini, c.rules)
			wantLines(t, result, hbaFile, c.want...)
			if hasNote(result, Unsupported, "treat the names a, b differently for the user anna") != c.ambiguous {
				t.Errorf("the notes are %v", result.Notes)
			}
		})
	}
}

// TestManyDatabases checks that 10,000 databases fit into pgproxy.yaml, and that the work grows linearly. It
// counts allocated bytes, which unlike time do not depend on the load of the machine.
func TestManyDatabases(t *testing.T) {
	allocated := func(n int) uint64 {
		var ini strings.Builder
		for i := range n {
			fmt.Fprintf(&ini, "t%[1]d = host=h dbname=db%[1]d user=u%[1]d password=p%[1]d pool_size=5 max_db_connections=10 timezone=UTC\n", i)
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		result, err := importFiles("pgbouncer.ini", map[string]string{"pgbouncer.ini": "[databases]\n" + ini.String()})
		if err != nil {
			t.Fatal(err)
		}
		runtime.ReadMemStats(&after)
		if lines := len(Groups[0].Of(result.Notes)); lines > 2*maxRepeats {
			t.Errorf("the summary has %d differences", lines)
		}
		return after.TotalAlloc - before.TotalAlloc
	}
	if small, large := allocated(1000), allocated(10_000); large > 20*small {
		t.Errorf("1,000 databases allocate %d bytes, and 10,000 allocate %d", small, large)
	}
}
