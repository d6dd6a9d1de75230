package lb

import "strings"

// This file describes the built-in and extension functions that have no SQL or PL/pgSQL source code to
// analyze.

// sessionNeutralFunctions lists the volatile built-in functions (pg_proc.provolatile, PostgreSQL 13 to 18)
// that leave the session unchanged, apart from effects that are tracked separately.
var sessionNeutralFunctions = set(`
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

// clockFunctions lists the built-in functions whose result depends on the clock.
var clockFunctions = set(`now transaction_timestamp statement_timestamp clock_timestamp timeofday age`)

// settingFunctions lists the built-in functions that read a setting.
var settingFunctions = set(`current_setting current_schema current_schemas`)

// builtinFacts returns what a built-in function may do, judging by its name and volatility.
func builtinFacts(name string, volatile bool) facts {
	var f facts
	effects, differing := serverDependent(name)
	if differing {
		f |= factPrimary
		if volatile && !sideEffectFreeFunctions[name] {
			f |= factSideEffects
		}
	}
	if volatile {
		f |= factPrimary
		if !sessionNeutralFunctions[name] {
			f |= factUnproven | factSideEffects
		}
	}
	if writesInReadOnly[name] || volatile && !harmlessInReadOnly(name) {
		f |= factEscapesReadOnly
	}
	if effects&EffectMayChangeState != 0 && name != "set_config" {
		f |= factUnqueryable | factUnproven
	}
	if effects&EffectSurvivesReset != 0 && name != "set_config" {
		f |= factSurvivesReset | factUnproven
	}
	if runsSQL(name) {
		f |= factsAnything
	}
	if effects&(EffectSessionLock|EffectUnpin) != 0 {
		f |= factAsks | factPins | factUnproven
	}
	if clockFunctions[name] {
		f |= factClock
	}
	if settingFunctions[name] {
		f |= factSetting
	}
	switch name {
	case "nextval", "setval":
		f |= factNextval | factAnySequence
	case "currval", "lastval":
		f |= factCurrval
	}
	return f
}

// extension describes the behavior of the functions of one extension.
type extension struct {
	listed          bool // the functions leave no session state, apart from the exceptions
	survivesReset   bool // the functions may leave state that DISCARD ALL does not remove
	takesTableNames bool // the functions take table names as arguments
	exceptions      map[string]extensionFunction
}

// extensionFunction describes one function of an extension.
type extensionFunction struct {
	facts   facts
	setting string // name of the setting that the function changes, if any
	table   string // name of the table that the function reads, if any
}

// factsVolatile are the facts of a volatile function that leaves the session unchanged.
const factsVolatile = factPrimary | factSideEffects

// extensions describes the contrib modules and other common extensions, by name.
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
		m[name] = extension{listed: true, takesTableNames: true}
	}
	for name := range set(`dblink postgres_fdw pg_background pg_cron pg_variables pgtt orafce set_user age pglogical bdr
		session_variable session_variables hypopg pgrouting`) {
		m[name] = extension{survivesReset: true}
	}
	special := func(name string, functions map[string]extensionFunction) {
		m[name] = extension{listed: true, exceptions: functions}
	}
	special("pg_trgm", map[string]extensionFunction{
		"set_limit":  {facts: factAsks | factUnproven | factsVolatile, setting: "pg_trgm.similarity_threshold"},
		"show_limit": {facts: factSetting | factPrimary},
	})
	const variable = factUnqueryable | factSurvivesReset | factUnproven | factsVolatile
	special("isn", map[string]extensionFunction{"isn_weak": {facts: variable}})
	special("hll", map[string]extensionFunction{
		"hll_set_defaults": {facts: variable}, "hll_set_output_version": {facts: variable},
		"hll_set_max_sparse": {facts: variable},
	})
	special("temporal_tables", map[string]extensionFunction{
		// The function versioning writes to the table named by its argument.
		"set_system_time": {facts: variable}, "versioning": {facts: factsAnyTable},
	})
	special("autoinc", map[string]extensionFunction{"autoinc": {facts: factNextval | factAnySequence | factsVolatile}})
	special("refint", map[string]extensionFunction{ // these functions take table names as arguments
		"check_foreign_key": {facts: factsAnyTable}, "check_primary_key": {facts: factUnproven | factReadsAny},
	})
	// these functions are IMMUTABLE, but read the tables named by their arguments
	special("address_standardizer", map[string]extensionFunction{
		"standardize_address": {facts: factUnproven | factReadsAny}, "debug_standardize_address": {facts: factUnproven | factReadsAny},
	})
	special("postgis", map[string]extensionFunction{
		"st_transform": {table: "spatial_ref_sys"}, "postgis_transform_geometry": {table: "spatial_ref_sys"},
	})
	runs := extensionFunction{facts: factsAnything} // a function that runs SQL passed as an argument
	special("postgis_raster", map[string]extensionFunction{"st_mapalgebra": runs, "_st_mapalgebra": runs})
	special("tablefunc", map[string]extensionFunction{
		"crosstab": runs, "crosstab2": runs, "crosstab3": runs, "crosstab4": runs, "crosstab_hash": runs, "connectby": runs,
	})
	special("xml2", map[string]extensionFunction{"xpath_table": runs})
	return m
}()

// extensionFacts describes a function of extension ext that is not written in SQL or PL/pgSQL. For an
// extension that this file does not list, only volatile functions are assumed to leave lasting session state.
// Assuming that for all its functions would pin every session that uses an operator of the extension's data
// type to its connection.
func extensionFacts(ext string, o *object) extensionFunction {
	e, ok := extensions[ext]
	if strings.HasPrefix(ext, "pl") && ext != "plpgsql" && !ok {
		// An unlisted extension whose name starts with pl is probably a procedural language.
		e.survivesReset = true
	}
	f := e.exceptions[o.name]
	if o.volatile {
		f.facts |= factsVolatile
	}
	switch _, exception := e.exceptions[o.name]; {
	case exception:
	case e.survivesReset && o.immutable:
		// An immutable function may implement an operator, which any query with that symbol may call. Do not
		// assume that it escapes from a read-only transaction.
		f.facts |= factsAnything &^ factEscapesReadOnly
	case e.survivesReset, !e.listed && o.volatile:
		f.facts |= factsAnything
	case e.takesTableNames && o.volatile:
		f.facts |= factsAnyTable
	case e.takesTableNames, !e.listed:
		f.facts |= factUnproven
		if !o.immutable {
			f.facts |= factReadsAny
		}
	case ext == "sslinfo":
		f.facts |= factPrimary
	}
	return f
}
