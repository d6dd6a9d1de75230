package configs

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// This file converts between the values of the shared configuration and the texts in which an operator writes them.
// ParseShared checks the keys of pgproxy.yaml among them.

// SharedAssignment returns the shared values for KEY=TEXT. There are several if key is a section. The empty key is
// the section that contains all others.
func SharedAssignment(key, text string) (map[string]string, error) {
	if key == "" {
		return SharedValues("document", text)
	}
	values := make(map[string]string)
	if key == cluster.ClientRules || strings.HasPrefix(key, cluster.PostgresPrefix) {
		return values, addText(values, key, text)
	}
	if !strings.Contains(key, ".") && strings.Contains(key, "_") && key != "on_event" {
		return nil, fmt.Errorf("%s: cannot be shared; a setting of PostgreSQL is written as %s%[1]s", key, cluster.PostgresPrefix)
	}
	node, err := parseYAML(key, text)
	if err != nil {
		return nil, err
	}
	if _, null := node.(*ast.NullNode); null || node == nil {
		return nil, fmt.Errorf("%s: has no value; to remove it, use pgproxy config unset", key)
	}
	return values, addNode(values, key, node)
}

// SharedValues returns the values of a whole document, as SharedText writes it.
func SharedValues(name, text string) (map[string]string, error) {
	values := make(map[string]string)
	node, err := parseYAML(name, text)
	if err != nil || node == nil {
		return values, err
	}
	if _, ok := node.(*ast.MappingNode); !ok {
		return nil, fmt.Errorf("%s: want keys and values", name)
	}
	return values, addNode(values, "", node)
}

// parseYAML parses a text within the limits of a configuration file. The result is nil for an empty text.
func parseYAML(name, text string) (ast.Node, error) {
	text = textfile.Decode([]byte(text))
	tokens, exceeded := tokenize(name, []byte(text))
	if exceeded != nil {
		return nil, *exceeded
	}
	doc, err := parser.Parse(tokens, 0)
	switch {
	case err != nil:
		return nil, (&File{Name: name, secrets: findSecrets(text)}).syntaxFault(err)
	case len(doc.Docs) > 1:
		return nil, fmt.Errorf("%s: want one YAML document", name)
	case len(doc.Docs) == 0:
		return nil, nil
	}
	return doc.Docs[0].Body, nil
}

// addNode adds the value at key, or each value of the section at key.
func addNode(values map[string]string, key string, n ast.Node) error {
	isText := key == cluster.ClientRules || strings.HasPrefix(key, cluster.PostgresPrefix)
	switch n := n.(type) {
	case *ast.NullNode:
		if !isText {
			return nil // a section whose keys are all commented out
		}
		return fmt.Errorf(`%s: has no value; remove the key, or write ""`, key)
	case *ast.MappingNode:
		var errs []error
		for _, entry := range n.Values {
			name, ok := keyName(entry.Key)
			if !ok {
				return fmt.Errorf("%s: a key must be a plain word", key)
			}
			errs = append(errs, addNode(values, strings.TrimPrefix(key+"."+name, "."), entry.Value))
		}
		return errors.Join(errs...)
	case *ast.LiteralNode:
		return addNode(values, key, n.Value)
	case *ast.StringNode:
		if isText {
			return addText(values, key, n.Value)
		}
	case *ast.SequenceNode:
		if isText {
			return fmt.Errorf("%s: want a string, got a list", key)
		}
	}
	text, err := flowYAML(n)
	if err != nil {
		return fmt.Errorf("%s: %w", key, err)
	}
	if isText {
		return addText(values, key, text)
	}
	values[key] = text
	return nil
}

// addText adds the client rules or a PostgreSQL setting.
func addText(values map[string]string, key, text string) error {
	if key == cluster.ClientRules {
		values[key] = strings.TrimRight(text, "\r\n") + "\n"
		return nil
	}
	key = strings.ToLower(key)
	values[key] = text
	if key == cluster.PostgresPrefix+"shared_preload_libraries" {
		values[key] = spellLibraries(text)
	}
	return checkSetting(strings.TrimPrefix(key, cluster.PostgresPrefix), text)
}

var plainLibrary = regexp.MustCompile(`^([a-z_][a-z0-9_]*)?$`)

// spellLibraries spells a list as ALTER SYSTEM does. An agent whose server is stopped writes the value as it is, and
// another spelling would count as a difference between the servers.
func spellLibraries(list string) string {
	if strings.Contains(list, `"`) {
		return list
	}
	names := strings.Split(list, ",")
	for i, name := range names {
		if names[i] = strings.TrimSpace(name); !plainLibrary.MatchString(names[i]) {
			names[i] = `"` + names[i] + `"`
		}
	}
	return strings.Join(names, ", ")
}

// flowYAML returns a node as one line.
func flowYAML(n ast.Node) (string, error) {
	var items []string
	switch n := n.(type) {
	case *ast.StringNode:
		return quoteYAML(n.Value), nil
	case *ast.LiteralNode:
		return quoteYAML(n.Value.Value), nil
	case *ast.NullNode:
		return "null", nil
	case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode, *ast.InfinityNode, *ast.NanNode:
		return n.GetToken().Value, nil
	case *ast.SequenceNode:
		for _, item := range n.Values {
			text, err := flowYAML(item)
			if items = append(items, text); err != nil {
				return "", err
			}
		}
		return "[" + strings.Join(items, ", ") + "]", nil
	case *ast.MappingNode:
		for _, entry := range n.Values {
			key, keyErr := flowYAML(entry.Key)
			text, err := flowYAML(entry.Value)
			if items = append(items, key+": "+text); keyErr != nil || err != nil {
				return "", errors.Join(keyErr, err)
			}
		}
		return "{" + strings.Join(items, ", ") + "}", nil
	}
	return "", errors.New("anchors, aliases and tags are not supported; put a value that begins with * in quotes")
}

var plainWord = regexp.MustCompile(`^[\w/][\w./-]*$`)

// quoteYAML returns a text that YAML reads as the string s.
func quoteYAML(s string) string {
	if plainWord.MatchString(s) && token.New(s, s, &token.Position{}).Type == token.StringType {
		return s
	}
	return strconv.Quote(s)
}

// plainNumber matches a PostgreSQL value that needs no quotes, although YAML does not read it as a string.
var plainNumber = regexp.MustCompile(`^(-?\d+(\.\d+)?|true|false)$`)

// SharedText returns the values as a document with the syntax of pgproxy.yaml.
func SharedText(values map[string]string) string {
	var b strings.Builder
	var open []string // sections of the previous key
	for _, key := range slices.Sorted(maps.Keys(values)) {
		path, text := strings.Split(key, "."), " "+values[key]
		name, isSetting := strings.CutPrefix(key, cluster.PostgresPrefix)
		if isSetting {
			path = []string{path[0], name}
		}
		indent := "\n" + strings.Repeat("  ", len(path))
		switch {
		case isSetting && !plainNumber.MatchString(values[key]):
			text = " " + quoteYAML(values[key])
		case key == cluster.ClientRules:
			text = " |" + strings.TrimSuffix(strings.ReplaceAll("\n"+values[key], "\n", indent), indent)
			if read, _ := SharedValues("", key+":"+text+"\n"); read[key] != values[key] { // as after a leading space
				text = " " + strconv.Quote(values[key])
			}
		case !isSetting && strings.HasPrefix(text, " [{"):
			text = itemLines(values[key], indent)
		}
		for i, section := range path[:len(path)-1] {
			if i >= len(open) || open[i] != section {
				open = append(open[:i], section)
				fmt.Fprintf(&b, "%s%s:\n", strings.Repeat("  ", i), quoteYAML(section))
			}
		}
		open = open[:len(path)-1]
		fmt.Fprintf(&b, "%s%s:%s\n", strings.Repeat("  ", len(open)), quoteYAML(path[len(open)]), text)
	}
	return b.String()
}

// itemLines returns a list that flowYAML has written with one item on each line.
func itemLines(list, indent string) (text string) {
	node, _ := parseYAML("", list)
	items, ok := node.(*ast.SequenceNode)
	if !ok {
		return " " + list
	}
	for _, item := range items.Values {
		line, _ := flowYAML(item) // flowYAML accepts its own output
		text += indent + "- " + line
	}
	return text
}
