package lb

import "strings"

// notFunction lists the keywords that are not a function name when they precede a parenthesis (kwlist.h of
// PostgreSQL 13 to 19). They are:
//
//   - the reserved keywords,
//   - the col_name_keyword entries of gram.y, whose constructs call nothing volatile, and
//   - the type_func_name_keyword entries that are operators.
//
// The catalog is still consulted for them, because they can name a function after a dot, or in a version that
// predates the keyword.
var notFunction = set(`
	all analyse analyze and any array as asc asymmetric both case cast check collate
	column constraint create current_catalog current_date current_role current_time
	current_timestamp current_user default deferrable desc distinct do else end except
	false fetch for foreign from grant group having in initially intersect into lateral
	leading limit localtime localtimestamp not null offset on only or order placing
	primary references returning select session_user some symmetric system_user table
	then to trailing true union unique user using variadic when where window with

	between bigint bit boolean char character coalesce dec decimal exists extract float
	greatest grouping inout int integer interval least national nchar none normalize
	nullif numeric out overlay position precision real row setof smallint substring time
	timestamp treat trim values varchar xmlattributes xmlconcat xmlelement xmlexists
	xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable

	json json_array json_arrayagg json_exists json_object json_objectagg json_query
	json_scalar json_serialize json_table json_value

	ilike join like overlaps`)

// notColumn lists the type_func_name_keyword entries of gram.y that notFunction lacks. A word that is in neither list
// can name a column or a savepoint without quotes.
var notColumn = set(`authorization binary collation concurrently cross current_schema freeze full inner is isnull left
	natural notnull outer right similar tablesample verbose`)

// notFunctionAfter lists keywords that can be function names but are not in certain positions. Each maps to
// the preceding tokens after which it is only a keyword, such as OVER after ")". A nil set matches any
// preceding token.
var notFunctionAfter = map[string]map[string]bool{
	"over":         set(") nulls"),
	"filter":       set(")"),
	"repeatable":   set(")"),
	"by":           nil,
	"sets":         set("grouping"),
	"materialized": nil,
	"zone":         set("time"),
	"operator":     nil,
	"columns":      nil,
	"escape":       nil,
	"set":          nil,
	"conflict":     set("on"),
	"insert":       set("then"),
	"varying":      set("character char nchar bit"),
	"second":       set("to interval ?"), // as in interval '1' second (3)
}

// serverDependentFunctions lists the built-in and contrib functions that write or whose result depends on the
// server. The value holds any additional effects on the session. Most of these functions are also declared
// VOLATILE.
var serverDependentFunctions = map[string]Effect{
	"version": 0, "current_setting": 0,
	"inet_server_addr": 0, "inet_server_port": 0, "inet_client_addr": 0, "inet_client_port": 0,
	"nextval": 0, "currval": EffectLastValue, "lastval": EffectLastValue, "setval": 0,
	"random": 0, "random_normal": 0, "normal_rand": 0, "gen_random_uuid": 0, "uuidv4": 0, "uuidv7": 0,
	"clock_timestamp": 0, "timeofday": 0, "mxid_age": 0, "currtid": 0, "currtid2": 0,
	"loread": 0, "lowrite": 0, "lo_import": 0, "lo_export": 0, "lo_creat": 0, "lo_create": 0,
	"lo_open": 0, "lo_close": 0, "lo_unlink": 0, "lo_lseek": 0, "lo_lseek64": 0, "lo_tell": 0,
	"lo_tell64": 0, "lo_truncate": 0, "lo_truncate64": 0, "lo_get": 0, "lo_put": 0, "lo_from_bytea": 0,
	"setseed":    EffectMayChangeState | EffectSurvivesReset,
	"set_config": EffectSetConfig | EffectMayChangeState | EffectSurvivesReset,

	"pg_advisory_lock": EffectSessionLock, "pg_advisory_lock_shared": EffectSessionLock,
	"pg_try_advisory_lock": EffectSessionLock, "pg_try_advisory_lock_shared": EffectSessionLock,
	"pg_advisory_unlock": EffectUnpin, "pg_advisory_unlock_shared": EffectUnpin, "pg_advisory_unlock_all": EffectUnpin,
	"pg_replication_origin_session_setup": EffectMayChangeState | EffectSurvivesReset,
	"pg_replication_origin_session_reset": EffectMayChangeState | EffectSurvivesReset,
	// a replication slot may be temporary and belong to the session
	"pg_create_physical_replication_slot": EffectMayChangeState | EffectSurvivesReset,
	"pg_create_logical_replication_slot":  EffectMayChangeState | EffectSurvivesReset,
	"pg_copy_physical_replication_slot":   EffectMayChangeState | EffectSurvivesReset,
	"pg_copy_logical_replication_slot":    EffectMayChangeState | EffectSurvivesReset,
	"pg_start_backup":                     EffectMayChangeState | EffectSurvivesReset,
	"pg_stop_backup":                      EffectMayChangeState | EffectSurvivesReset,
	"pg_backup_start":                     EffectMayChangeState | EffectSurvivesReset,
	"pg_backup_stop":                      EffectMayChangeState | EffectSurvivesReset,
}

// sideEffectFreeFunctions lists the functions whose result depends on the server but that only return a
// value, so that they are safe to run twice.
var sideEffectFreeFunctions = map[string]bool{
	"version": true, "current_setting": true, "pg_is_in_recovery": true, "pg_backend_pid": true,
	"inet_server_addr": true, "inet_server_port": true, "inet_client_addr": true, "inet_client_port": true,
	"clock_timestamp": true, "timeofday": true, "random": true, "gen_random_uuid": true,
}

// runsSQL reports whether a built-in or contrib function takes an SQL string, or the name of a table that may
// be a view. Such a function may do anything.
func runsSQL(name string) bool {
	for _, prefix := range []string{
		"query_to_xml", "cursor_to_xml", "table_to_xml", "schema_to_xml", "database_to_xml", "ts_stat", "ts_rewrite",
		"crosstab", "connectby", "xpath_table", "dblink",
	} {
		if strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return false
}

// serverDependent returns the session effects of the named function, and reports whether its name alone shows
// that it must run on the primary.
func serverDependent(name string) (Effect, bool) {
	if serverIndependentNames[name] {
		return 0, false
	}
	if e, ok := serverDependentFunctions[name]; ok {
		return e, true
	}
	if runsSQL(name) {
		return EffectMayChangeState | EffectSurvivesReset, true
	}
	return 0, strings.HasPrefix(name, "pg_") || strings.HasPrefix(name, "txid_")
}

// serverIndependentNames lists the names with the prefix pg_ that give the same result on every server.
var serverIndependentNames = set(`pg_catalog pg_typeof pg_size_pretty pg_size_bytes pg_input_is_valid
	pg_char_to_encoding pg_encoding_to_char`)

// systemName reports whether name refers to a system object whose contents may differ between servers. These
// are most names with the prefix pg_, information_schema, and the system columns that hold transaction and
// command IDs.
func systemName(name string) bool {
	switch name {
	case "information_schema", "xmin", "xmax", "cmin", "cmax":
		return true
	}
	return strings.HasPrefix(name, "pg_") && !serverIndependentNames[name] || reportSchema(name)
}

// proxyShowNames lists the arguments of SHOW that pgproxy handles itself.
var proxyShowNames = set(`pool_nodes pool_version pool_backend_stats pool_pools pool_processes
	pool_health_check_stats pool_status pool_cache pgproxy_route
	pools clients servers stats`)

func set(words string) map[string]bool {
	m := make(map[string]bool)
	for _, w := range strings.Fields(words) {
		m[w] = true
	}
	return m
}
