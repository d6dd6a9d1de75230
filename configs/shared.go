package configs

import (
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// This file lays the shared configuration (cluster.Shared) over a file, and says which keys it may have.

// sharedName takes the place of the file's name in a message about a shared value.
const sharedName = "shared configuration"

// sharedKeys lists the keys and sections that can be shared, except for those in unsharedKeys. It omits what belongs to
// a host or needs a restart, and the keys with which pgproxy connects to the servers.
var (
	sharedKeys = slices.Concat(witnessKeys, []string{
		"pool", "balance", "hold", "limits", "routes", "unrouted", "auth.cache", "auth.stats_users", cluster.ClientNetworks, "metrics.by_user",
		"listen.max_clients", "listen.startup", "listen.keepalive", "listen.tls.names", "listen.drain", "listen.on_failover", "listen.read_only_fallback",
	})
	unsharedKeys = []string{"failover.mode", "failover.patroni", "log.format"}
	// witnessKeys lists the shared sections that a member also uses if it serves no clients.
	witnessKeys = []string{"failover", "health", "log", "on_event", cluster.StatusNetworks}
)

// SharedCopies returns the paths of a member's copies of the shared configuration: one in data_dir, and one in a
// directory next to it.
func SharedCopies(dataDir string) (inside, outside string) {
	return filepath.Join(dataDir, "shared.yaml"), filepath.Join(filepath.Clean(dataDir)+"-shared", "shared.yaml")
}

func coveredBy(keys []string, path string) bool {
	return slices.ContainsFunc(keys, func(key string) bool { return covers(key, path) })
}

// WithoutClientKeys returns the shared values that a member needs if it serves no clients.
func WithoutClientKeys(values map[string]string) map[string]string {
	values = maps.Clone(values)
	maps.DeleteFunc(values, func(key, _ string) bool { return !coveredBy(witnessKeys, key) })
	return values
}

// overlay decodes the shared values into c, which has the values of the file's top-level sections.
func (d *decoder) overlay(c *Config) {
	f := d.file
	defer func(from map[int]int) { f.secrets.from = from }(f.secrets.from)
	for _, key := range slices.Sorted(maps.Keys(f.shared)) {
		if strings.HasPrefix(key, cluster.PostgresPrefix) {
			continue
		}
		if _, written := f.positions[fileKey(key)]; written {
			f.Overridden = append(f.Overridden, fileKey(key))
			p := f.positions[fileKey(key)]
			f.Warnings.add(Fault{File: f.Name, Line: p.line, Column: p.column, Path: fileKey(key), Message: "has no effect, because the shared configuration overrides it; see pgproxy config show"})
		}
		if key == cluster.ClientRules {
			c.Auth.SharedRules = f.shared[key]
			if _, err := auth.ParseSharedHBA(c.Auth.SharedRules, key); err != nil {
				f.Faults.add(Fault{File: sharedName, Message: err.Error()})
			}
			continue
		}
		d.overlayKey(key, f.shared[key], c)
	}
}

// fileKey returns the key of a file that a shared key overrides.
func fileKey(key string) string {
	if key == cluster.ClientRules {
		return "auth.hba_file"
	}
	return key
}

// overlayKey decodes one shared value into c, as if the file had it.
func (d *decoder) overlayKey(key, value string, c *Config) {
	text := value
	for _, part := range slices.Backward(strings.Split(key, ".")) {
		text = "{" + quoteYAML(part) + ": " + text + "}"
	}
	node, err := parseYAML(sharedName, text)
	if err != nil {
		d.fault(key, "%v", err)
		return
	}
	shareable, before := coveredBy(sharedKeys, key) && !coveredBy(unsharedKeys, key), len(d.file.Faults)
	if !shareable {
		c = Default() // only to find a mistyped key
	}
	d.file.secrets.from, d.overlaying = findSecrets(text).from, true
	d.value(node, "", reflect.ValueOf(c).Elem())
	if d.overlaying = false; !shareable && len(d.file.Faults) == before {
		d.fault(key, "cannot be shared; set it in the file of each host")
	}
}

// isShared reports whether the value at path comes from the shared configuration.
func (f *File) isShared(path string) bool {
	return len(f.shared) > 0 && coveredBy(slices.Collect(maps.Keys(f.shared)), path)
}

// settingName matches the lower-case name of a PostgreSQL setting.
var settingName = regexp.MustCompile(`^[a-z_][a-z0-9_]*(\.[a-z_][a-z0-9_]*)*$`)

// requiredValue describes the values of a setting with which a cluster works, if value is not one of them. Otherwise it
// returns "".
func requiredValue(name, value string) string {
	unless := func(works bool, needs string) string {
		if works {
			return ""
		}
		return needs
	}
	value = strings.TrimSpace(value)
	n, err := strconv.ParseInt(value, 0, 64) // like the server, it reads 010 as 8
	switch name {
	case "hot_standby", "full_page_writes", "wal_log_hints":
		return unless(pgconf.IsOn(value), "on")
	case "default_transaction_read_only":
		return unless(pgconf.IsOff(value), "off; to stop writes, run pgproxy pause")
	case "wal_level":
		return unless(!strings.EqualFold(value, "minimal"), "replica or logical")
	case "password_encryption":
		return unless(strings.EqualFold(value, "scram-sha-256"), "scram-sha-256")
	case "recovery_end_command":
		return unless(value == "", "it empty, because only a failover would reveal an error in it; use on_event")
	case "max_wal_senders", "max_replication_slots":
		return unless(n >= 10, "at least 10")
	case "max_connections":
		return unless(n >= 20, "at least 20")
	case "superuser_reserved_connections", "reserved_connections": // a server would start with more, but refuse logins
		return unless(err == nil && n <= 10, "a number up to 10; set a higher one in the files")
	case "statement_timeout", "transaction_timeout", "idle_session_timeout", "idle_in_transaction_session_timeout",
		"tcp_user_timeout", "wal_sender_timeout", "wal_receiver_timeout":
		// A login succeeds with a shorter time, but health checks, the agent or replication then fail.
		if _, err := strconv.ParseFloat(value, 64); err == nil {
			value += "ms"
		}
		d, err := parseDuration(strings.ReplaceAll(value, " ", ""))
		return unless(err != nil || d == 0 || d >= time.Second, "0 or at least 1s; a number without a unit means milliseconds")
	}
	return ""
}

// checkSetting returns an error if a PostgreSQL setting must not be shared with this value. PostgreSQL itself checks
// the rest.
func checkSetting(name, value string) error {
	needs := requiredValue(name, value)
	switch key := cluster.PostgresPrefix + name; {
	case !settingName.MatchString(name):
		return fmt.Errorf("%q is not the name of a PostgreSQL setting", key)
	case strings.HasPrefix(name, "parameters."): // as in Patroni
		return fmt.Errorf("%s: unknown key; did you mean %s?", key, strings.Replace(key, "parameters.", "", 1))
	case pgconf.BelongsToRole(name) || name == "allow_alter_system":
		return fmt.Errorf("%s: cannot be shared, because pgproxy manages it or depends on it", key)
	case pgconf.BelongsToHost(name) || pgconf.IsInclude(name):
		return fmt.Errorf("%s: cannot be shared, because it belongs to a host", key)
	case strings.ContainsAny(value, "\x00\r\n"):
		return fmt.Errorf("%s: want one line", key)
	case needs != "":
		return fmt.Errorf("%s: pgproxy needs %s", key, needs)
	}
	return nil
}
