package configs

import (
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"
)

// harmlessKey matches the keys whose texts are names, addresses or paths. The name of a secret file is not among them,
// because it may be the secret itself. A new key is hidden until it is listed here.
var harmlessKey = regexp.MustCompile(`(?:^|\.)(?:address|agent|application|cluster|database|dbname|filesystem|interface|kind|listen|member|mount|name|` +
	`other_addresses|two_hosts|read_only|replication_address|resource|role|server_name|site|stats_users|to|unix_socket|user|\w+_functions|\w+_dir|\w+_directory|` +
	`(?:ca|cert|client_ca|config|hba|ident|log)_file)$`)

// Redacted returns a line for each value that is not the default. It hides every text that could be a command, a URL, SQL
// or a secret.
func (c *Config) Redacted() string {
	values, defaults := make(map[string]any), make(map[string]any)
	eachValue("", reflect.ValueOf(c).Elem(), func(path string, value any) { values[path] = value })
	eachValue("", reflect.ValueOf(Default()).Elem(), func(path string, value any) { defaults[path] = value })
	var text strings.Builder
	for _, path := range slices.Sorted(maps.Keys(values)) {
		value := values[path]
		standard, known := defaults[path]
		if reflect.DeepEqual(value, standard) || !known && value == "" {
			continue
		}
		switch v := value.(type) {
		case omitted, itemCount:
			continue
		case time.Duration:
			value = short(v)
		case string:
			if !harmlessKey.MatchString(path) {
				value = "(hidden)"
			}
		default:
			if reflect.TypeOf(v).Kind() == reflect.Map {
				if reflect.ValueOf(v).Len() == 0 {
					continue
				}
				value = "(hidden)"
			}
		}
		fmt.Fprintf(&text, "%s: %v\n", path, value)
	}
	return text.String()
}
