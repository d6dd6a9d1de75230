package configs

import (
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// byteSizeKeys are the keys whose values are sizes in bytes and may have a unit.
var byteSizeKeys = map[string]bool{"balance.cache_size": true, "balance.catalog_memory": true, "failover.slot_keep": true}

var (
	postgresTime = regexp.MustCompile(`^(\d{1,5}) ?(ms|s|min|h|d)$`)
	postgresSize = regexp.MustCompile(`^(\d{1,9}) ?(B|kB|MB|GB|TB)$`)
)

// parseDuration accepts the syntax of time.ParseDuration, and also postgresql.conf durations such as 5min or
// 1d.
func parseDuration(text string) (time.Duration, error) {
	m := postgresTime.FindStringSubmatch(text)
	if m == nil {
		return time.ParseDuration(text)
	}
	n, err := strconv.Atoi(m[1])
	return time.Duration(n) * map[string]time.Duration{
		"ms": time.Millisecond, "s": time.Second, "min": time.Minute, "h": time.Hour, "d": 24 * time.Hour,
	}[m[2]], err
}

// parseSize parses a size in the syntax of postgresql.conf, where 1kB is 1024 bytes.
func parseSize(text string) (int64, bool) {
	m := postgresSize.FindStringSubmatch(text)
	if m == nil {
		return 0, false
	}
	n, err := strconv.ParseInt(m[1], 10, 64)
	shift := map[string]int{"B": 0, "kB": 10, "MB": 20, "GB": 30, "TB": 40}[m[2]]
	return n << shift, err == nil && n <= math.MaxInt64>>shift
}

// parseBool parses a Boolean in the syntax of postgresql.conf, but without abbreviations.
func parseBool(text string) (value, ok bool) {
	switch strings.ToLower(text) {
	case "true", "on", "yes", "1":
		return true, true
	case "false", "off", "no", "0":
		return false, true
	}
	return false, false
}

// onOrOff maps a Boolean to "on" or "off" for the keys that have those words among their values. YAML 1.1
// tools such as Ansible rewrite the two words as true and false.
func onOrOff(path, text string) (word string, ok bool) {
	switch value, ok := parseBool(text); {
	case ok && value && path == "failover.synchronous":
		return "on", true
	case ok && !value && (path == "failover.synchronous" || path == "failover.mode" || path == "balance.mode"):
		return "off", true
	}
	return "", false
}
