package lb

import "strings"

// The queries in this file tell cheaply whether a Snapshot is still current. They may run in a client's connection, so
// they qualify every name, and their results depend on no setting.

// serverRun differs between servers, and changes with every restart and promotion.
const serverRun = `pg_catalog.encode(pg_catalog.timestamptz_send(pg_catalog.pg_postmaster_start_time()), 'hex'), pg_catalog.pg_is_in_recovery()`

// CommitsQuery returns a string that stays the same until a transaction that has written ends, in any database.
const CommitsQuery = `SELECT pg_catalog.concat_ws(' ', ` + serverRun + `, pg_catalog.pg_current_snapshot())`

// VersionQuery returns two strings. The first is that of CommitsQuery. The second is a checksum of the catalog rows' versions,
// which changes whenever the result of ListQuery does. The only exception is a change to an object that initdb has created:
// reading the built-in functions would double the cost.
var VersionQuery = CommitsQuery + `, pg_catalog.concat_ws(' ', ` + serverRun + `, pg_catalog.hashname(pg_catalog.current_database()),
    pg_catalog.sum(pg_catalog.hashtextextended(xmin::pg_catalog.text, 0))) AS pgproxy_schema_check
FROM (` + strings.NewReplacer(
	"FROM ", "SELECT xmin FROM pg_catalog.", "\n", "\nUNION ALL ", ">=", "OPERATOR(pg_catalog.>=)", "=", "OPERATOR(pg_catalog.=)",
).Replace(versionedRows) + `) AS versions`

// versionedRows selects at least the rows of ListQuery. Each condition can use an index. 3079 is the OID of pg_extension.
const versionedRows = `FROM pg_proc WHERE oid >= 16384
FROM pg_class WHERE oid >= 16384
FROM pg_type WHERE oid >= 16384
FROM pg_operator WHERE oid >= 16384
FROM pg_cast WHERE oid >= 16384
FROM pg_attrdef
FROM pg_constraint WHERE oid >= 16384
FROM pg_index WHERE indexrelid >= 16384
FROM pg_partitioned_table
FROM pg_rewrite WHERE oid >= 16384
FROM pg_policy
FROM pg_trigger
FROM pg_sequence
FROM pg_amproc WHERE oid >= 16384
FROM pg_inherits
FROM pg_attribute WHERE attrelid >= 16384 AND attnum >= 1
FROM pg_depend WHERE refclassid = 3079
FROM pg_extension`
