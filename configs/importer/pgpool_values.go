package importer

import (
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// pgpoolChoices lists the values of each parameter of pgpool-II that takes a keyword, including those of older releases.
var pgpoolChoices = map[string]string{
	"backend_clustering_mode":       "streaming_replication native_replication logical_replication snapshot_isolation slony raw",
	"backend_flagN":                 "allow_to_failover disallow_to_failover always_primary always_master",
	"check_temp_table":              "catalog trace none on off",
	"client_min_messages":           messageLevels,
	"disable_load_balance_on_write": "off transaction trans_transaction always dml_adaptive dml_adaptive_global",
	"log_backend_messages":          "none terse verbose",
	"log_error_verbosity":           "terse default verbose",
	"log_min_messages":              messageLevels,
	"log_standby_delay":             "always if_over_threshold none",
	"master_slave_sub_mode":         "stream logical slony",
	"memqcache_method":              "shmem memcached",
	"process_management_mode":       "static dynamic",
	"process_management_strategy":   "lazy gentle aggressive",
	"relcache_query_target":         "primary master load_balance_node",
	"syslog_facility":               "local0 local1 local2 local3 local4 local5 local6 local7",
	"wd_lifecheck_method":           "heartbeat query external",
}

const messageLevels = "debug debug1 debug2 debug3 debug4 debug5 info notice warning error log fatal panic"

// backendFlags returns the flags in a value of backend_flagN, in lower case.
func backendFlags(s setting) []string {
	return strings.Fields(strings.ReplaceAll(strings.ToLower(s.value), "|", " "))
}

// forbidsFailover reports whether a value of backend_flagN says that another tool decides on the primary.
func forbidsFailover(s setting) bool {
	return slices.ContainsFunc(backendFlags(s), func(flag string) bool {
		return flag == "disallow_to_failover" || flag == "always_primary" || flag == "always_master"
	})
}

// noteUnknownValues adds a note for each keyword or switch whose value the import does not know.
func (t *translation) noteUnknownValues() {
	for _, s := range t.sortedSettings() {
		name := t.parameter(s.name)
		choices, words := strings.Fields(pgpoolChoices[name]), []string{strings.ToLower(s.value)}
		if name == "backend_flagN" {
			words = backendFlags(s)
		}
		known := !slices.ContainsFunc(words, func(word string) bool { return !slices.Contains(choices, word) })
		if initial := t.defaults[name]; initial == "on" || initial == "off" {
			choices = []string{"on", "off"}
			_, known = pgconf.ParseBool(s.value)
		}
		if len(choices) > 0 && !known {
			t.addNote(Unsupported, s, "the import does not know this value; it knows "+strings.Join(choices, ", "))
		}
	}
}
