package importer

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

// document is a pgproxy.yaml under construction. The zero value is an empty document.
type document struct {
	entries []entry
	byPath  map[string]int // index into entries
}

// entry is one value of pgproxy.yaml with its key path, such as backends[0].address.
type entry struct {
	path    string
	value   any     // string, int, bool, time.Duration or []string; nil if the entry was removed
	from    setting // the original setting; zero if the value has no single source
	comment string  // comment for the value; if empty, the comment quotes from
}

// set stores a value under a key path, replacing any previous value.
func (d *document) set(path string, value any, from setting, comment string) {
	i, exists := d.byPath[path]
	if !exists {
		if d.byPath == nil {
			d.byPath = make(map[string]int)
		}
		i, d.entries = len(d.entries), append(d.entries, entry{})
		d.byPath[path] = i
	}
	d.entries[i] = entry{path, value, from, comment}
}

// get returns the value under a key path, or nil if there is none.
func (d *document) get(path string) any {
	if i, exists := d.byPath[path]; exists {
		return d.entries[i].value
	}
	return nil
}

// headings contains the comments that are written above the sections whose purpose is not obvious.
var headings = map[string]string{
	"auth":     "The HBA file controls who may connect from where, and how clients authenticate.",
	"routes":   "The databases that clients can ask for. The first matching route applies.",
	"clusters": "The servers besides those in backends, which form the cluster main.",
	"backends": "The PostgreSQL servers. pgproxy detects which one is the primary.",
	"monitor":  "The role that pgproxy uses for its own queries.",
	"agent":    "The PostgreSQL server on this host.",
	"watchdog": "The members of the cluster. A failover requires a majority of them.",
	"vip":      "The virtual IP, which one member holds at a time.",
	"limits":   "Limits for users and databases. Only the first matching entry applies.",
}

// node is a key or a list item in the tree of a document. It has either a value or children.
type node struct {
	key      string // a list item has a key such as [0]
	entry    entry
	children []*node
}

// tree arranges the entries by their paths, and returns every node by its path.
func (d *document) tree() map[string]*node {
	nodes := map[string]*node{"": {}}
	var find func(path string) *node
	find = func(path string) *node {
		n := nodes[path]
		if n == nil {
			start := max(strings.LastIndexAny(path, ".["), 0)
			n = &node{key: strings.TrimPrefix(path[start:], ".")}
			parent := find(path[:start])
			nodes[path], parent.children = n, append(parent.children, n)
		}
		return n
	}
	for _, e := range d.entries {
		if e.value != nil {
			find(e.path).entry = e
		}
	}
	return nodes
}

// text formats the document as YAML. The sections follow the order of the fields of configs.Config.
func (d *document) text() string {
	var b strings.Builder
	nodes := d.tree()
	for field := range reflect.TypeFor[configs.Config]().Fields() {
		name := field.Tag.Get("yaml")
		if section := nodes[name]; section != nil && name != "" {
			writeComment(&b, "", headings[name])
			section.write(&b, "", false)
			b.WriteString("\n")
		}
	}
	return b.String()
}

// longList is the length from which the items of a list are written in block style. That style has fewer
// punctuation marks, whose number package configs limits.
const longList = 1000

// write writes the node and its children. A list item takes one line, unless it contains a list or block is true.
func (n *node) write(b *strings.Builder, indent string, block bool) {
	switch {
	case n.children == nil:
		writeValue(b, indent, n.key, n.entry)
	case !n.isItem():
		fmt.Fprintf(b, "%s%s:\n", indent, n.key)
		for _, child := range n.children {
			child.write(b, indent+"  ", len(n.children) >= longList)
		}
	case block || slices.ContainsFunc(n.children, func(c *node) bool { return slices.ContainsFunc(c.children, (*node).isItem) }):
		writeValue(b, indent, "- "+n.children[0].key, n.children[0].entry)
		for _, child := range n.children[1:] {
			child.write(b, indent+"  ", false)
		}
	default:
		var comments []string
		line := n.flow(&comments)
		writeComment(b, indent, strings.Join(comments, "; "))
		fmt.Fprintf(b, "%s- %s\n", indent, line)
	}
}

func (n *node) isItem() bool { return n.key[0] == '[' }

// flow returns the node's value in YAML's flow style, and adds the comments of its entries to comments.
func (n *node) flow(comments *[]string) string {
	if n.children == nil {
		if text := n.entry.commentText(); text != "" && !slices.Contains(*comments, text) {
			*comments = append(*comments, text)
		}
		return encode(n.entry.value)
	}
	pairs := make([]string, len(n.children))
	for i, child := range n.children {
		pairs[i] = child.key + ": " + child.flow(comments)
	}
	return "{" + strings.Join(pairs, ", ") + "}"
}

// maxLineWidth is the width above which a comment is wrapped or moved to its own line.
const maxLineWidth = 110

func writeValue(b *strings.Builder, indent, key string, e entry) {
	line := fmt.Sprintf("%s%s: %s", indent, key, encode(e.value))
	text := e.commentText()
	switch {
	case text == "":
		fmt.Fprintln(b, line)
	case len(line)+len(text)+4 <= maxLineWidth:
		fmt.Fprintf(b, "%s  # %s\n", line, cleantext.Message(text))
	default:
		writeComment(b, indent, text)
		fmt.Fprintln(b, line)
	}
}

// commentText returns the YAML comment for the entry, or "" if it has none.
func (e entry) commentText() string {
	switch {
	case e.comment != "":
		return e.comment
	case e.from.line == 0 && e.from.name != "":
		return "the default of " + e.from.name
	}
	return e.from.String()
}

// writeComment writes text as a YAML comment, wrapped at maxLineWidth. It writes nothing if text is empty.
func writeComment(b *strings.Builder, indent, text string) {
	if text == "" {
		return
	}
	line := indent + "#"
	for _, word := range strings.Fields(cleantext.Message(text)) {
		if len(line)+1+len(word) > maxLineWidth && line != indent+"#" {
			fmt.Fprintln(b, line)
			line = indent + "#"
		}
		line += " " + word
	}
	fmt.Fprintln(b, line)
}

// plainScalar matches strings that need no quotes in YAML, even inside {}.
var plainScalar = regexp.MustCompile(`^([A-Za-z/][A-Za-z0-9_./-]*|\.\+)$`)

// encode formats a value as YAML.
func encode(value any) string {
	switch v := value.(type) {
	case string:
		switch strings.ToLower(v) {
		case "true", "false", "yes", "no", "on", "off", "null", "y", "n":
			return strconv.Quote(v)
		}
		if plainScalar.MatchString(v) {
			return v
		}
		return strconv.Quote(v)
	case []string:
		items := make([]string, len(v))
		for i, item := range v {
			items[i] = encode(item)
		}
		return "[" + strings.Join(items, ", ") + "]"
	case time.Duration:
		return shortDuration(v)
	default:
		return fmt.Sprint(v)
	}
}

// shortDuration formats d without trailing zero units, for example as 5m instead of 5m0s.
func shortDuration(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}
