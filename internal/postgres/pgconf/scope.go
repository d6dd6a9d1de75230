package pgconf

import "regexp"

var (
	ofHost = regexp.MustCompile(`^(port|listen_addresses|unix_socket_.*|cluster_name|data_directory|(config|hba|ident|external_pid|promote_trigger)_file|` +
		`ssl_(cert|key)_file|stats_temp_directory|recovery_min_apply_delay)$`)
	ofRole = regexp.MustCompile(`^(primary_(conninfo|slot_name)|synchronous_standby_names|synchronized_standby_slots|recovery_target.*)$`)
)

// BelongsToHost reports whether the setting with this lower-case name describes one host, such as its port or a path.
func BelongsToHost(name string) bool { return ofHost.MatchString(name) }

// BelongsToRole reports whether the setting with this lower-case name depends on which server is the primary.
func BelongsToRole(name string) bool { return ofRole.MatchString(name) }
