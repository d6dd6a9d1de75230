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
)

// document is a pgproxy.yaml under construction.
type document struct{ entries []entry }

// entry is one value of pgproxy.yaml with its key path, such as backends[0].address.
type entry struct {
	path    string
	value   any     // string, int, bool, time.Duration or []string
	from    setting // the original setting; zero if the value has no single source
	comment string  // comment for the value; if empty, the comment quotes from
}

// set stores a value under a key path, replacing any previous value.
func (d *document) set(path string, value any, from setting, comment string) {
	e := entry{path, value, from, comment}
	if i := slices.IndexFunc(d.entries, func(old entry) bool { return old.path == path }); i >= 0 {
		d.entries[i] = e
		return
	}
	d.entries = append(d.entries, e)
}

// headings contains the comments that are written above the sections whose purpose is not obvious.
var headings = map[string]string{
	"auth":     "Clients log in with their PostgreSQL passwords. The HBA file controls who may connect from where.",
	"backends": "The PostgreSQL servers. pgproxy detects which one is the primary.",
	"monitor":  "The role that pgproxy uses for its own queries.",
	"agent":    "The PostgreSQL server on this host.",
	"watchdog": "The members of the cluster. A failover requires a majority of them.",
	"vip":      "The virtual IP, which one member holds at a time.",
	"limits":   "Limits for users and databases. Only the first matching entry applies.",
}

// text formats the document as YAML, with the sections in the same order as in configs/pgproxy.yaml.
func (d *document) text() string {
	var b strings.Builder
	for field := range reflect.TypeFor[configs.Config]().Fields() {
		section := field.Tag.Get("yaml")
		var within []entry
		for _, e := range d.entries {
			if e.path == section {
				writeValue(&b, "", section, e)
				b.WriteString("\n")
			}
			// Treat a list index as a path element of its own, as in backends.[0].name.
			if rest, ok := strings.CutPrefix(strings.ReplaceAll(e.path, "[", ".["), section+"."); ok {
				e.path = rest
				within = append(within, e)
			}
		}
		if len(within) == 0 {
			continue
		}
		if heading := headings[section]; heading != "" {
			fmt.Fprintf(&b, "# %s\n", heading)
		}
		writeSection(&b, "", section, within)
		b.WriteString("\n")
	}
	return b.String()
}

// writeSection writes key and the entries nested below it.
func writeSection(b *strings.Builder, indent, key string, entries []entry) {
	fmt.Fprintf(b, "%s%s:\n", indent, key)
	indent += "  "
	for len(entries) > 0 {
		first := entries[0]
		key, _, nested := strings.Cut(first.path, ".")
		if !nested {
			writeValue(b, indent, key, first)
			entries = entries[1:]
			continue
		}
		// Collect all entries below this key, which need not be adjacent.
		var within, others []entry
		for _, e := range entries {
			if rest, ok := strings.CutPrefix(e.path, key+"."); ok {
				e.path = rest
				within = append(within, e)
			} else {
				others = append(others, e)
			}
		}
		if entries = others; key[0] == '[' {
			writeItem(b, indent, within)
		} else {
			writeSection(b, indent, key, within)
		}
	}
}

// writeItem writes a list item on one line, preceded by the comments of its entries.
func writeItem(b *strings.Builder, indent string, entries []entry) {
	var pairs, comments []string
	for _, e := range entries {
		pairs = append(pairs, e.path+": "+encode(e.value))
		if text := e.commentText(); text != "" && !slices.Contains(comments, text) {
			comments = append(comments, text)
		}
	}
	if len(comments) > 0 {
		writeComment(b, indent, strings.Join(comments, "; "))
	}
	fmt.Fprintf(b, "%s- {%s}\n", indent, strings.Join(pairs, ", "))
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
		fmt.Fprintf(b, "%s  # %s\n", line, text)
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

// writeComment writes text as a YAML comment, wrapped at maxLineWidth.
func writeComment(b *strings.Builder, indent, text string) {
	line := indent + "#"
	for _, word := range strings.Fields(text) {
		if len(line)+1+len(word) > maxLineWidth && line != indent+"#" {
			fmt.Fprintln(b, line)
			line = indent + "#"
		}
		line += " " + word
	}
	fmt.Fprintln(b, line)
}

// plainScalar matches strings that need no quotes in YAML, even inside {}.
var plainScalar = regexp.MustCompile(`^[A-Za-z/][A-Za-z0-9_./-]*$`)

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
