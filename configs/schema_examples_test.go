package configs

import (
	"bytes"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
	"github.com/santhosh-tekuri/jsonschema/v6"
)

// loadSchema returns a function that validates a YAML document with the schema that the packages contain.
func loadSchema(t *testing.T) func(text string) error {
	t.Helper()
	compiled, err := jsonschema.NewCompiler().Compile(schemaFile)
	if err != nil {
		t.Fatal(err)
	}
	return func(text string) error {
		converted, err := yaml.YAMLToJSON([]byte(strings.TrimPrefix(text, "\ufeff"))) // An editor removes the byte order mark.
		if err != nil {
			return err
		}
		value, err := jsonschema.UnmarshalJSON(bytes.NewReader(converted))
		if err != nil {
			return err
		}
		return compiled.Validate(value)
	}
}

var (
	yamlBlock     = regexp.MustCompile("(?s:```yaml\n(.*?)```)|\n\n( {4,}[a-z_]+:.*\n(?: {4}.*\n)*)")
	inlineSetting = regexp.MustCompile("`([a-z_]+\\.[a-z_.]+): ([^`]+)`")
	firstKey      = regexp.MustCompile(`(?m)^ *([a-z_]+):\s`)
)

// examplesOf returns the examples of pgproxy.yaml in a Markdown page: the blocks that begin with a top-level key, and
// settings in the text such as `pool.mode: transaction`.
func examplesOf(page string) (all []string) {
	known := keys(reflect.TypeFor[Config](), "")
	for _, m := range yamlBlock.FindAllStringSubmatch(page, -1) {
		if key := firstKey.FindStringSubmatch(m[1] + m[2]); key != nil && slices.Contains(known, key[1]) {
			all = append(all, m[1]+m[2])
		}
	}
	for _, m := range inlineSetting.FindAllStringSubmatch(page, -1) {
		if slices.Contains(known, m[1]) {
			all = append(all, strings.ReplaceAll(m[1], ".", ": {")+": "+m[2]+strings.Repeat("}", strings.Count(m[1], ".")))
		}
	}
	return all
}

// TestSchemaAcceptsExamples validates the reference file, the valid files of testdata and the examples in the manual.
func TestSchemaAcceptsExamples(t *testing.T) {
	validate := loadSchema(t)
	if err := validate(uncommented()); err != nil {
		t.Errorf("the schema rejects pgproxy.yaml: %v", err)
	}
	for pattern, want := range map[string]int{"../docs/*.md": 100, "testdata/*.good.yaml": 3} {
		files, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		found := 0
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			examples := []string{string(text)}
			if strings.HasSuffix(file, ".md") {
				examples = examplesOf(string(text))
			}
			for _, example := range examples {
				found++
				if err := validate(example); err != nil {
					t.Errorf("%s: the schema rejects\n%s\n%v", file, example, err)
				}
			}
		}
		if found < want {
			t.Errorf("found %d examples in %s, want at least %d", found, pattern, want)
		}
	}
}

// TestSchemaAgreesWithParse checks each kind of value with both the schema and the program.
func TestSchemaAgreesWithParse(t *testing.T) {
	validate := loadSchema(t)
	for setting, want := range map[string]bool{
		"pool:":                                      true,
		"postgresql: {work_mem: 4MB}":                false,
		"watchdog: {two_hosts: go}":                  false,
		"vip: [{role: reads}]":                       false,
		"pol: {size: 5}":                             false,
		"pool: {sise: 5}":                            false,
		"pool: {size: 100000}":                       true,
		"pool: {size: 100001}":                       false,
		"pool: {size: many}":                         false,
		"pool: {mode: statement}":                    false,
		"pool: {bounded: on}":                        true,
		"pool: {bounded: maybe}":                     false,
		"pool: {wait: 0, idle: 5min}":                true,
		"pool: {wait: 1m30.5s}":                      true,
		"pool: {wait: 10}":                           false,
		"pool: {wait: 10sec}":                        false,
		"failover: {slot_keep: 16GB}":                true,
		"failover: {slot_keep: 16G}":                 false,
		"failover: {mode: false}":                    true,
		"failover: {mode: true}":                     false,
		"listen: {proxy_protocol: 10.0.0.1}":         false,
		"routes: [{pool: {mode: statement}}]":        false,
		"on_event: [{events: [x], url: 'http://h'}]": false,
		"clusters: [{name: b, backends: [{name: b1, address: 'b1:5432', weight: 0}]}]":  true,
		"clusters: [{name: b, backends: [{name: b1, address: 'b1:5432', weight: -1}]}]": false,
	} {
		text := "backends: [{name: h1, address: 'h1:5432'}]\n" + setting + "\n"
		if err := validate(text); (err == nil) != want {
			t.Errorf("%s: the schema returns %v, want valid = %t", setting, err, want)
		}
		if faults := Parse("pgproxy.yaml", []byte(text)).Faults; (len(faults) == 0) != want {
			t.Errorf("%s: Parse reports %v, want valid = %t", setting, faults, want)
		}
	}
}
