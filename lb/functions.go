package lb

import "strings"

// What functions do that have no source in SQL or PL/pgSQL: those of PostgreSQL and of extensions.

// leavesNothing are the volatile functions of PostgreSQL (pg_proc.provolatile, versions 13 to 18)
// after which the session is as it was, but for what their facts say.
var leavesNothing = set(`
	random random_normal gen_random_uuid uuidv4 uuidv7 clock_timestamp timeofday
	nextval setval currval lastval current_query currtid currtid2
	pg_sleep pg_sleep_for pg_sleep_until pg_notify
	pg_advisory_xact_lock pg_advisory_xact_lock_shared pg_try_advisory_xact_lock pg_try_advisory_xact_lock_shared
	pg_advisory_lock pg_advisory_lock_shared pg_try_advisory_lock pg_try_advisory_lock_shared
	pg_advisory_unlock pg_advisory_unlock_shared pg_advisory_unlock_all set_config
	pg_backend_pid pg_blocking_pids pg_safe_snapshot_blocking_pids pg_cancel_backend pg_terminate_backend
	txid_current txid_status pg_xact_status pg_current_xact_id pg_xact_commit_timestamp pg_last_committed_xact
	pg_is_in_recovery pg_current_wal_lsn pg_current_wal_insert_lsn pg_current_wal_flush_lsn
	pg_last_wal_receive_lsn pg_last_wal_replay_lsn pg_last_xact_replay_timestamp pg_is_wal_replay_paused
	pg_database_size pg_tablespace_size pg_relation_size pg_table_size pg_indexes_size pg_total_relation_size
	pg_sequence_last_value pg_partition_tree pg_partition_ancestors pg_lock_status pg_prepared_xact
	pg_notification_queue_usage pg_stat_clear_snapshot pg_show_all_file_settings
	lo_close lo_creat lo_create lo_export lo_from_bytea lo_get lo_import lo_lseek lo_lseek64 lo_open lo_put
	lo_tell lo_tell64 lo_truncate lo_truncate64 lo_unlink loread lowrite`)

// clockFunctions are those of PostgreSQL whose answer depends on the clock.
var clockFunctions = set(`now transaction_timestamp statement_timestamp clock_timestamp timeofday age`)

// settingFunctions are those that read a setting.
var settingFunctions = set(`current_setting current_schema current_schemas`)

// builtin tells what a function of PostgreSQL does. Those that are not volatile do nothing.
func builtin(name string, volatile bool) facts {
	var f facts
	effects, differing := differs(name)
	if differing {
		f |= factPrimary
		if volatile && !quiet[name] {
			f |= factSideEffects
		}
	}
	if volatile {
		f |= factPrimary
		if !leavesNothing[name] {
			f |= factUnproven | factSideEffects
		}
	}
	if writesInReadOnly[name] || volatile && !harmlessInReadOnly(name) {
		f |= factEscapes
	}
	if effects&EffectMayChangeState != 0 && name != "set_config" {
		f |= factComputes | factUnproven
	}
	if effects&EffectSurvivesReset != 0 && name != "set_config" {
		f |= factLeaves | factUnproven
	}
	if runsText(name) {
		f |= factsAnything
	}
	if effects&(EffectSessionLock|EffectUnpin) != 0 {
		f |= factAsks | factBinds | factUnproven
	}
	if clockFunctions[name] {
		f |= factClock
	}
	if settingFunctions[name] {
		f |= factSetting
	}
	switch name {
	case "nextval", "setval":
		f |= factDraws | factDrawsAny
	case "currval", "lastval":
		f |= factRecalls
	}
	return f
}

// extension says what the functions of one extension do.
type extension struct {
	listed   bool // all but the exceptions leave nothing
	harmful  bool // each may leave what no reset reaches
	named    bool // they are given the names of tables
	function map[string]extensionFunction
}

// extensionFunction is an exception.
type extensionFunction struct {
	facts   facts
	setting string // that it changes
	table   string // that it reads
}

// factsVolatile are those of a volatile function that leaves the session alone.
const factsVolatile = factPrimary | factSideEffects

// extensions are those of contrib and common others.
var extensions = func() map[string]extension {
	m := make(map[string]extension)
	for name := range set(`plpgsql pgcrypto uuid-ossp citext hstore ltree cube seg earthdistance intarray intagg btree_gin
		btree_gist unaccent fuzzystrmatch dict_int dict_xsyn bloom moddatetime insert_username tcn lo
		pg_stat_statements pg_buffercache sslinfo pg_walinspect old_snapshot adminpack tsm_system_rows tsm_system_time
		vector postgis_sfcgal h3 rum pg_bigm ip4r prefix semver pg_uuidv7 pg_ulid q3c pg_jsonschema`) {
		m[name] = extension{listed: true}
	}
	for name := range set(`amcheck pageinspect pg_freespacemap pg_prewarm pg_surgery pg_visibility pgrowlocks pgstattuple
		postgis_topology`) {
		m[name] = extension{listed: true, named: true}
	}
	for name := range set(`dblink postgres_fdw pg_background pg_cron pg_variables pgtt orafce set_user age pglogical bdr
		session_variable session_variables hypopg pgrouting`) {
		m[name] = extension{harmful: true}
	}
	special := func(name string, functions map[string]extensionFunction) {
		m[name] = extension{listed: true, function: functions}
	}
	special("pg_trgm", map[string]extensionFunction{
		"set_limit":  {facts: factAsks | factUnproven | factsVolatile, setting: "pg_trgm.similarity_threshold"},
		"show_limit": {facts: factSetting | factPrimary},
	})
	const variable = factComputes | factLeaves | factUnproven | factsVolatile
	special("isn", map[string]extensionFunction{"isn_weak": {facts: variable}})
	special("hll", map[string]extensionFunction{
		"hll_set_defaults": {facts: variable}, "hll_set_output_version": {facts: variable},
		"hll_set_max_sparse": {facts: variable},
	})
	special("temporal_tables", map[string]extensionFunction{
		"set_system_time": {facts: variable}, "versioning": {facts: factsAnyTable}, // it writes to the table of its argument
	})
	special("autoinc", map[string]extensionFunction{"autoinc": {facts: factDraws | factDrawsAny | factsVolatile}})
	special("refint", map[string]extensionFunction{ // they are given the names of tables
		"check_foreign_key": {facts: factsAnyTable}, "check_primary_key": {facts: factUnproven | factReadsAny},
	})
	special("address_standardizer", map[string]extensionFunction{ // IMMUTABLE, but they are given the names of tables
		"standardize_address": {facts: factUnproven | factReadsAny}, "debug_standardize_address": {facts: factUnproven | factReadsAny},
	})
	special("postgis", map[string]extensionFunction{
		"st_transform": {table: "spatial_ref_sys"}, "postgis_transform_geometry": {table: "spatial_ref_sys"},
	})
	runs := extensionFunction{facts: factsAnything} // a text that it is given
	special("postgis_raster", map[string]extensionFunction{"st_mapalgebra": runs, "_st_mapalgebra": runs})
	special("tablefunc", map[string]extensionFunction{
		"crosstab": runs, "crosstab2": runs, "crosstab3": runs, "crosstab4": runs, "crosstab_hash": runs, "connectby": runs,
	})
	special("xml2", map[string]extensionFunction{"xpath_table": runs})
	return m
}()

// extended tells what a function of an extension does that is not written in SQL or PL/pgSQL. Of
// an extension that is not listed, only the volatile ones are taken to leave something:
// a type's operators would keep each session on its connection.
func extended(ext string, o *object) extensionFunction {
	e, ok := extensions[ext]
	if strings.HasPrefix(ext, "pl") && ext != "plpgsql" && !ok {
		e.harmful = true // a language
	}
	f := e.function[o.name]
	if o.volatile {
		f.facts |= factsVolatile
	}
	switch _, exception := e.function[o.name]; {
	case exception:
	case e.harmful && o.immutable: // such as an operator, which any query with that symbol may call
		f.facts |= factsAnything &^ factEscapes
	case e.harmful, !e.listed && o.volatile:
		f.facts |= factsAnything
	case e.named && o.volatile:
		f.facts |= factsAnyTable
	case e.named, !e.listed:
		f.facts |= factUnproven
		if !o.immutable {
			f.facts |= factReadsAny
		}
	case ext == "sslinfo":
		f.facts |= factPrimary
	}
	return f
}
