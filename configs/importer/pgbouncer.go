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
	t.doc.set("failover.mode", "external", setting{}, "as before: others promote, pgproxy follows")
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
		t.faults.Add(t.path, "the section [databases] names no database: there is no server")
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
		t.addFirstNote(setting{file: t.path}, fmt.Sprintf("the databases are on %d servers (%s). They must be one primary and its standbys; pgproxy finds out which is which, "+
			"and every database is on all of them. Where they are clusters of their own, each needs a pgproxy of its own: import a file for each, with its databases only", len(hosts), strings.Join(names, ", ")))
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
	"user":                        {Unsupported, "clients reach the servers as the role that they log in as: let them log in as this one"},
	"password":                    {NotNeeded, "clients log in with the servers' passwords, which pgproxy looks up there"},
	"auth_user":                   {NotNeeded, `"pgproxy setup-sql" makes the function that looks up passwords`},
	"auth_dbname":                 {NotNeeded, `"pgproxy setup-sql" makes the function that looks up passwords`},
	"auth_query":                  {NotNeeded, `"pgproxy setup-sql" makes the function that looks up passwords`},
	"client_encoding":             {Unsupported, "set it on the server: ALTER DATABASE ... SET"},
	"datestyle":                   {Unsupported, "set it on the server: ALTER DATABASE ... SET"},
	"timezone":                    {Unsupported, "set it on the server: ALTER DATABASE ... SET"},
	"application_name":            {Unsupported, "clients say their own names; pool.application_name_add_host adds their address"},
	"connect_query":               {Unsupported, "set on the server what it sets: ALTER DATABASE ... SET"},
	"load_balance_hosts":          {NotNeeded, "weights spread the reads, and writes go to the primary"},
	"pool_mode":                   {Unsupported, "pool.mode holds for all"},
	"pool_size":                   {Unsupported, "pool.size holds for all; limits[].max_connections bounds one user or database"},
	"min_pool_size":               {Unsupported, "pool.min holds for all"},
	"reserve_pool":                {Unsupported, "pool.size is the whole"},
	"reserve_pool_size":           {Unsupported, "pool.size is the whole"},
	"query_wait_timeout":          {Unsupported, "pool.wait holds for all"},
	"server_lifetime":             {Unsupported, "pool.lifetime holds for all"},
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
			t.addError(k, "PgBouncer has no such key here")
		case strings.HasSuffix(k.name, " dbname") && k.value != of.name:
			t.addNote(Unsupported, k, "databases have one name: let clients of "+of.name+" connect to "+k.value)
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
		t.doc.set("pool.wait", 24*time.Hour, wait, "query_wait_timeout = 0: without end")
	}
	if t.isSet("server_idle_timeout") {
		if s := t.get("server_idle_timeout"); t.durationValue(s) > 0 {
			t.doc.set("pool.idle", t.durationValue(s), s, "")
		} else {
			t.doc.set("pool.idle", 24*time.Hour, s, "server_idle_timeout = 0: never")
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
			t.addNote(NotNeeded, s, "prepared statements always follow their clients")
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
		t.doc.set("pool.mode", "transaction", s, "pool_mode = statement, and clients may use transactions, too")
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
			t.addNote(Unsupported, t.get(name), "an entry of limits bounds all that match it together: write one for each database or user that needs it")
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
			t.addNote(Unsupported, s, "the file cannot be read here: all roles of the servers get in that have a password")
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
			t.addError(t.get("auth_hba_file"), "cannot be read, and auth_type is hba")
			return
		}
		t.setHBA(filepath.Base(path), t.convertHBA(path, text))
		return
	case "pam", "any":
		t.addNote(Unsupported, kind, "clients log in with the servers' passwords, or by ldap (docs/security.md)")
		method = "md5"
	default:
		t.addError(kind, "PgBouncer has no such method")
		return
	}
	var lines strings.Builder
	if users != "all" {
		fmt.Fprintf(&lines, "# Those in %s. all in the place of the names admits every role of the servers.\n", t.get("auth_file").value)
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
