package importer

import (
	"cmp"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// pgbouncer converts pgbouncer.ini and the files that it refers to.
func (t *translation) pgbouncer(text string) {
	t.settings = make(map[string]setting)
	var file ini
	t.readPgBouncer(&file)(t.path, text)
	t.apply(pgbouncerRules)
	t.listen(t.get("listen_addr"), t.get("listen_port"))
	t.pgbouncerServers(file.databases)
	t.doc.set("failover.mode", "external", setting{}, "as with PgBouncer, another tool must promote a standby; pgproxy follows the new primary")
	t.pgbouncerPools()
	for _, user := range file.users {
		t.databaseNotes(user)
	}
	t.pgbouncerLimits(file.databases, file.users)
	t.pgbouncerAuthentication()
}

// pgbouncerServers adds a backend for each server named in [databases]. It warns if there are several,
// because pgproxy serves a single cluster in which every server has every database.
func (t *translation) pgbouncerServers(databases []section) {
	type host struct {
		address   string
		databases []string
	}
	var hosts []host
	for _, db := range databases {
		t.databaseNotes(db)
		port := cmp.Or(db.get("port"), "5432")
		for _, name := range strings.Split(cmp.Or(db.get("host"), t.socketDirectory()), ",") {
			address := net.JoinHostPort(strings.TrimSpace(name), port)
			if strings.HasPrefix(name, "/") {
				address = name + ":" + port
			}
			i := slices.IndexFunc(hosts, func(h host) bool { return h.address == address })
			if i < 0 && len(hosts) == maxServers {
				t.faults.Stop(db.place(), fmt.Sprintf("more than %d servers", maxServers))
				return
			}
			if i < 0 {
				i, hosts = len(hosts), append(hosts, host{address: address})
			}
			hosts[i].databases = append(hosts[i].databases, db.name)
		}
	}
	if len(hosts) == 0 {
		t.faults.Add(t.path, "the [databases] section is missing or empty, so there is no server to import")
		return
	}
	names := make([]string, len(hosts))
	for i, h := range hosts {
		name, _, _ := net.SplitHostPort(h.address)
		names[i] = firstUnusedName(names, func(s string) string { return s }, hostLabel(name), fmt.Sprintf("server%d", i+1))
		item := fmt.Sprintf("backends[%d].", i)
		t.doc.set(item+"name", names[i], setting{}, "databases: "+strings.Join(h.databases, ", "))
		t.doc.set(item+"address", h.address, setting{}, "")
	}
	if len(hosts) > 1 {
		t.addFirstNote(setting{file: t.path}, fmt.Sprintf("the databases are on %d servers (%s). They must be one primary and its standbys; pgproxy detects which is the primary. "+
			"If they are separate clusters, each needs its own pgproxy: split the file by cluster, and import each part", len(hosts), strings.Join(names, ", ")))
	}
}

// socketDirectory returns the directory of the Unix socket that PgBouncer connects to if a database has no
// host.
func (t *translation) socketDirectory() string {
	if s := t.get("unix_socket_dir"); s.line > 0 && strings.HasPrefix(s.value, "/") {
		return s.value
	}
	return "/var/run/postgresql"
}

// databaseKeys lists the valid keys of an entry in [databases] or [users], each with the note to print for
// it. The keys with an empty text are converted elsewhere.
var databaseKeys = map[string]struct {
	verdict Verdict
	text    string
}{
	"user":                        {Unsupported, "pgproxy connects to the servers with the client's own role; configure the clients to log in as this role"},
	"password":                    {NotNeeded, "clients log in with their PostgreSQL passwords, and pgproxy looks up the password verifiers on the primary"},
	"auth_user":                   {NotNeeded, `the SQL from "pgproxy setup-sql" creates the function that looks up passwords`},
	"auth_dbname":                 {NotNeeded, `the SQL from "pgproxy setup-sql" creates the function that looks up passwords`},
	"auth_query":                  {NotNeeded, `the SQL from "pgproxy setup-sql" creates the function that looks up passwords`},
	"client_encoding":             {Unsupported, "set it on the server with ALTER DATABASE ... SET"},
	"datestyle":                   {Unsupported, "set it on the server with ALTER DATABASE ... SET"},
	"timezone":                    {Unsupported, "set it on the server with ALTER DATABASE ... SET"},
	"application_name":            {Unsupported, "set application_name in the clients; pool.application_name_add_host appends their IP address to it"},
	"connect_query":               {Unsupported, "pgproxy runs no custom query on connect; apply its settings on the server with ALTER DATABASE ... SET"},
	"load_balance_hosts":          {NotNeeded, "pgproxy distributes reads by backends[].weight, and sends writes to the primary"},
	"pool_mode":                   {Unsupported, "pool.mode applies to all databases and users"},
	"pool_size":                   {Unsupported, "pool.size applies to all databases and users; to restrict one of them, use limits[].max_connections"},
	"min_pool_size":               {Unsupported, "pool.min applies to all databases and users"},
	"reserve_pool":                {Unsupported, "there is no reserve pool; if you relied on it, add its size to pool.size"},
	"reserve_pool_size":           {Unsupported, "there is no reserve pool; if you relied on it, add its size to pool.size"},
	"query_wait_timeout":          {Unsupported, "pool.wait applies to all databases and users"},
	"server_lifetime":             {Unsupported, "pool.lifetime applies to all databases and users"},
	"host":                        {},
	"port":                        {},
	"dbname":                      {},
	"max_db_connections":          {},
	"max_user_connections":        {},
	"transaction_timeout":         {},
	"query_timeout":               {},
	"client_idle_timeout":         {},
	"idle_transaction_timeout":    {},
	"max_db_client_connections":   {},
	"max_user_client_connections": {},
}

// databaseNotes adds a note for each key of a database or user entry that is not converted. An unknown key is
// an error.
func (t *translation) databaseNotes(of section) {
	for _, k := range of.keys {
		why, known := databaseKeys[k.name]
		k.name = of.name + " " + k.name
		switch {
		case !known:
			t.addError(k, "not a valid key for a database or user in PgBouncer")
		case strings.HasSuffix(k.name, " dbname") && k.value != of.name:
			t.addNote(Unsupported, k, "pgproxy has no database aliases: clients of "+of.name+" must connect to "+k.value)
		case why.text != "":
			t.addNote(why.verdict, k, why.text)
		}
	}
}

// pgbouncerPools converts the pool settings. It keeps PgBouncer's defaults for the pool size and the wait
// timeout, because the servers and applications were set up for them.
func (t *translation) pgbouncerPools() {
	size := t.get("default_pool_size")
	t.doc.set("pool.size", t.intValue(size), size, "")
	wait := t.get("query_wait_timeout")
	if d := t.durationValue(wait); d > 0 {
		t.doc.set("pool.wait", d, wait, "")
	} else {
		t.doc.set("pool.wait", 24*time.Hour, wait, "query_wait_timeout = 0 means no limit; 24h is pgproxy's maximum")
	}
	if t.isSet("server_idle_timeout") {
		if s := t.get("server_idle_timeout"); t.durationValue(s) > 0 {
			t.doc.set("pool.idle", t.durationValue(s), s, "")
		} else {
			t.doc.set("pool.idle", 24*time.Hour, s, "server_idle_timeout = 0 means no limit; 24h is pgproxy's maximum")
		}
	}
	if t.isSet("server_lifetime") {
		// In PgBouncer, 0 means that a connection is used only once. In pgproxy, it means no limit.
		s := t.get("server_lifetime")
		t.doc.set("pool.lifetime", max(t.durationValue(s), time.Millisecond), s, "")
	}
	if s := t.get("max_prepared_statements"); t.isSet(s.name) {
		if n := t.intValue(s); n > 0 {
			t.doc.set("pool.statements", n, s, "")
		} else {
			t.addNote(NotNeeded, s, "pgproxy always supports prepared statements in transaction mode")
		}
	}
}

// poolMode converts pool_mode. Statement mode becomes transaction mode; the only difference is that statement
// mode forbids multi-statement transactions.
func poolMode(t *translation, s setting) {
	switch s.value {
	case "transaction":
		t.doc.set("pool.mode", "transaction", s, "")
	case "statement":
		t.doc.set("pool.mode", "transaction", s, "was pool_mode = statement; multi-statement transactions are now allowed")
	default:
		t.addError(s, "want session, transaction or statement, got %q", s.value)
	}
}

// limitKeys maps each key of a limits entry to the PgBouncer parameters that set it globally, for a database
// and for a user.
var limitKeys = []struct{ key, global, database, user string }{
	{"max_clients", "", "max_db_client_connections", "max_user_client_connections"},
	{"max_connections", "", "max_db_connections", "max_user_connections"},
	{"query", "query_timeout", "", "query_timeout"},
	{"transaction", "transaction_timeout", "", "transaction_timeout"},
	{"idle_in_transaction", "idle_transaction_timeout", "", "idle_transaction_timeout"},
	{"idle", "client_idle_timeout", "", "client_idle_timeout"},
}

// pgbouncerLimits converts the limits on users and databases. pgproxy applies only the first matching entry
// of limits, so the entries for users come first, and every entry repeats the global limits.
func (t *translation) pgbouncerLimits(databases, users []section) {
	n := 0
	add := func(selector string, of section, key func(i int) string) {
		item := fmt.Sprintf("limits[%d].", n)
		own := false
		var entries []entry
		for i, b := range limitKeys {
			from := t.get(b.global)
			if b.global == "" {
				from = setting{}
			}
			for _, k := range of.keys {
				if k.name == key(i) {
					from, own = k, true
				}
			}
			if from.value == "" || equalsDefault(from.value, "0") || equalsDefault(from.value, "0s") {
				continue
			}
			var value any
			amount, ok := parseQuantity(from.value, "0")
			if value = int(amount); i >= 2 {
				value = time.Duration(amount) * time.Second
			}
			if !ok {
				t.addError(from, "want a number, got %q", from.value)
			}
			entries = append(entries, entry{path: item + b.key, value: value, from: from})
		}
		if !own && selector != "" || len(entries) == 0 {
			return
		}
		if selector != "" {
			t.doc.set(item+selector, of.name, setting{}, "")
		}
		for _, e := range entries {
			t.doc.set(e.path, e.value, e.from, "")
		}
		n++
	}
	for _, u := range users {
		add("user", u, func(i int) string { return limitKeys[i].user })
	}
	for _, db := range databases {
		if db.name != "*" {
			add("database", db, func(i int) string { return limitKeys[i].database })
		}
	}
	add("", section{}, func(int) string { return "" })
	for _, name := range []string{"max_db_connections", "max_user_connections", "max_db_client_connections", "max_user_client_connections"} {
		if t.isSet(name) {
			t.addNote(Unsupported, t.get(name), "an entry in limits applies to the total of all matching clients; add an entry for each database or user that needs this limit")
		}
	}
}

// clientTLS converts client_tls_sslmode. The verify modes become "require", because in pgproxy the HBA rules
// demand client certificates.
func clientTLS(t *translation, s setting) {
	mode := map[string]string{"disable": "disable", "allow": "allow", "prefer": "allow", "require": "require", "verify-ca": "require", "verify-full": "require"}[s.value]
	if mode == "" {
		t.addError(s, "want disable, allow, prefer, require, verify-ca or verify-full, got %q", s.value)
		return
	}
	t.doc.set("listen.tls.mode", mode, s, "")
}

func serverTLS(t *translation, s setting) {
	t.doc.set("backend_tls.mode", s.value, s, "")
}

// pgbouncerAuthentication generates the HBA rules from auth_type. Unless auth_user is set, they admit only
// the users listed in auth_file, as PgBouncer does.
func (t *translation) pgbouncerAuthentication() {
	kind, users := t.get("auth_type"), "all"
	if s := t.get("auth_file"); s.value != "" {
		path, text, found := t.readRelated(s.value)
		if !found {
			t.addNote(Unsupported, s, "the file was not found, so the generated HBA rules are not restricted to the users in it")
		}
		var names []string
		for _, l := range t.readUserlist(path, text) {
			names = append(names, `"`+strings.ReplaceAll(l.user, `"`, `""`)+`"`)
			t.knownLogins = append(t.knownLogins, l)
		}
		if !t.isSet("auth_user") && len(names) > 0 {
			users = strings.Join(names, ",")
		}
	}
	method, transport := kind.value, "host"
	switch method {
	case "md5", "scram-sha-256", "trust":
	case "plain":
		method = "password"
	case "cert":
		transport = "hostssl"
	case "ldap":
		method += " " + t.get("auth_ldap_options").value
	case "hba":
		path, text, found := t.readRelated(t.get("auth_hba_file").value)
		if !found {
			t.addError(t.get("auth_hba_file"), "cannot read the file, which auth_type = hba requires")
			return
		}
		t.setHBA(filepath.Base(path), t.convertHBA(path, text))
		return
	case "pam", "any":
		t.addNote(Unsupported, kind, "clients must log in with their PostgreSQL passwords, or you can configure ldap (docs/security.md)")
		method = "md5"
	default:
		t.addError(kind, "not an authentication method of PgBouncer")
		return
	}
	var lines strings.Builder
	if users != "all" {
		fmt.Fprintf(&lines, "# These are the users from %s. To admit every role, replace the list of names with the keyword all.\n", t.get("auth_file").value)
	}
	if strings.HasPrefix(t.get("client_tls_sslmode").value, "verify-") {
		transport = "hostssl"
		if method != "cert" {
			method += " clientcert=" + t.get("client_tls_sslmode").value
		}
	}
	if transport == "host" {
		fmt.Fprintf(&lines, "local    all  %s       %s\n", users, strings.Fields(method)[0])
	}
	fmt.Fprintf(&lines, "%-7s  all  %s  all  %s\n", transport, users, method)
	t.setHBA(filepath.Base(t.path), t.convertHBA(hbaFile, lines.String()))
}
