package routes

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
	"github.com/pgproxy/pgproxy/test/proxytest"
)

// TestEveryCombinationOfKeys configures one route for each combination of database, role, read_only and pool.
// All routes are in use at once, so that a connection of one route would show up in another.
func TestEveryCombinationOfKeys(t *testing.T) {
	type route struct {
		name, dbname, role string
		readOnly           bool
	}
	var routes []route
	sections := fmt.Sprintf("auth: {user_file: %q}\nunrouted: refuse\nroutes:\n  - %s\n", secretFile(t, `"app" "`+pgtest.Password("app")+`"`), harnessRoute)
	for _, dbname := range []string{"app", "other"} {
		for _, role := range [][2]string{{"", ""}, {"reporter", secretFile(t, pgtest.Password("reporter"))}, {"app", ""}} {
			for _, readOnly := range []bool{false, true} {
				for _, pool := range []string{"mode: session, size: 0", "mode: session, size: 2, bounded: true", "mode: transaction, size: 1"} {
					r := route{fmt.Sprint("r", len(routes)), dbname, role[0], readOnly}
					routes = append(routes, r)
					sections += fmt.Sprintf("  - {database: %s, user: anna|bert, dbname: %s, role: %q, password_file: %q, read_only: %v, pool: {%s}}\n",
						r.name, dbname, role[0], role[1], readOnly, pool)
				}
			}
		}
	}
	p := start(t, 1, proxytest.Options{Sections: sections, Balance: "mode: statement"})
	for i, r := range routes {
		anna, bert := p.connect(r.name, "anna"), p.connect(r.name, "bert")
		p.want(anna, "SET work_mem = '7MB'", "")
		p.want(anna, "SELECT current_database(), session_user, current_setting('work_mem')", r.dbname+" "+cmp.Or(r.role, "anna")+" 7MB")
		p.want(bert, "SELECT current_database(), session_user, current_setting('work_mem')", r.dbname+" "+cmp.Or(r.role, "bert")+" 4MB")
		if insert := fmt.Sprintf("INSERT INTO t VALUES (%d)", i); r.readOnly {
			p.want(anna, insert, "25006")
			p.want(anna, "SELECT pg_is_in_recovery()", "t")
		} else {
			p.want(anna, insert, "")
			p.want(bert, fmt.Sprintf("SELECT count(*) FROM t WHERE n = %d", i), "1")
		}
		must(t, anna.Close(t.Context()))
		must(t, bert.Close(t.Context()))
	}

	// A fixed role opens the route only to its users, and only with their own password.
	fixed := routes[6]
	for _, tt := range []struct{ user, password, want string }{
		{"anna", "reporter", "28P01"},
		{"reporter", "reporter", "3D000"},
		{"annabel", "anna", "28P01"},
	} {
		if _, err := p.dial(fixed.name, tt.user, "password="+pgtest.Password(tt.password)); code(err) != tt.want {
			t.Errorf("%s with the password of %s: %v, want %s", tt.user, tt.password, err, tt.want)
		}
	}
}

// TestAccess checks which clients the routes and the HBA rules admit together.
func TestAccess(t *testing.T) {
	cert, key := fake.NewAuthority(t).Files("127.0.0.1")
	p := start(t, 0, proxytest.Options{
		Listen: fmt.Sprintf("tls: {cert_file: %q, key_file: %q}, drain: 1s", cert, key),
		Sections: fmt.Sprintf(`auth: {hba_file: %q, stats_users: [app]}
unrouted: refuse
routes:
  - {server_name: 'other\.example\.com', dbname: other}
  - {database: shop, user: anna, dbname: other}
  - {database: shop, dbname: app}
  - {database: back_door, dbname: other}
  - {database: gone, dbname: missing}
  - {database: orphan, user: anna, dbname: app, role: missing}
  - {database: stale, user: anna, dbname: app, role: reporter, password_file: %q}
  - {database: app, user: reporter, refuse: true}
  - {database: "ap+"}
`, secretFile(t, "host other bert all reject\nhost all all all scram-sha-256"), secretFile(t, "wrong")),
	})
	for _, tt := range []struct{ database, user, serverName, password, want string }{
		{database: "shop", user: "anna", want: "other"},
		{database: "shop", user: "bert", want: "app"},
		{database: "app", user: "bert", want: "app"},
		{database: "app", user: "anna", serverName: "Other.Example.com", want: "other"},
		{database: "app", user: "anna", serverName: "another.example.com", want: "app"},
		{database: "back_door", user: "bert", want: "28000"},
		{database: "gone", user: "anna", want: "3D000"},
		{database: "orphan", user: "anna", want: "28000"},
		{database: "stale", user: "anna", want: "28P01"},
		// The errors must not tell a database without a route from one that does not exist.
		{database: "postgres", user: "anna", want: "no route"},
		{database: "app", user: "reporter", want: "no route"},
		{database: "missing", user: "anna", want: "no route"},
		{database: "postgres", user: "anna", password: "wrong", want: "28P01"},
		{database: "pgbouncer", user: "anna", want: "no route"},
	} {
		config, err := pgconn.ParseConfig(p.DSN(tt.database, tt.user) + " sslmode=require password=" + cmp.Or(tt.password, pgtest.Password(tt.user)))
		must(t, err)
		config.TLSConfig.ServerName = tt.serverName
		conn, err := pgconn.ConnectConfig(t.Context(), config)
		got := code(err)
		if err == nil {
			got = p.run(conn, "SELECT current_database()")
			must(t, conn.Close(t.Context()))
		} else if got == "3D000" && strings.Contains(err.Error(), "no route") {
			got = "no route"
		}
		if got != tt.want {
			t.Errorf("%+v: got %s (%v)", tt, got, err)
		}
	}
	if got := p.run(p.connect("pgbouncer", "app"), "SHOW DATABASES"); !strings.HasPrefix(got, "shop 127.0.0.1 ") {
		t.Errorf("the first row of SHOW DATABASES is %q, want the first alias", got)
	}
}

// TestNotifyAcrossAliases checks that the names of one database share their notifications.
func TestNotifyAcrossAliases(t *testing.T) {
	p := start(t, 0, proxytest.Options{Sections: fmt.Sprintf(`pool: {mode: transaction}
routes: [{database: jobs, user: anna, dbname: app, role: reporter, password_file: %q}]
`, secretFile(t, pgtest.Password("reporter")))})
	listener := p.connect("jobs", "anna")
	p.want(listener, "LISTEN work", "")
	p.want(p.connect("app", "bert"), "NOTIFY work", "")
	must(t, listener.WaitForNotification(t.Context()))
}

// TestRefusalsWithOpenPool checks two refusals that a connection to the primary must not override.
func TestRefusalsWithOpenPool(t *testing.T) {
	p := start(t, 0, proxytest.Options{Listen: "tls: {mode: disable}, drain: 1s, read_only_fallback: none", Sections: fmt.Sprintf(`hold: {timeout: 300ms}
routes:
  - {database: reports, dbname: app, read_only: true}
  - {database: jobs, user: anna, dbname: app, role: reporter, password_file: %q, pool: {mode: transaction}}
`, secretFile(t, pgtest.Password("reporter")))})
	if _, err := p.dial("reports", "anna", ""); code(err) != "57P03" {
		t.Errorf("a read-only route without a standby or a fallback: %v, want 57P03", err)
	}

	p.want(p.connect("jobs", "anna"), "SELECT session_user", "reporter")
	must(t, p.pg.Primary().Exec(t.Context(), "postgres", "ALTER ROLE reporter NOLOGIN"))
	must(t, p.pg.Primary().Exec(t.Context(), "postgres", "SELECT pg_sleep(0.2)")) // logins may use role data of this age
	if _, err := p.dial("jobs", "anna", ""); code(err) != "28000" {
		t.Errorf("a fixed role with NOLOGIN: %v, want 28000", err)
	}
}
