package importer

import (
	"slices"
	"strings"
	"time"
)

// bouncer holds the state of the import of pgbouncer.ini.
type bouncer struct {
	*translation
	users     sections
	databases []*database // the entries of [databases] except the wildcard, and the console
	byName    map[string]*database
	fallback  *database  // the wildcard entry, or nil
	clusters  []*cluster // the first is main

	authType string
	listed   *logins // the users of auth_file
	fileOnly bool    // true if no database admits users that are not listed

	poolModes     map[string]bool // the pool modes of all routes
	mainHasLimits bool            // true if the top-level section limits exists, which other clusters inherit
}

// pgbouncer converts pgbouncer.ini and the files that it refers to.
func (t *translation) pgbouncer(text string) {
	file := t.readPgBouncer(text)
	t.apply(pgbouncerRules)
	b := &bouncer{translation: t, users: file.users, byName: make(map[string]*database), poolModes: make(map[string]bool)}
	t.listen(t.get("listen_addr"), t.get("listen_port"))
	t.unixSocket(t.get("unix_socket_dir"), t.get("unix_socket_mode"))
	t.doc.set("listen.max_clients", t.intValue(t.get("max_client_conn")), t.get("max_client_conn"), "")
	t.doc.set("failover.mode", "external", setting{}, "as with PgBouncer, another tool must promote a standby; pgproxy follows the new primary")
	b.clientTLS()
	b.serverTLS()
	b.connectionTimes()
	for _, user := range file.users.all {
		b.checkKeys(user, userKeys)
	}
	if b.readDatabases(file.databases.all); len(b.clusters) == 0 || t.faults.Stopped() {
		return
	}
	if len(b.clusters) > 1 {
		b.addNote(Unsupported, b.get("max_client_conn"), "the last tenth of listen.max_clients is reserved for clusters that have less than an equal share of the clients; raise it if one cluster needs them all")
	}
	b.authentication()
	b.writeClusters()
	b.writeRoutes()
	b.noteTimeouts()
	for _, c := range b.clusters {
		b.writeLimits(c)
	}
	t.addDifference("clients wait for a primary, so if the host of an entry in [databases] is a standby, give its route read_only: true (docs/migrate-pgbouncer.md)")
	t.addDifference("pgproxy refuses physical replication connections, and the console has no built-in user pgbouncer for the Unix socket")
}

// keyword returns the value of s in lower case. It records an error unless that is one of the choices.
func (t *translation) keyword(s setting, choices ...string) string {
	value := strings.ToLower(s.value)
	if !slices.Contains(choices, value) {
		last := len(choices) - 1
		t.addError(s, "want %s or %s, got %q", strings.Join(choices[:last], ", "), choices[last], s.value)
	}
	return value
}

func (b *bouncer) sslMode(name string) (setting, string) {
	s := b.get(name)
	return s, b.keyword(s, "disable", "allow", "prefer", "require", "verify-ca", "verify-full")
}

// systemAuthorities is Debian's file of trusted certificate authorities.
const systemAuthorities = "/etc/ssl/certs/ca-certificates.crt"

// setAuthorities stores the CA file for a mode that verifies certificates. Without a file, PgBouncer uses the
// system's authorities.
func (b *bouncer) setAuthorities(key string, mode, file setting) {
	if b.setFile(key, file); file.value == "" {
		b.doc.set(key, systemAuthorities, setting{}, "the system's certificate authorities")
		b.addNote(Unsupported, mode, "pgproxy needs a file of certificate authorities, so "+key+" is set to "+systemAuthorities+"; check that your system has this file")
	}
}

// clientTLS converts the TLS settings for clients. The verify modes become "require", because in pgproxy the
// HBA rules demand client certificates.
func (b *bouncer) clientTLS() {
	s, mode := b.sslMode("client_tls_sslmode")
	if mode == "disable" {
		return
	}
	b.setFile("listen.tls.cert_file", b.get("client_tls_cert_file"))
	b.setFile("listen.tls.key_file", b.get("client_tls_key_file"))
	b.setFile("listen.tls.client_ca_file", b.get("client_tls_ca_file"))
	if mode != "allow" && mode != "prefer" {
		b.doc.set("listen.tls.mode", "require", s, "")
	}
	if strings.HasPrefix(mode, "verify-") {
		b.setAuthorities("listen.tls.client_ca_file", s, b.get("client_tls_ca_file"))
	}
}

// serverTLS converts the TLS settings for servers. Unlike libpq and pgproxy, PgBouncer uses the CA file only
// in the verify modes.
func (b *bouncer) serverTLS() {
	s, mode := b.sslMode("server_tls_sslmode")
	if b.isSet(s.name) {
		b.doc.set("backend_tls.mode", mode, s, "")
	}
	if mode != "disable" {
		b.setFile("backend_tls.cert_file", b.get("server_tls_cert_file"))
		b.setFile("backend_tls.key_file", b.get("server_tls_key_file"))
	}
	if strings.HasPrefix(mode, "verify-") {
		b.setAuthorities("backend_tls.ca_file", s, b.get("server_tls_ca_file"))
	}
}

// connectionTimes converts the pool settings that no route can override.
func (b *bouncer) connectionTimes() {
	b.setLimited("pool.wait", b.get("query_wait_timeout"), 24*time.Hour)
	if s := b.get("server_idle_timeout"); b.isSet(s.name) {
		b.setLimited("pool.idle", s, 24*time.Hour)
	}
	if s := b.get("server_lifetime"); b.isSet(s.name) {
		// In PgBouncer, 0 means that a connection is used only once. In pgproxy, it means no limit.
		b.doc.set("pool.lifetime", max(b.durationValue(s), time.Millisecond), s, "")
	}
	if s := b.get("max_prepared_statements"); b.isSet(s.name) {
		if n := b.intValue(s); n > 0 {
			b.doc.set("pool.statements", n, s, "")
		} else {
			b.addNote(NotNeeded, s, "pgproxy always supports prepared statements in transaction mode")
		}
	}
}

const (
	noReservePool = "there is no reserve pool; if you relied on it, add its size to pool.size"
	setOnServer   = "set it on the server with ALTER DATABASE ... SET"
	oneWaitLimit  = "pool.wait applies to all databases and users"
)

// databaseKeys and userKeys list the valid keys of an entry in [databases] and [users]. A key with a text is
// not converted, and the text says what to do instead.
var (
	databaseKeys = map[string]string{
		"host": "", "port": "", "dbname": "", "user": "", "password": "", "load_balance_hosts": "",
		"auth_user": "", "auth_dbname": "", "auth_query": "",
		"pool_mode": "", "pool_size": "", "min_pool_size": "", "max_db_connections": "", "max_db_client_connections": "",
		"client_encoding": setOnServer, "datestyle": setOnServer, "timezone": setOnServer,
		"reserve_pool": noReservePool, "reserve_pool_size": noReservePool, "query_wait_timeout": oneWaitLimit,
		"application_name": "set application_name in the clients; pool.application_name_add_host appends their IP address to it",
		"connect_query":    "pgproxy runs no custom query on connect; apply its settings on the server with ALTER DATABASE ... SET",
		"server_lifetime":  "pool.lifetime applies to all databases and users",
	}
	userKeys = map[string]string{
		"pool_mode": "", "pool_size": "", "max_user_connections": "", "max_user_client_connections": "",
		"query_timeout": "", "transaction_timeout": "", "idle_transaction_timeout": "", "client_idle_timeout": "",
		"reserve_pool_size": noReservePool, "query_wait_timeout": oneWaitLimit,
	}
)

// checkKeys adds a note for each key of a database or user entry that is not converted. As in PgBouncer, an
// unknown key is an error.
func (b *bouncer) checkKeys(of section, valid map[string]string) {
	for i, k := range of.keys {
		name := k.name
		advice, known := valid[name]
		switch k.name = of.name + " " + name; {
		case !known && slices.ContainsFunc(of.keys[:i], func(k setting) bool { return k.name == "password" }):
			b.addError(of.setting, "item number %d has no valid key; it may be the rest of a password that needs quotes", i+1)
		case !known:
			b.addError(k, "not a valid key for a database or user in PgBouncer")
		case name == "pool_mode":
			b.checkPoolMode(k)
		case advice != "":
			b.addNote(Unsupported, k, advice)
		}
	}
}
