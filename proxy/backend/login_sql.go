package backend

import (
	"strconv"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// settingsSQL is the expression for auth.Account.Settings of a role and a database, whose OIDs are
// given as SQL. Nothing in it depends on search_path, on the client's settings, or on an
// encoding: the catalog is shared by databases of several. With the setting "role" goes the
// OID of the role that it means, if it may be set.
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

// startedSQL is when the server was started, in microseconds since 1970.
const startedSQL = "SELECT (extract(epoch FROM pg_catalog.pg_postmaster_start_time()) OPERATOR(pg_catalog.*) 1000000)::pg_catalog.int8"

// whoSQL is what a server is asked on a connection of a client behind its login: which run of the
// server it is, which role and which database. It reads no table: a new server process has
// nothing of the catalogs in its memory yet.
const whoSQL = startedSQL + ", a.usesysid, a.datid, NULL, NULL FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid()) AS a"

// loginSQL asks for the settings, too. Behind a login it costs three times as much as whoSQL.
var loginSQL = startedSQL + ", r.oid, d.oid, r.rolsuper, " + settingsSQL("r.oid", "d.oid") +
	" FROM pg_catalog.pg_roles AS r, pg_catalog.pg_database AS d" +
	" WHERE r.rolname" + equals + "SESSION_USER AND d.datname" + equals + "pg_catalog.current_database()"

// noteLogin takes the row that answers whoSQL or loginSQL.
func (c *Conn) noteLogin(row []byte) {
	columns, _ := pgwire.ReadDataRow(row)
	if len(columns) != 5 {
		return
	}
	c.Started, _ = strconv.ParseUint(string(columns[0]), 10, 64) // of microseconds since 1970
	c.Account = auth.Account{Role: parseOID(columns[1]), Database: parseOID(columns[2]), Super: string(columns[3]) == "t", Settings: string(columns[4])}
}

func parseOID(text []byte) uint32 {
	oid, _ := strconv.ParseUint(string(text), 10, 32)
	return uint32(oid)
}
