package importer

import (
	"slices"
	"strings"
	"testing"
)

func TestOlderFlag(t *testing.T) {
	for _, flag := range []string{"ALWAYS_MASTER", "allow_to_failover | always_master"} {
		_, all := read(t, "pgpool.conf", map[string]string{"pgpool.conf": threeHosts + "backend_flag0 = '" + flag + "'"})
		if got := all[0].Failover.Mode; got != "external" {
			t.Errorf("%s gives failover.mode %s, want external", flag, got)
		}
	}
}

func TestUnknownValues(t *testing.T) {
	for line, want := range map[string]bool{
		"backend_flag0 = ALWAYS_LEADER":                     true,
		"backend_flag1 = 'ALLOW_TO_FAILOVER|ALWAYS'":        true,
		"disable_load_balance_on_write = sometimes":         true,
		"wd_lifecheck_method = ping":                        true,
		"log_min_messages = loud":                           true,
		"connection_cache = maybe":                          true,
		"backend_flag0 = 'ALLOW_TO_FAILOVER|ALWAYS_MASTER'": false,
		"backend_flag0 = ''":                                false,
		"relcache_query_target = master":                    false,
		"check_temp_table = on":                             false,
		"syslog_facility = LOCAL3":                          false,
		"connection_cache = \"off\"":                        false,
	} {
		result, _ := read(t, "pgpool.conf", map[string]string{"pgpool.conf": threeHosts + line})
		setting := strings.ReplaceAll(line, "'", "")
		got := slices.ContainsFunc(result.Notes, func(n Note) bool { return strings.Contains(n.Text, "does not know this value") })
		if got != want || want && !hasNote(result, Unsupported, setting) {
			t.Errorf("%s: named as unknown = %v, want %v; the notes are %v", line, got, want, result.Notes)
		}
	}
}

// TestDefaultsAreChoices checks that the table of choices has only real parameters, each with its default.
func TestDefaultsAreChoices(t *testing.T) {
	var parameters []string
	for _, r := range pgpoolRules {
		parameters = append(parameters, r.names...)
	}
	for name, choices := range pgpoolChoices {
		isDefault := func(choice string) bool { return slices.Contains(parameters, name+"="+choice) }
		if !isDefault("") && !slices.ContainsFunc(strings.Fields(choices), isDefault) {
			t.Errorf("the choices of %s are %q, want its default among them", name, choices)
		}
	}
}

func TestParametersOfPgpool48(t *testing.T) {
	result, _ := read(t, "pgpool.conf", map[string]string{"pgpool.conf": threeHosts + `disable_load_balance_on_write = dml_adaptive_global
track_table_mutation_ttl_factor = 5.0
track_table_mutation_max_staleness = 60000
track_table_mutation_table_size = 4096
replication_delay_source_cmd = '/usr/local/bin/lag'
replication_delay_source_timeout = 10
`})
	for text, want := range map[string]bool{
		"table_size = 4096": true, "source_cmd = /usr/local/bin/lag": true,
		"ttl_factor": false, "max_staleness": false, "source_timeout": false, "no such parameter": false, "does not know": false,
	} {
		if got := slices.ContainsFunc(result.Notes, func(n Note) bool { return strings.Contains(n.Short(), text) }); got != want {
			t.Errorf("a note has %q = %v, want %v; the notes are %v", text, got, want, result.Notes)
		}
	}
}
