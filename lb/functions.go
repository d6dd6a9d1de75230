package lb

// This file describes the built-in functions, which have no source code to analyze.

// sessionNeutralFunctions lists the volatile built-in functions (pg_proc.provolatile, PostgreSQL 13 to 19)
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
	f := builtinHostFacts(name)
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
	if effects&EffectSessionLock != 0 {
		f |= factLocks
	}
	if writesInReadOnly[name] {
		f |= factVisibleWrite
	}
	if clockFunctions[name] {
		f |= factClock
	}
	if settingFunctions[name] {
		f |= factSetting
	}
	switch name {
	case currentSetting:
		f |= factCurrentSetting
	case "nextval", "setval":
		f |= factNextval | factAnySequence
	case "currval", "lastval":
		f |= factCurrval
	}
	return f
}
