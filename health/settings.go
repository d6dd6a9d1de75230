package health

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/keepalive"
)

// A standby serves reads only if its settings have the primary's values. These settings are compared:
//
//  1. Every setting that a session can change, including those of loaded libraries, except for harmlessSettings. A setting
//     that only one of the servers knows is ignored, because a minor version may have added it.
//  2. extensionSettings, which pg_settings lacks until a session has loaded their library.
//  3. The server's encoding and its format of times.
//
// If the monitor role may not list the settings, outputSettingsSQL replaces that list.

// harmlessSettings matches the settings that cannot change the result of a read: they concern plans, resources, time
// limits, logging, monitoring, writes and file paths, or differ by nature. The probe reports default_transaction_isolation
// separately. The names are listed because pg_settings translates its categories.
// The server does not get the expression, because compiling it would double the CPU time of a probe with a new login.
var harmlessSettings = regexp.MustCompile("^(" + strings.Join(strings.Fields(`
	enable_.* geqo.* jit.* cpu_.* .*_cost .*_collapse_limit .*parallel.* effective_.* constraint_exclusion cursor_tuple_fraction
	default_statistics_target min_eager_agg_group_size plan_cache_mode recursive_worktable_factor synchronize_seqscans
	.*work_mem hash_mem_multiplier temp_.* max_stack_depth io_combine_limit .*_io_concurrency backend_flush_after file_copy_method
	.*_timeout tcp_.* client_connection_check_interval post_auth_delay
	log_.* debug_.* trace_.* track_.* backtrace_.* stats_fetch_consistency compute_query_id update_process_title timing_clock_source
	wal_.* commit_.* synchronous_commit vacuum_.* default_tablespace default_table_access_method default_toast_compression
	gin_pending_list_limit check_function_bodies session_replication_role allow_.* icu_validation_level createrole_self_grant
	password_.* md5_password_warnings scram_iterations
	dynamic_library_path extension_control_path extension_destdir output_plugin_libraries
	application_name transaction_.* default_transaction_.*
	timescaledb[.](enable|max|debug)_.* hll[.]force_groupagg `+harmlessLibraries+`[.].*`), "|") + ")$")

// harmlessLibraries matches the libraries that only log, measure or plan, or check passwords.
const harmlessLibraries = "(auto_explain|pgaudit|pgauditlogtofile|pg_stat_[a-z]+|pg_qualstats|pg_wait_sampling|pg_store_plans|pg_show_plans|" +
	"pg_hint_plan|pg_plan_advice|hypopg|plprofiler|pgsentinel|pg_tracing|passwordcheck|credcheck)"

// harmlessPreloads matches the elements of a list of libraries that need no comparison.
var harmlessPreloads = regexp.MustCompile(`^([$]libdir/(plugins/)?)?` + harmlessLibraries + `([.]so)?$`)

// extensionSettings holds the defaults of the settings that affect the results of extensions whose functions are balanced. A
// server that has not loaded the library knows such a setting only if its configuration has a value. Every role may read them.
var extensionSettings = map[string]string{
	"pg_trgm.similarity_threshold": "0.3", "pg_trgm.word_similarity_threshold": "0.6", "pg_trgm.strict_word_similarity_threshold": "0.5",
	"pg_bigm.similarity_limit": "0.3", "pg_bigm.enable_recheck": "on", "pg_bigm.gin_key_limit": "0",
	"hnsw.ef_search": "40", "hnsw.iterative_scan": "off", "hnsw.max_scan_tuples": "20000", "hnsw.scan_mem_multiplier": "1",
	"ivfflat.probes": "1", "ivfflat.iterative_scan": "off", "ivfflat.max_probes": "32768",
	"diskann.query_search_list_size": "100", "diskann.query_rescore": "50",
	"rum.array_similarity_threshold": "0.5", "rum.array_similarity_function": "cosine",
	"h3.strict": "off", "h3.extend_antimeridian": "off", "isn.weak": "off", "pgcrypto.builtin_crypto_enabled": "on",
	"postgis.enable_outdb_rasters": "off", "postgis.gdal_enabled_drivers": "DISABLE_ALL",
	"plpgsql.variable_conflict": "error", "plpgsql.check_asserts": "on", "plpgsql.print_strict_params": "off",
	"plpgsql.extra_errors": "none", "plpgsql.extra_warnings": "none",
}

// settingsStampSQL is an SQL expression that changes whenever the session's settings may have changed.
const settingsStampSQL = `pg_backend_pid() || ' ' || ` + keepalive.LoadedSQL

// allSettingsSQL lists the settings. outputSettingsSQL has the same form, but only the built-in settings that affect output.
const (
	allSettingsSQL    = "pg_show_all_settings()"
	outputSettingsSQL = `(SELECT name, current_setting(name, true) AS setting, 'user' AS context FROM unnest('{
		server_encoding, DateStyle, IntervalStyle, TimeZone, timezone_abbreviations, extra_float_digits, bytea_output, xmlbinary, xmloption,
		lc_messages, lc_monetary, lc_numeric, lc_time, standard_conforming_strings, backslash_quote, escape_string_warning, array_nulls,
		transform_null_equals, quote_all_identifiers, default_text_search_config, search_path, row_security, gin_fuzzy_search_limit,
		client_min_messages, integer_datetimes, lo_compat_privileges}'::text[]) name WHERE current_setting(name, true) IS NOT NULL) listed`
)

// settingsSQL is an SQL expression for the settings as a JSON object, including the harmless ones. Listing them costs more than the
// rest of a probe, so it is NULL if $1 is the current stamp. It avoids the view pg_settings, which some installations revoke.
var settingsSQL = `CASE WHEN ` + settingsStampSQL + ` <> $1 THEN (SELECT json_object_agg(name, setting) FROM (
		SELECT name, setting FROM ` + allSettingsSQL + `
		WHERE context IN ('user', 'superuser') OR name IN ('server_encoding', 'integer_datetimes')
		UNION SELECT name, current_setting(name, true) FROM unnest('{` + strings.Join(slices.Sorted(maps.Keys(extensionSettings)), ",") + `}'::text[]) name
		WHERE current_setting(name, true) <> '') s) END`

// differingSettings describes the settings in which a standby differs from the primary. It returns "" if there are none.
func differingSettings(standby, primary map[string]string) string {
	var all []string
	for name, own := range standby {
		if theirs, known := primary[name]; known && own != theirs && extensionSettings[name] == "" {
			all = append(all, describeSetting(name, own, theirs))
		}
	}
	for name, standard := range extensionSettings {
		if own, theirs := cmp.Or(standby[name], standard), cmp.Or(primary[name], standard); own != theirs && canonical(own) != canonical(theirs) {
			all = append(all, describeSetting(name, own, theirs))
		}
	}
	slices.Sort(all)
	return strings.Join(all, "; ")
}

// describeSetting omits the values of an unknown extension's setting, which may be secrets.
func describeSetting(name, standby, primary string) string {
	if strings.Contains(name, ".") && extensionSettings[name] == "" {
		return name + " is not the same as on the primary"
	}
	return fmt.Sprintf("%s is %q, but the primary's is %q", name, standby, primary)
}

// canonical returns one spelling for a value. Without its library, a setting has the text of the configuration file.
func canonical(value string) string {
	switch value = strings.ToLower(value); value {
	case "on", "true", "yes", "t", "y":
		return "1"
	case "off", "false", "no", "f", "n":
		return "0"
	}
	if n, err := strconv.ParseFloat(value, 64); err == nil {
		return strconv.FormatFloat(n, 'g', 6, 64) // the precision with which the server shows a value
	}
	return value
}

// dropHarmless removes harmlessSettings, and libraries such as auto_explain from the lists of those that each session loads.
func dropHarmless(settings map[string]string) {
	maps.DeleteFunc(settings, func(name, _ string) bool { return harmlessSettings.MatchString(name) })
	for _, name := range []string{"session_preload_libraries", "local_preload_libraries"} {
		if list := settings[name]; list != "" {
			libraries := strings.FieldsFunc(list, func(c rune) bool { return c == ',' || c == ' ' || c == '"' })
			settings[name] = strings.Join(slices.DeleteFunc(libraries, harmlessPreloads.MatchString), ", ")
		}
	}
}
