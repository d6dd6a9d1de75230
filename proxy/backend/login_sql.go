package backend

import (
	"strconv"

	"github.com/pgproxy/pgproxy/internal/postgres/keepalive"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// settingsSQL returns an SQL expression that encodes the settings from ALTER ROLE and ALTER DATABASE as one
// string (auth.Account.Settings). role and database are SQL expressions for the OIDs.
//
// The result does not depend on search_path or the client's settings. Nor does it depend on the encoding,
// because databases with different encodings share pg_db_role_setting. For the setting "role", the OID of the
// target role is appended if SET ROLE to it is permitted.
func settingsSQL(role, database string) string {
	return "(SELECT pg_catalog.encode(pg_catalog.replace(pg_catalog.array_agg(" +
		"CASE WHEN pg_catalog.left(e.c, 5)" + equals + "'role=' THEN pg_catalog.concat(e.c, '=', (SELECT m.oid FROM pg_catalog.pg_roles AS m" +
		" WHERE m.rolname" + equals + "pg_catalog.substr(e.c, 6)::pg_catalog.name AND pg_catalog.pg_has_role(" + role + ", m.oid, 'MEMBER')))" +
		" ELSE e.c END ORDER BY s.setrole, s.setdatabase, e.n)::pg_catalog.text," +
		" pg_catalog.chr(92), pg_catalog.repeat(pg_catalog.chr(92), 2))::pg_catalog.bytea, 'escape')" +
		" FROM pg_catalog.pg_db_role_setting AS s, pg_catalog.unnest(s.setconfig) WITH ORDINALITY AS e (c, n)" +
		" WHERE s.setrole" + equals + "ANY (ARRAY[0, " + role + "]) AND s.setdatabase" + equals + "ANY (ARRAY[0, " + database + "]))"
}

const equals = " OPERATOR(pg_catalog.=) "

// startedSQL selects the server's start time in microseconds since 1970.
const startedSQL = "SELECT (extract(epoch FROM pg_catalog.pg_postmaster_start_time()) OPERATOR(pg_catalog.*) 1000000)::pg_catalog.int8"

// identitySQL selects the server's start time and the OIDs of the session's role and database. It runs on a
// client's connection right after the login. It reads no table, because a new server process has empty
// catalog caches.
const identitySQL = startedSQL + ", a.usesysid, a.datid, NULL, NULL, pg_catalog.pg_is_in_recovery(), " + keepalive.LoadedSQL +
	" FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid()) AS a"

// loginSQL selects the server's start time, the OIDs of the session's role and database, the superuser flag,
// and the settings of that role and database. Right after a login, it takes three times as long as
// identitySQL, which omits the last two.
var loginSQL = startedSQL + ", r.oid, d.oid, r.rolsuper, " + settingsSQL("r.oid", "d.oid") +
	", pg_catalog.pg_is_in_recovery(), " + keepalive.LoadedSQL + " FROM pg_catalog.pg_roles AS r, pg_catalog.pg_database AS d" +
	" WHERE r.rolname" + equals + "SESSION_USER AND d.datname" + equals + "pg_catalog.current_database()"

// noteLogin parses the result row of identitySQL or loginSQL. Both end with pg_is_in_recovery() and keepalive.LoadedSQL.
func (c *Conn) noteLogin(row []byte) {
	columns, _ := pgwire.ReadDataRow(row)
	if len(columns) != 7 {
		return
	}
	c.Started, _ = strconv.ParseUint(string(columns[0]), 10, 64) // microseconds since 1970; 0 if malformed
	c.Account = auth.Account{Role: parseOID(columns[1]), Database: parseOID(columns[2]), Super: string(columns[3]) == "t", Settings: string(columns[4])}
	c.inRecovery, c.loaded = string(columns[5]) == "t", string(columns[6])
}

func parseOID(text []byte) uint32 {
	oid, _ := strconv.ParseUint(string(text), 10, 32)
	return uint32(oid)
}
