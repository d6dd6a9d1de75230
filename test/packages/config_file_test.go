package packages

import (
	"slices"

	"github.com/goccy/go-yaml"
)

const configFile = "/etc/pgproxy/pgproxy.yaml"

// A document is a YAML mapping. The tests edit files in this form, because init, join and the manual each have their
// own layout.
type document = map[string]any

func (m *machine) parse(text string) (d document) {
	m.t.Helper()
	if err := yaml.Unmarshal([]byte(text), &d); err != nil {
		m.t.Fatalf("%v\n%s", err, text)
	}
	return d
}

// config returns the machine's configuration file.
func (m *machine) config() document { return m.parse(m.run("cat " + configFile)) }

// edit changes the machine's configuration file, and keeps its owner and mode.
func (m *machine) edit(change func(file document)) {
	m.t.Helper()
	file := m.config()
	change(file)
	text, err := yaml.Marshal(file)
	if err != nil {
		m.t.Fatal(err)
	}
	m.runWithInput(string(text), "f="+configFile+"; cp -p $f $f.new && cat >$f.new && mv $f.new $f")
}

// extendAll adds the keys and list entries in text to the files of all hosts. The returned function restores the
// files and reloads them.
func (s *site) extendAll(text string) (restore func()) {
	s.everywhere("cp -p " + configFile + " before.yaml")
	s.each(func(m *machine) { m.edit(func(file document) { merge(file, m.parse(text)) }) })
	return func() { s.everywhere("mv before.yaml " + configFile + "; pgproxy reload") }
}

func merge(into, more document) {
	for key, value := range more {
		switch old := into[key].(type) {
		case document:
			merge(old, value.(document))
		case []any:
			into[key] = slices.Concat(old, value.([]any))
		default:
			into[key] = value
		}
	}
}

// ownBackend returns the entry in backends that describes the file's host.
func ownBackend(file document) document { return entry(file["backends"], file["name"]) }

// ownMember returns the entry in watchdog.members that describes the file's host.
func ownMember(file document) document {
	return entry(file["watchdog"].(document)["members"], file["name"])
}

func entry(list, name any) document {
	entries := list.([]any)
	return entries[slices.IndexFunc(entries, func(e any) bool { return e.(document)["name"] == name })].(document)
}
