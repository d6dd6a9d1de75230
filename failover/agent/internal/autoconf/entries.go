package autoconf

import (
	"maps"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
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

// elements splits a value into the arguments for ALTER SYSTEM. For the settings that PostgreSQL marks with
// GUC_LIST_QUOTE, that command takes each argument as one element, even if it contains a comma.
func elements(name, value string) []string {
	switch {
	case name == "search_path" || name == "temp_tablespaces":
		return pgconf.Identifiers(value)
	case strings.HasSuffix(name, "_libraries") && !strings.Contains(name, "."):
		return pgconf.Elements(value)
	}
	return []string{value}
}
