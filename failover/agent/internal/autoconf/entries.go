package autoconf

import (
	"maps"
	"regexp"
	"slices"
	"strings"
)

// Entry is the line of one setting in postgresql.auto.conf, or its absence. Records on disk store it as JSON.
type Entry struct {
	Set   bool   `json:"set"` // false if the file does not contain the setting
	Value string `json:"value,omitempty"`
}

// Entries holds entries by the lower-case name of their setting.
type Entries map[string]Entry

// Value returns the entry that gives a setting a value.
func Value(value string) Entry { return Entry{Set: true, Value: value} }

// Set returns the change that gives one setting a value.
func Set(name, value string) Entries { return Entries{name: Value(value)} }

// Reset returns the change that removes settings from the file.
func Reset(names ...string) Entries {
	all := make(Entries, len(names))
	for _, name := range names {
		all[name] = Entry{}
	}
	return all
}

// Names returns the names of the settings in alphabetical order.
func (e Entries) Names() []string { return slices.Sorted(maps.Keys(e)) }

// Of returns the entries of the settings that other has. The result is never nil.
func (e Entries) Of(other Entries) Entries {
	some := make(Entries, len(other))
	for name := range other {
		some[name] = e[name]
	}
	return some
}

// Same reports whether two entries of a setting have the same meaning as far as their spelling shows.
func Same(name string, x, y Entry) bool {
	return x.Set == y.Set && slices.Equal(elements(name, x.Value), elements(name, y.Value))
}

// listElement matches one element of a list, which may be quoted like an identifier.
var listElement = regexp.MustCompile(`"((?:[^"]|"")*)"|[^,\s"](?:[^,]*[^,\s])?`)

// elements splits a value into the arguments for ALTER SYSTEM. For the settings that PostgreSQL marks with
// GUC_LIST_QUOTE, that command takes each argument as one element, even if it contains a comma.
func elements(name, value string) (all []string) {
	identifiers := name == "search_path" || name == "temp_tablespaces"
	if !identifiers && !strings.HasSuffix(name, "_libraries") || strings.Contains(name, ".") {
		return []string{value}
	}
	for _, m := range listElement.FindAllStringSubmatch(value, -1) {
		switch {
		case m[0][0] == '"':
			all = append(all, strings.ReplaceAll(m[1], `""`, `"`))
		case identifiers:
			all = append(all, strings.ToLower(m[0]))
		default:
			all = append(all, m[0])
		}
	}
	return all
}
