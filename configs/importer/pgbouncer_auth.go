package importer

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// authentication decides which users can log in to each database, and writes the user file and the HBA files.
func (b *bouncer) authentication() {
	b.authType = b.keyword(b.get("auth_type"), "any", "trust", "plain", "md5", "scram-sha-256", "cert", "hba", "ldap", "pam")
	b.readAuthFile()
	b.addConsole()
	rules := b.rules()
	for _, c := range b.clusters {
		b.convertLookup(c)
	}
	if slices.ContainsFunc(rules, func(r hbaRule) bool { return r.uses("ldap") }) {
		rules = b.admitLDAPUsers(rules)
	}
	if b.authType == "any" {
		b.admitAnyUser()
	}
	b.fileOnly = !slices.ContainsFunc(b.entries(), func(db *database) bool { return db.open })
	listed := setOf(b.listed.users)
	for _, db := range b.entries() {
		if !db.open && !b.fileOnly {
			db.admits = db.admits.intersect(listed)
		}
	}
	if b.fileOnly && len(b.listed.users) == 0 {
		b.addFirstNote(b.get("auth_file"), "NO CLIENT CAN LOG IN, because the file is missing or lists no user, and there is no auth_user; "+
			"copy the lines of PgBouncer's user list into the file "+usersFile)
	}
	if b.fileOnly || len(b.listed.users) > 0 || b.get("auth_file").value != "" {
		b.setUserFile(b.listed, b.get("auth_file"), b.fileOnly)
	}
	b.notePasswords(rules)
	b.writeHBA(rules)
	if users := b.byName[console].admits.names; len(users) > 0 {
		b.doc.set("auth.stats_users", users, setting{}, "admin_users and stats_users")
		b.addDifference("the console is not available if the servers of the cluster main have a database called " + console)
	}
}

// notePasswords names the passwords in auth_file that pgproxy cannot use as PgBouncer does.
func (b *bouncer) notePasswords(rules []hbaRule) {
	uses := func(methods ...string) bool {
		return b.authType != "any" && slices.ContainsFunc(rules, func(r hbaRule) bool { return r.uses(methods...) })
	}
	hashes, scram := !b.fileOnly, !b.fileOnly // auth_query returns hashes
	for _, user := range b.listed.users {
		password := b.listed.passwords[user]
		hashes, scram = hashes || isHashed(password), scram || isVerifier(password)
		if password == "" && uses("password", "md5", "scram-sha-256") {
			b.addNote(Unsupported, setting{file: b.path, value: user}, "pgproxy accepts no empty password; give this user a password in the file "+usersFile+", or a trust rule")
		}
	}
	if uses("password") && hashes {
		b.addNote(Unsupported, b.get("auth_type"), "pgproxy logs in to the servers with the plain password that a client sends; "+
			"where PgBouncer accepted a client but then failed with \"wrong password type\", the login now succeeds")
	}
	// PgBouncer reuses the key from any earlier SCRAM login of the user, and the hash that auth_query has returned.
	if uses("trust", "cert", "peer") && scram {
		b.addNote(Unsupported, b.get("auth_type"), "if the servers ask for a password, a client that sends none needs a plain password or an md5 hash in the file "+usersFile+"; a SCRAM verifier is not enough")
	}
}

func (b *bouncer) readAuthFile() {
	s := b.get("auth_file")
	if s.value == "" {
		b.listed = new(logins)
		return
	}
	path, text, found := b.readPasswords(s.value)
	if !found {
		b.addNote(Unsupported, s, "the file was not found, so its users and their passwords are missing; import again, and name a copy of it on the command line")
	}
	if b.listed = b.readUserlist(path, text); b.listed.has(monitorRole) {
		b.addNote(Unsupported, s, "clients cannot log in as "+monitorRole+", which is pgproxy's own role")
	}
}

// addConsole adds an entry for the console. The entry is needed even without admin_users and stats_users,
// because the wildcard does not match this name.
func (b *bouncer) addConsole() {
	admins, readers := b.get("admin_users"), b.get("stats_users")
	if admins.value != "" {
		b.addNote(Unsupported, admins, `the console supports only SHOW commands; for administration, run "pgproxy" as root, as pgproxy's user, or with a token (pcp.token_file)`)
	}
	b.addDatabase(section{setting: setting{file: b.path, name: console}}, b.clusters[0]).admits = setOf(splitList(admins.value + " " + readers.value))
}

// admitAnyUser converts auth_type = any, with which PgBouncer ignores the client's user name and refuses the
// databases that have no forced user.
func (b *bouncer) admitAnyUser() {
	for _, db := range b.entries() {
		role := db.get("user").value
		for _, user := range append([]string{role}, db.admits.names...) {
			if user != "" && !b.listed.has(user) {
				b.listed.set(user, "")
			}
		}
		if db.open = role != ""; !db.open && db.name != console {
			db.admits = setOf(nil)
			b.addNote(Unsupported, setting{file: db.file, line: db.line, value: db.name}, "auth_type = any requires user=, so PgBouncer refuses all clients of this database, and pgproxy does too")
		}
	}
	b.addNote(Unsupported, b.get("auth_type"), "clients still need no password, but their user name must be a role on the servers or be listed in the file "+usersFile+
		`, as in "name" ""; only admin_users and stats_users can use the console`)
}

// admitLDAPUsers opens all databases to users that are not in auth_file, but only by the LDAP rules. PgBouncer
// refuses LDAP logins to a database that has an auth_user.
func (b *bouncer) admitLDAPUsers(rules []hbaRule) []hbaRule {
	if slices.ContainsFunc(b.entries(), func(db *database) bool { return db.open }) {
		for i, r := range rules {
			if r.uses("ldap") {
				b.addNote(Unsupported, r.from, "PgBouncer does not support LDAP together with auth_user, so this rule now rejects")
				rules[i] = r.rejecting()
			}
		}
		return rules
	}
	for _, db := range b.entries() {
		db.open = true
	}
	b.addDifference("an LDAP user must be a role on the servers, or be listed in the file " + usersFile)
	return restrictUsers(rules, b.listed, func(r hbaRule) bool { return !r.uses("ldap", reject) })
}

// lookup is the query by which PgBouncer finds users that are not in auth_file.
type lookup struct {
	query    string // empty if the query finds every role with its own password
	user     string // the role that runs a custom query
	database string // auth_dbname, for a custom query
}

// standardQuery matches an auth_query that pgproxy's own query can replace, after all white space is removed.
var standardQuery = regexp.MustCompile(`(?i)^select(usename,(passwd|casewhenvaluntil<now\(\)thennullelsepasswdend)from(pg_catalog\.)?pg_shadowwhereusename=\$1|` +
	`rolname,(rolpassword|casewhenrolvaliduntil<(pg_catalog\.)?now\(\)thennullelserolpasswordend)from(pg_catalog\.)?pg_authidwhererolname=\$1(androlcanlogin)?);?$`)

// lookupOf returns the lookup of a database, and whether it has one.
func (b *bouncer) lookupOf(db *database) (l lookup, query setting, exists bool) {
	get := func(name string) setting {
		if own := db.get(name); own.value != "" {
			return own
		}
		return b.get(name)
	}
	query, l = get("auth_query"), lookup{user: get("auth_user").value, database: get("auth_dbname").value}
	if l.user == "" || db.name == console && l.database == "" || b.authType == "any" {
		return lookup{}, query, false
	}
	if l.database != "" {
		// auth_dbname names an entry of [databases]. PgBouncer looks the users up on the servers of that entry.
		b.spellOut(l.database)
		source := b.byName[l.database]
		if source == nil || source.cluster != db.cluster {
			b.addNote(Unsupported, setting{file: db.file, line: db.line, value: db.name}, "auth_dbname is not a database on the same servers, so only the users of auth_file can log in")
			return lookup{}, query, false
		}
		l.database = source.target
	}
	if standardQuery.MatchString(strings.Join(strings.Fields(query.value), "")) {
		return lookup{}, query, true
	}
	l.query = strings.TrimRight(query.value, "; ")
	return l, query, true
}

// lookupFunction runs a custom auth_query with the privileges of auth_user. The monitor role thus needs none of
// them. The arguments are the connection string, the function's body, its owner and the monitor role.
const lookupFunction = `
-- This function runs PgBouncer's auth_query as its auth_user. auth.query in pgproxy.yaml calls it.
\connect -reuse-previous=on %s
CREATE SCHEMA IF NOT EXISTS pgproxy_import;
CREATE OR REPLACE FUNCTION pgproxy_import.auth_query(text, OUT text, OUT text) RETURNS SETOF record
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, "$user", public, pg_temp AS %s;
REVOKE ALL ON FUNCTION pgproxy_import.auth_query(text) FROM PUBLIC;
ALTER FUNCTION pgproxy_import.auth_query(text) OWNER TO %s;
GRANT USAGE ON SCHEMA pgproxy_import TO %[4]s;
GRANT EXECUTE ON FUNCTION pgproxy_import.auth_query(text) TO %[4]s;
`

// convertLookup opens the databases of a cluster that have an auth_user. A custom auth_query is kept, because
// it may exclude roles or read another table. pgproxy has one query for each cluster.
func (b *bouncer) convertLookup(c *cluster) {
	var first *database
	var chosen lookup
	var from setting
	for i := 0; i < len(c.databases); i++ { // lookupOf can add a database
		db := c.databases[i]
		l, query, exists := b.lookupOf(db)
		if exists && first == nil {
			first, chosen, from = db, l, query
		}
		if db.open = exists && l == chosen; exists && !db.open {
			b.addNote(Unsupported, setting{file: db.file, line: db.line, value: db.name}, "a cluster has one auth query, which is that of "+first.name+", so only the users of auth_file can log in to this database")
		}
	}
	if first != nil {
		if user := cmp.Or(first.get("auth_user").value, b.get("auth_user").value); b.listed.passwords[user] == "" {
			b.addDifference("auth_file has no password for the auth_user " + user + "; pgproxy looks up users as its own role, so they can log in even if the servers refused " + user)
		}
	}
	query, database := "", ""
	if chosen.query != "" {
		query, database = "SELECT *, true, NULL::timestamptz FROM pgproxy_import.auth_query($1)", cmp.Or(chosen.database, first.target, "postgres")
		connection := "dbname=" + libpq.Quote(database)
		body := "SELECT name::text, password::text FROM (" + chosen.query + "\n) AS found(name, password)"
		b.lookupSQL[c.name] = fmt.Sprintf(lookupFunction, doubleQuote(connection), sqlquote.Literal(body), doubleQuote(chosen.user), monitorRole)
		b.addNote(Unsupported, from, "the roles script of the cluster "+c.name+" puts this query into a function in the database "+database+
			", which pgproxy uses for all databases of the cluster; the query must return password hashes of existing roles")
	}
	b.setForCluster(c, "auth.query", query, "", from)
	b.setForCluster(c, "auth.database", database, "", setting{})
}
