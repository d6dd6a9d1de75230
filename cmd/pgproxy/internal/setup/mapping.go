package setup

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// A mapping is a section of pgproxy.yaml, with its keys in the order of the file. A path is a list of keys
// separated by dots.
type mapping yaml.MapSlice

func parseMapping(text []byte) (mapping, error) {
	var file yaml.MapSlice
	err := yaml.UnmarshalWithOptions([]byte(textfile.Decode(text)), &file, yaml.UseOrderedMap())
	return mapping(file), err
}

// asMapping returns value as a mapping, or nil if it is none.
func asMapping(value any) mapping {
	if m, ok := value.(yaml.MapSlice); ok {
		return mapping(m)
	}
	m, _ := value.(mapping)
	return m
}

// get returns the value at path, or nil.
func (m mapping) get(path string) any {
	key, rest, nested := strings.Cut(path, ".")
	switch i := m.index(key); {
	case i < 0:
		return nil
	case nested:
		return asMapping(m[i].Value).get(rest)
	default:
		return m[i].Value
	}
}

// text returns the value at path as a string, or "".
func (m mapping) text(path string) string {
	if value := m.get(path); value != nil {
		return fmt.Sprint(value)
	}
	return ""
}

// list returns the entries of the list at path.
func (m mapping) list(path string) []mapping { return entries(m.get(path)) }

func entries(list any) []mapping {
	all, _ := list.([]mapping)
	values, _ := list.([]any)
	for _, value := range values {
		all = append(all, asMapping(value))
	}
	return all
}

// first returns the first entry of the list at path, or nil.
func (m mapping) first(path string) mapping {
	if all := m.list(path); len(all) > 0 {
		return all[0]
	}
	return nil
}

// addresses returns the addresses in an entry of watchdog.members.
func (m mapping) addresses() []string {
	all := []string{m.text("address")}
	others, _ := m.get("other_addresses").([]any)
	for _, other := range others {
		all = append(all, fmt.Sprint(other))
	}
	return all
}

func (m mapping) index(key string) int {
	return slices.IndexFunc(m, func(item yaml.MapItem) bool { return item.Key == key })
}

// with returns a copy of m that has the value at path.
func (m mapping) with(path string, value any) mapping {
	key, rest, nested := strings.Cut(path, ".")
	if nested {
		value = asMapping(m.get(key)).with(rest, value)
	}
	return m.set(key, value)
}

func (m mapping) set(key string, value any) mapping {
	m = slices.Clone(m)
	if i := m.index(key); i >= 0 {
		m[i].Value = value
		return m
	}
	return append(m, yaml.MapItem{Key: key, Value: value})
}

func (m mapping) without(keys ...string) mapping {
	return slices.DeleteFunc(slices.Clone(m), func(item yaml.MapItem) bool { return slices.Contains(keys, fmt.Sprint(item.Key)) })
}

// merge returns a copy of m with the keys of more. It merges the sections that both have, and replaces other values.
func (m mapping) merge(more mapping) mapping {
	for _, item := range more {
		key, value := fmt.Sprint(item.Key), item.Value
		if old := asMapping(m.get(key)); old != nil && (value == nil || asMapping(value) != nil) {
			value = old.merge(asMapping(value))
		}
		m = m.set(key, value)
	}
	return m
}

// maxLine is the length above which a section is written with one key on each line.
const maxLine = 100

// render returns the text of a configuration file.
func render(header string, file mapping) string { return header + block(file, "") }

// block returns a mapping with one key on each line. Each entry of a list of mappings has one line too.
func block(m mapping, indent string) (text string) {
	for _, item := range m {
		text += indent + flow(item.Key) + ":"
		switch list, section := entries(item.Value), asMapping(item.Value); {
		case len(list) > 0 && !slices.ContainsFunc(list, func(entry mapping) bool { return entry == nil }):
			for _, entry := range list {
				text += "\n" + indent + "  - " + flow(entry)
			}
			text += "\n"
		case len(section) > 0 && len(flow(section)) > maxLine:
			text += "\n" + block(section, indent+"  ")
		default:
			text += " " + flow(item.Value) + "\n"
		}
	}
	return text
}

var (
	plainScalar = regexp.MustCompile(`^[A-Za-z/][\w./-]*$`)
	yamlKeyword = regexp.MustCompile(`(?i)^(null|true|false)$`)
)

// flow returns a value on one line. A string has quotes only if it may need them.
func flow(value any) string {
	var parts []string
	switch v := value.(type) {
	case nil:
		return "null"
	case string:
		if plainScalar.MatchString(v) && !yamlKeyword.MatchString(v) {
			return v
		}
		return strconv.Quote(v)
	case mapping, yaml.MapSlice:
		for _, item := range asMapping(v) {
			parts = append(parts, flow(item.Key)+": "+flow(item.Value))
		}
		return "{" + strings.Join(parts, ", ") + "}"
	case []mapping:
		for _, entry := range v {
			parts = append(parts, flow(entry))
		}
	case []any:
		for _, element := range v {
			parts = append(parts, flow(element))
		}
	default:
		return fmt.Sprint(v)
	}
	return "[" + strings.Join(parts, ", ") + "]"
}
