package migration

import (
	"crypto/md5" // PostgreSQL's md5 passwords
	"fmt"
	"os"
	"os/user"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestPgBouncer compares PgBouncer with the imported pgproxy for generated configurations.
func TestPgBouncer(t *testing.T) {
	s := newStage(t)
	eachSeed(t, 8, 100, func(t *testing.T, d dice) {
		configuration := s.bouncerFiles(t, d)
		x := s.withPgBouncer(t, configuration)
		admitted := x.compareLogins(t, x.matrix(d, "app", "shop", "anna", "my.alias", "postgres", "pgbouncer"), bouncerDifferences(x.differences, configuration["userlist.txt"]))
		if len(admitted) > 0 && !otherCounts.MatchString(x.differences) {
			x.compareCrowds(t, admitted[0])
		}
	})
}

// withPgBouncer starts PgBouncer and the imported pgproxy.
func (s *stage) withPgBouncer(t *testing.T, configuration files) comparison {
	x := comparison{stage: s, old: s.newProxy(t, configuration)}
	args := []string{x.old.path("pgbouncer.ini")}
	if os.Getuid() == 0 {
		check(t, os.Chmod(x.old.path("proxy.key"), 0o644))
		args = append(args, "--user=nobody")
	}
	x.old.start(t, x.old.listens, peer(t, "pgbouncer"), args...)
	x.imported, x.differences = s.migrate(t, configuration, "pgbouncer.ini")
	return x
}

// otherCounts matches the differences that change the number of server connections for a crowd.
var otherCounts = regexp.MustCompile(`uses transaction mode instead|share the sum of their connection limits|now share max_|max_client_conn = 5: the last tenth`)

// bouncerDifferences lists the differences by which pgproxy refuses clients that PgBouncer admits.
func bouncerDifferences(summary, userlist string) []difference {
	// about reports whether a line of the summary with the given text names the client's database or the wildcard.
	about := func(text string) difference {
		return difference{text, func(c client) bool {
			return regexp.MustCompile(` (` + regexp.QuoteMeta(c.database) + `|\*)[ ,:].*` + text).MatchString(summary)
		}}
	}
	return []difference{
		{"listens only on 127.0.0.1", func(c client) bool { return c.via == viaOtherAddress }},
		{"rejects all clients there", client.local},
		{"their user name must be a role", func(c client) bool { return c.user == stranger || c.database == "pgbouncer" }},
		{"this rule now rejects all its users there", func(c client) bool { return c.database == c.user || strings.Contains(summary, "* dbname") }},
		{"a SCRAM verifier is not enough", func(c client) bool {
			return strings.Contains(userlist, `"`+c.user+`" "SCRAM`) || !strings.Contains(userlist, `"`+c.user+`"`)
		}},
		about("but pgproxy's rules see only the database"),
		about("cannot log in as a fixed role with this password hash"),
		{"accepts no empty password", func(c client) bool { return c.password == "" && strings.Contains(userlist, `"`+c.user+`" ""`) }},
		about("only the users of auth_file can log in"),
	}
}

// bouncerFiles generates pgbouncer.ini and its related files from the features that public files use.
func (s *stage) bouncerFiles(t *testing.T, d dice) files {
	authType := d.pick("md5", "MD5", "scram-sha-256", "SCRAM-SHA-256", "plain", "trust", "any", "cert", "hba", "hba", "hba", "hba", "")
	tlsMode := d.maybe(2, "allow", "prefer", "require", "verify-ca", "verify-full", "disable")
	if authType == "cert" {
		tlsMode = "verify-full"
	}
	listen := d.pick("listen_addr = 127.0.0.1", "listen_addr=127.0.0.1  ", "listen_addr = 127.0.0.1, 127.0.0.2", "listen_addr = 127.0.0.1\nunix_socket_dir =", "")
	if !strings.Contains(listen, "socket") {
		listen += "\n" + d.maybe(2, "unix_socket_dir = {dir}", "unix_socket_dir = /tmp")
	}
	settings := []string{
		listen, "listen_port = {port}", "server_login_retry = 0", "auth_hba_file = {dir}/hba.conf", "auth_ident_file = ident.conf",
		d.maybe(12, "unix_socket_mode = 0770"),
		d.maybe(4, "auth_user = lookup", "auth_user = lookup\nauth_dbname = app"),
		d.maybe(2, "auth_query = SELECT usename, passwd FROM pg_shadow WHERE usename=$1", "auth_query = SELECT usename, passwd FROM pg_shadow WHERE usename = $1 AND NOT usesuper;"),
		d.maybe(2, "admin_users = boss", "stats_users = anna bert", "stats_users = ghost, carl"),
		d.maybe(2, "pool_mode = transaction", "pool_mode = Transaction", "pool_mode = session", d.maybe(3, "pool_mode = statement")),
		d.pick("default_pool_size = 2", "default_pool_size = 03", "default_pool_size = 4", "default_pool_size = 0", ""),
		d.maybe(6, "max_db_connections = 3"), d.maybe(8, "max_user_connections = 2"), d.maybe(8, "max_client_conn = 5"),
		d.maybe(10, "max_db_client_connections = 4", "max_user_client_connections = 3"),
		"client_tls_cert_file = {dir}/proxy.crt", "client_tls_key_file = {dir}/proxy.key", "client_tls_ca_file = {dir}/ca.crt",
	}
	if authType != "" {
		settings = append(settings, "auth_type = "+authType)
	}
	if tlsMode != "" {
		settings = append(settings, "client_tls_sslmode = "+tlsMode)
	}
	users := "[users]\n" + d.maybe(2, "anna = pool_mode=transaction\n", "anna = pool_mode=session pool_size=1\n", "anna = max_user_connections=1\n") +
		d.maybe(3, "service = pool_size=5\n", "service = max_user_connections=2\n", "carl = pool_size=1\n", "bert = query_timeout=60\n")
	databases := s.bouncerDatabases(d, authType == "any")
	// PgBouncer counts a forced user's idle connections toward max_user_connections, but does not close them for a
	// client of another database. That client waits until they time out.
	if strings.Contains(databases, " user=") && strings.Contains(users+strings.Join(settings, ""), "max_user_connections") {
		settings = append(settings, "server_idle_timeout = 0.3")
	}
	// The list may be missing only if no auth_user needs its password from it.
	if d.oneIn(8) && !strings.Contains(databases+strings.Join(settings, ""), "auth_user") {
		settings = append(settings, d.maybe(2, "auth_file = missing.txt"))
	} else {
		settings = append(settings, d.pick("auth_file = userlist.txt", "auth_file = {dir}/userlist.txt"))
	}
	all := files{"userlist.txt": s.userlist(d), "hba.conf": bouncerRules(d), "databases.ini": databases}
	if d.oneIn(4) {
		databases = "%include {dir}/databases.ini\n"
	}
	all["pgbouncer.ini"] = "; generated\n[databases]\n" + databases + users + "[pgbouncer]\n" + strings.Join(settings, "\n") + "\n"
	if d.oneIn(5) {
		all["pgbouncer.ini"] = strings.ReplaceAll(all["pgbouncer.ini"], "\n", "\r\n")
	}
	self, err := user.Current()
	check(t, err)
	all["ident.conf"] = fmt.Sprintf("people %q anna\npeople web1 %s\n", self.Username, d.pick("bert", "all"))
	return all
}

func (s *stage) bouncerDatabases(d dice, mostlyForced bool) string {
	var b strings.Builder
	servers := []int{s.strict.Port, s.trusting.Port}
	d.Shuffle(2, func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	for _, name := range []string{"app", "shop", "anna", "my.alias", "*"} {
		if name != "app" && d.oneIn(2) {
			continue
		}
		keys := []string{
			fmt.Sprintf("host=127.0.0.1 port=%d", servers[d.IntN(4)/3]),
			d.maybe(4, "dbname=app", "dbname = 'shop'"), d.maybe(6, "auth_user=lookup"),
			d.maybe(4, "pool_mode=transaction", "pool_mode=SESSION"), d.maybe(4, "pool_size=1", "pool_size=5"), d.maybe(6, "max_db_connections=2"),
		}
		if name == "my.alias" {
			keys = append(keys, d.pick("dbname=app", "dbname=shop", "dbname=postgres"))
		}
		if d.oneIn(4) != mostlyForced {
			keys = append(keys, d.pick("user=service password='it''s service'", "user=service password='it''s service'", "user=anna"))
		}
		fmt.Fprintf(&b, "%s = %s\n", name, strings.Join(keys, " "))
	}
	return b.String()
}

func (s *stage) userlist(d dice) string {
	lines := []string{`"lookup" "it's lookup"`}
	for _, name := range patterns {
		lines[0] += fmt.Sprintf("\n%q \"other\"", name)
	}
	for _, name := range []string{"anna", "bert", "service", stranger} {
		hash := fmt.Sprintf("md5%x", md5.Sum([]byte(password(name)+name)))
		secret := d.pick(password(name), password(name), password(name), password(name), hash, s.verifiers[name], "other", "")
		lines = append(lines, d.maybe(15, "; a comment\n", "# not a comment\n")+fmt.Sprintf(`"%s" "%s"`, name, secret))
	}
	return strings.Join(slices.Delete(lines, 2, 2+d.IntN(2)), "\n") + "\n"
}

// bouncerRules generates an HBA file, including rules that PgBouncer ignores and PostgreSQL does not.
func bouncerRules(d dice) string {
	var b strings.Builder
	for range 2 + d.IntN(5) {
		kind := d.pick("local", "host", "host", "host", "hostssl", "hostnossl")
		address := d.pick("127.0.0.1/32", "127.0.0.0/8", "all", "0.0.0.0/0", "127.0.0.2 255.255.255.255", d.pick("127.0.0.1/8", "localhost", "samehost"))
		if kind == "local" {
			address = ""
		}
		fmt.Fprintln(&b, kind,
			d.pick("all", "all", "app", "shop", "my.alias", `app, "shop"`, "sameuser", "pgbouncer", d.pick("/.*", "*", "samerole", `"all"`)),
			d.pick("all", "all", "all", "anna", "bert,carl", "boss", d.pick("+anna", "sameuser")), address,
			d.pick("trust", "trust", "md5", "scram-sha-256", "password", "reject", "cert", "cert map=people", "peer map=people", d.pick("ident", "md5 clientcert=verify-ca", "cert map=none")))
	}
	return b.String() + d.maybe(2, "host all all 127.0.0.0/8 md5\nlocal all all trust # the rest\n")
}
