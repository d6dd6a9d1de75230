package configs

import (
	"encoding/json"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"github.com/pgproxy/pgproxy/test/document"
)

const schemaFile = "pgproxy.schema.json"

// TestSchemaReferencePage checks that the JSON Schema is up to date. Its keys and types come from Config, its
// descriptions, defaults and ranges from pgproxy.yaml, and its choices from the validator.
func TestSchemaReferencePage(t *testing.T) {
	complete, err := yaml.YAMLToJSON([]byte(uncommented()))
	if err != nil {
		t.Fatal(err)
	}
	g := schemaGenerator{t: t, complete: complete, entries: map[string]*referenceEntry{}}
	_, entries := splitReference(reference)
	for _, e := range entries {
		g.entries[e.path] = e
	}
	root := g.ofType(reflect.TypeFor[Config](), "")
	addSharedKeys(root)
	root.Dialect, root.Title = "http://json-schema.org/draft-07/schema#", "pgproxy.yaml"
	root.Comment = "Generated from configs/pgproxy.yaml by `make docs`."
	text, err := json.MarshalIndent(root, "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	if err := document.Check(schemaFile, string(text)+"\n"); err != nil {
		t.Error(err)
	}
}

// addSharedKeys adds the keys that only the document of pgproxy config apply has. Every pgproxy.yaml has servers or a
// failover.mode, which that document cannot have, so the schema still rejects these keys there.
func addSharedKeys(root *schema) {
	const where = " Only for `pgproxy config apply`, and not for pgproxy.yaml."
	root.Properties["postgresql"] = &schema{Description: "PostgreSQL's settings." + where, Type: []string{"object", "null"}}
	root.Properties["client_rules"] = &schema{Description: "The HBA rules for clients." + where, Type: "string"}
	noServers := json.RawMessage(`{"properties": {"backends": false, "clusters": false, "failover": {"properties": {"mode": false}}}}`)
	root.Dependencies = map[string]any{"postgresql": noServers, "client_rules": noServers}
}

// A schema describes one value, in draft 7 of JSON Schema, which most editors support.
type schema struct {
	Dialect      string             `json:"$schema,omitempty"`
	Comment      string             `json:"$comment,omitempty"`
	Ref          string             `json:"$ref,omitempty"`
	Title        string             `json:"title,omitempty"`
	Description  string             `json:"description,omitempty"`
	Type         any                `json:"type,omitempty"`
	Default      any                `json:"default,omitempty"`
	Enum         []any              `json:"enum,omitempty"`
	Pattern      string             `json:"pattern,omitempty"`
	Minimum      json.Number        `json:"minimum,omitempty"`
	Maximum      json.Number        `json:"maximum,omitempty"`
	AllOf        []*schema          `json:"allOf,omitempty"`
	Items        *schema            `json:"items,omitempty"`
	Additional   any                `json:"additionalProperties,omitempty"`
	Properties   map[string]*schema `json:"properties,omitempty"`
	Dependencies map[string]any     `json:"dependencies,omitempty"`
}

// goDuration matches the durations of time.ParseDuration that have no sign.
const goDuration = `^(0|((\d+\.?\d*|\.\d+)(ns|us|µs|ms|s|m|h))+)$`

var (
	booleans      = []any{true, false, "true", "false", "on", "off", "yes", "no", 1, 0}
	integerRange  = regexp.MustCompile(`Range: (\d+) to (\d+)[.;]`)
	wantedChoices = regexp.MustCompile(`^want (?:one of )?([\w.-]+(?:(?:,| \|) [\w.-]+)+), got`)
)

type schemaGenerator struct {
	t        *testing.T
	entries  map[string]*referenceEntry // by path
	complete []byte                     // pgproxy.yaml with all its keys, as JSON
}

// ofKey returns the schema of a key, with what the reference says about it.
func (g schemaGenerator) ofKey(typ reflect.Type, path string) *schema {
	s := g.ofType(typ, path)
	s.Description = g.description(path)
	if m := integerRange.FindStringSubmatch(s.Description); m != nil && s.Items == nil {
		s.Minimum, s.Maximum = json.Number(m[1]), json.Number(m[2])
	}
	if e := g.entries[path]; e != nil && e.hasDefault() {
		if err := yaml.Unmarshal([]byte(e.value), &s.Default); err != nil {
			g.t.Fatalf("the default of %s: %v", path, err)
		}
	}
	return s
}

// description returns the explanation of a key, or else the key's item in the explanation of its list.
func (g schemaGenerator) description(path string) string {
	if e := g.entries[path]; e != nil {
		return strings.Join(e.paragraphs(), "\n- ")
	}
	list, key, _ := strings.Cut(path, "[].")
	if e := g.entries[list]; e != nil {
		for _, item := range e.paragraphs()[1:] {
			if names, text, _ := strings.Cut(item, ": "); strings.Contains(names, "`"+key+"`") {
				return text
			}
		}
	}
	return ""
}

// ofType returns the schema of the values that decoder.value accepts for a type. A section or list is null if all its
// lines are commented out.
func (g schemaGenerator) ofType(typ reflect.Type, path string) *schema {
	section, ofCluster := strings.CutPrefix(path, "clusters[].")
	switch kind := typ.Kind(); {
	case ofCluster && (kind == reflect.Struct || kind == reflect.Slice):
		return &schema{AllOf: []*schema{{Ref: "#/properties/" + section}}}
	case typ == durationType: // Only the number 0 needs no unit.
		return &schema{Type: []string{"string", "integer"}, Pattern: goDuration + "|" + postgresTime.String(), Minimum: "0", Maximum: "0"}
	case typ == lossLimitType:
		return &schema{Type: "string", Pattern: "^unlimited$|" + goDuration + "|" + postgresTime.String()}
	case byteSizeKeys[path]:
		return &schema{Type: []string{"string", "integer"}, Pattern: postgresSize.String()}
	case slices.Contains(listTypes, typ):
		return g.ofType(reflect.TypeFor[[]string](), path)
	case kind == reflect.Pointer:
		return g.ofType(typ.Elem(), path)
	case kind == reflect.Struct:
		s := &schema{Type: []string{"object", "null"}, Additional: false, Properties: map[string]*schema{}}
		for key, i := range fieldsOf(typ) {
			s.Properties[key] = g.ofKey(typ.Field(i).Type, join(path, key))
		}
		return s
	case kind == reflect.Slice:
		return &schema{Type: []string{"array", "null"}, Items: g.ofType(typ.Elem(), path+"[]")}
	case kind == reflect.Map:
		return &schema{Type: []string{"object", "null"}, Additional: &schema{Type: "string"}}
	case kind == reflect.Int, kind == reflect.Int64:
		return &schema{Type: "integer"}
	case kind == reflect.Bool:
		return &schema{Enum: booleans}
	}
	if all := g.choices(path); all != nil {
		return &schema{Enum: all}
	}
	return &schema{Type: "string"}
}

// choices returns the values that the validator allows for a key, or nil if it has no list of them.
func (g schemaGenerator) choices(path string) (all []any) {
	words := g.offeredInstead(path, "?")
	if words == nil {
		return nil
	}
	for _, word := range words {
		all = append(all, word)
	}
	if g.offeredInstead(path, "") == nil {
		all = append(all, "")
	}
	for _, value := range []bool{false, true} {
		if _, ok := onOrOff(path, strconv.FormatBool(value)); ok {
			all = append(all, value)
		}
	}
	return all
}

// offeredInstead returns the choices that the validator names if it rejects a value of a key. It changes that key in
// the complete reference file, because the validator skips the rest of an incomplete section.
func (g schemaGenerator) offeredInstead(path, value string) []string {
	var file any
	if err := json.Unmarshal(g.complete, &file); err != nil {
		g.t.Fatal(err)
	}
	text, err := json.Marshal(withValue(file, path, value))
	if err != nil {
		g.t.Fatal(err)
	}
	key := strings.ReplaceAll(strings.TrimSuffix(path, "[]"), "[]", "[0]")
	for _, fault := range Parse("pgproxy.yaml", text).Faults {
		if m := wantedChoices.FindStringSubmatch(fault.Message); m != nil && fault.Path == key {
			return strings.Fields(strings.NewReplacer(",", "", "|", "").Replace(m[1]))
		}
	}
	return nil
}

// withValue sets the key at path in a decoded YAML node, and returns the node. In a list, it changes the first item.
func withValue(node any, path, value string) any {
	if path == "" {
		return value
	}
	if rest, isList := strings.CutPrefix(path, "[]"); isList {
		items, _ := node.([]any)
		if len(items) == 0 {
			items = []any{nil}
		}
		items[0] = withValue(items[0], strings.TrimPrefix(rest, "."), value)
		return items
	}
	section, ok := node.(map[string]any)
	if !ok {
		section = map[string]any{}
	}
	end := strings.IndexAny(path+".", ".[")
	section[path[:end]] = withValue(section[path[:end]], strings.TrimPrefix(path[end:], "."), value)
	return section
}
