package configs

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/goccy/go-yaml/ast"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/timing"
	"github.com/pgproxy/pgproxy/internal/hook"
	"github.com/pgproxy/pgproxy/lb"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/admission"
	"github.com/pgproxy/pgproxy/watchdog"
)

var (
	durationType  = reflect.TypeFor[time.Duration]()
	lossLimitType = reflect.TypeFor[failover.LossLimit]()
	// listTypes are strings that hold a YAML list, with its items separated by spaces.
	listTypes = []reflect.Type{reflect.TypeFor[admission.Networks](), reflect.TypeFor[admission.Names](), reflect.TypeFor[watchdog.AddressList]()}
	plainKey  = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)
)

// decoder fills a Config from the YAML syntax tree. It walks the tree itself because the library's decoder
// stops at the first error.
//
// If a value is invalid, the field keeps its default and the path is added to faulty.
type decoder struct {
	file   *File
	faulty map[string]bool
	// overlaying is true while the nodes come from the shared configuration, and not from the file.
	overlaying bool
}

// fault reports an error for path and marks the path as invalid. The position of path must have been
// recorded.
func (d *decoder) fault(path, format string, args ...any) {
	d.faulty[path] = true
	d.file.AddFault(path, format, args...)
}

// failed reports whether decoding failed at path or at one of its ancestors.
func (d *decoder) failed(path string) bool {
	for ; path != ""; path = parent(path) {
		if d.faulty[path] {
			return true
		}
	}
	return d.faulty[""]
}

// faultAtPosition reports an error at an explicit position. It is used if no position is recorded for the
// path, as for an unknown or duplicate key.
func (d *decoder) faultAtPosition(p position, path, format string, args ...any) {
	fault := Fault{File: d.file.Name, Line: p.line, Column: p.column, Path: path, Message: fmt.Sprintf(format, args...)}
	if d.overlaying {
		fault.File, fault.Line, fault.Column = sharedName, 0, 0
	}
	d.file.Faults.add(fault)
}

func (d *decoder) document(doc *ast.File, c *Config) {
	if len(doc.Docs) == 0 || doc.Docs[0].Body == nil {
		d.fault("", "the file is empty")
		return
	}
	if len(doc.Docs) > 1 {
		p := position{1, 1}
		if tk := doc.Docs[1].Start; tk != nil {
			p = position{tk.Position.Line, tk.Position.Column}
		}
		d.faultAtPosition(p, "", "a second YAML document begins here; the file must contain only one")
	}
	d.value(doc.Docs[0].Body, "", reflect.ValueOf(c).Elem())
}

// value decodes n into v. The position of path must have been recorded.
func (d *decoder) value(n ast.Node, path string, v reflect.Value) {
	if _, scalar := n.(ast.ScalarNode); scalar {
		d.file.secrets.record(path, positionOf(n), n.GetToken().Value)
	}
	switch n := n.(type) {
	case *ast.AnchorNode, *ast.TagNode:
		d.fault(path, "anchors and tags are not supported")
		return
	case *ast.AliasNode:
		d.fault(path, `an unquoted * begins a YAML alias, which is not supported; put the value in quotes: "*:9999"`)
		return
	case *ast.NullNode:
		switch k := v.Kind(); {
		case k == reflect.Struct, k == reflect.Pointer, k == reflect.Slice, k == reflect.Map, slices.Contains(listTypes, v.Type()):
			// Accept a section whose keys are all commented out.
		default:
			d.fault(path, `has no value; remove the key, or write ""`)
		}
		return
	case *ast.LiteralNode:
		d.value(n.Value, path, v)
		return
	}
	switch {
	case v.Type() == durationType:
		d.duration(n, path, v)
	case v.Type() == lossLimitType:
		d.lossLimit(n, path, v)
	case slices.Contains(listTypes, v.Type()):
		var list []string
		d.sequence(n, path, reflect.ValueOf(&list).Elem())
		v.SetString(strings.Join(list, " "))
	case v.Kind() == reflect.Pointer:
		elem := d.newDefault(v.Type().Elem())
		if !v.IsNil() {
			elem.Set(v.Elem()) // a cluster has inherited the section
		}
		d.value(n, path, elem)
		v.Set(elem.Addr())
	case v.Kind() == reflect.Struct:
		d.mapping(n, path, v)
	case v.Kind() == reflect.Slice:
		d.sequence(n, path, v)
	case v.Kind() == reflect.String:
		d.string(n, path, v)
	case v.Kind() == reflect.Int, v.Kind() == reflect.Int64:
		d.int(n, path, v)
	case v.Kind() == reflect.Bool:
		d.bool(n, path, v)
	case v.Kind() == reflect.Map:
		d.stringMap(n, path, v)
	default:
		panic(fmt.Sprintf("BUG: the configuration has a field of type %v at %s", v.Type(), path))
	}
}

// newDefault returns a settable value of type t that holds the type's defaults.
func (d *decoder) newDefault(t reflect.Type) reflect.Value {
	v := reflect.New(t).Elem()
	switch p := v.Addr().Interface().(type) {
	case *proxy.BackendConfig:
		*p = defaultBackend()
	case *ClusterConfig:
		*p = d.file.Config.defaultCluster()
	case *hook.Config:
		*p = hook.Default()
	case *agent.Config:
		*p = agent.Default()
	case *watchdog.Config:
		*p = watchdog.Default()
	}
	return v
}

func (d *decoder) mapping(n ast.Node, path string, v reflect.Value) {
	m, ok := n.(*ast.MappingNode)
	if !ok {
		d.fault(path, "want keys and values, got %s", kindOf(n))
		return
	}
	fields := fieldsOf(v.Type())
	seen := make(map[string]position, len(m.Values))
	for _, entry := range m.Values {
		p := positionOf(entry.Key)
		key, ok := keyName(entry.Key)
		if !ok {
			d.faultAtPosition(p, path, "a key must be a plain word")
			continue
		}
		keyPath := join(path, key)
		index, known := fields[key]
		if !known && (d.file.secrets.covers(p, key) || strayValue(m, entry, path, key)) {
			d.faultAtPosition(p, path, "unknown key %v", hidden)
			continue
		}
		if !known {
			d.faultAtPosition(p, keyPath, "%s", unknownKey(key, v.Type()))
			continue
		}
		if first, again := seen[key]; again {
			d.faultAtPosition(p, keyPath, "duplicate key; first defined on line %d", first.line)
			continue
		}
		seen[key] = p
		d.file.positions[keyPath] = p
		if balance, ok := reflect.TypeAssert[*lb.Config](v.Addr()); ok && key == "consistency" {
			balance.ConsistencySet = true
		}
		if keyPath == "clusters" { // decode it last, because the other sections are its defaults
			defer d.value(entry.Value, keyPath, v.Field(index))
			continue
		}
		d.value(entry.Value, keyPath, v.Field(index))
	}
	if path == "" && !d.overlaying { // this precedes the deferred clusters, which inherit the shared values
		d.overlay(v.Addr().Interface().(*Config))
	}
}

// strayValue reports whether an unknown key is probably a value, and so may be a secret. Between braces, a value
// whose key is missing or lacks its colon becomes a key without a value.
func strayValue(m *ast.MappingNode, entry *ast.MappingValueNode, path, key string) bool {
	_, noValue := entry.Value.(*ast.NullNode)
	return m.IsFlowStyle && noValue || hookPath.MatchString(path) && !plainKey.MatchString(key)
}

func (d *decoder) sequence(n ast.Node, path string, v reflect.Value) {
	s, ok := n.(*ast.SequenceNode)
	if !ok {
		d.fault(path, "want a list, got %s", kindOf(n))
		return
	}
	if inCluster(path) == "backends" || path == "clusters" || path == "vip" || path == "watchdog.members" || strings.HasSuffix(path, ".hosts") {
		if len(s.Values) > maxHosts {
			d.fault(path, "want at most %d items, got %d", maxHosts, len(s.Values))
			return
		}
	}
	v.SetZero() // replace the default; an empty list becomes nil
	for i, item := range s.Values {
		if d.file.Faults.full() {
			break
		}
		itemPath := fmt.Sprintf("%s[%d]", path, i)
		d.file.positions[itemPath] = positionOf(item)
		elem := d.newDefault(v.Type().Elem())
		if _, null := item.(*ast.NullNode); null {
			d.fault(itemPath, "the item is empty")
		} else {
			d.value(item, itemPath, elem)
		}
		// Keep an invalid item in the list, so that later items keep their indexes.
		v.Set(reflect.Append(v, elem))
	}
}

func (d *decoder) string(n ast.Node, path string, v reflect.Value) {
	if _, scalar := n.(ast.ScalarNode); scalar {
		if word, ok := onOrOff(inCluster(path), n.GetToken().Value); ok {
			v.SetString(word)
			return
		}
	}
	switch n := n.(type) {
	case *ast.StringNode:
		v.SetString(n.Value)
	case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode, *ast.InfinityNode, *ast.NanNode:
		if strings.HasSuffix(path, "address") || strings.HasSuffix(path, "listen") {
			v.SetString(n.GetToken().Value) // probably a bare port; validation explains the address format
			return
		}
		d.fault(path, "want a string, got %s; put it in quotes", kindOf(n))
	default:
		d.fault(path, "want a string, got %s", kindOf(n))
	}
}

// int decodes an integer. It accepts only decimal notation, because the meaning of 010 depends on the YAML
// version. Byte sizes may have a unit.
func (d *decoder) int(n ast.Node, path string, v reflect.Value) {
	if s, ok := n.(*ast.StringNode); ok && byteSizeKeys[inCluster(path)] {
		size, ok := parseSize(s.Value)
		if !ok {
			d.fault(path, "want a number of bytes, or a size such as 64MB or 16GB, got %q", s.Value)
			return
		}
		v.SetInt(size)
		return
	}
	i, ok := n.(*ast.IntegerNode)
	if !ok {
		d.fault(path, "want a whole number, got %s", kindOf(n))
		return
	}
	text := i.Token.Value
	value, err := strconv.ParseInt(text, 10, v.Type().Bits())
	if err != nil || strconv.FormatInt(value, 10) != text {
		d.fault(path, "want a whole number in decimal digits, got %s", text)
		return
	}
	v.SetInt(value)
}

func (d *decoder) bool(n ast.Node, path string, v reflect.Value) {
	value, ok := parseBool(n.GetToken().Value)
	if _, scalar := n.(ast.ScalarNode); !scalar || !ok {
		d.fault(path, "want true or false, got %s", kindOf(n))
		return
	}
	v.SetBool(value)
}

// stringMap decodes a mapping with arbitrary keys and string values.
func (d *decoder) stringMap(n ast.Node, path string, v reflect.Value) {
	m, ok := n.(*ast.MappingNode)
	if !ok {
		d.fault(path, "want keys and values, got %s", kindOf(n))
		return
	}
	all := reflect.MakeMapWithSize(v.Type(), len(m.Values))
	for _, entry := range m.Values {
		p := positionOf(entry.Key)
		key, ok := keyName(entry.Key)
		if !ok {
			d.faultAtPosition(p, path, "a key must be a plain word")
			continue
		}
		if d.file.secrets.covers(p, key) && !strings.HasPrefix(key, "/") {
			d.faultAtPosition(p, path, "invalid key %v", hidden)
			continue
		}
		keyPath := join(path, key)
		if all.MapIndex(reflect.ValueOf(key)).IsValid() {
			d.faultAtPosition(p, keyPath, "duplicate key")
			continue
		}
		d.file.positions[keyPath] = p
		value := reflect.New(v.Type().Elem()).Elem()
		d.file.secrets.record(keyPath, positionOf(entry.Value), entry.Value.GetToken().Value)
		d.string(entry.Value, keyPath, value)
		all.SetMapIndex(reflect.ValueOf(key), value)
	}
	v.Set(all)
}

func (d *decoder) duration(n ast.Node, path string, v reflect.Value) {
	const want = "want a duration such as 500ms, 10s or 1m30s"
	var text string
	switch n := n.(type) {
	case *ast.StringNode:
		text = n.Value
	case *ast.IntegerNode:
		text = n.Token.Value // 0 is a valid duration; other bare numbers fail for lack of a unit
	default:
		d.fault(path, want+", got %s", kindOf(n))
		return
	}
	value, err := parseDuration(text)
	if err != nil {
		d.fault(path, want+", got %q", text)
		return
	}
	v.SetInt(int64(value))
}

// lossLimit decodes failover.max_loss. It rejects 0, which a reader could take for "no loss" or for "no limit".
func (d *decoder) lossLimit(n ast.Node, path string, v reflect.Value) {
	var text string
	if _, scalar := n.(ast.ScalarNode); scalar {
		text = n.GetToken().Value
	}
	switch limit, err := parseDuration(text); {
	case text == cluster.UnlimitedLoss:
		v.SetInt(0)
	case err != nil:
		d.fault(path, "want a duration such as 30s or 5m, or %s, got %s", cluster.UnlimitedLoss, kindOf(n))
	case limit < timing.LeastMaxLoss:
		d.fault(path, "want at least %v, or %s; to lose no commit, set failover.synchronous", timing.LeastMaxLoss, cluster.UnlimitedLoss)
	default:
		v.SetInt(int64(limit))
	}
}

// kindOf describes a node for an error message, for example as "a list".
func kindOf(n ast.Node) string {
	switch n := n.(type) {
	case *ast.MappingNode:
		return "keys and values"
	case *ast.SequenceNode:
		return "a list"
	case *ast.StringNode:
		return "the string " + strconv.Quote(n.Value)
	case *ast.IntegerNode, *ast.FloatNode, *ast.InfinityNode, *ast.NanNode:
		return "the number " + n.GetToken().Value
	case *ast.BoolNode:
		return n.GetToken().Value
	default:
		return n.Type().String()
	}
}

// keyName returns the text of a mapping key, or false if the key is not a string.
func keyName(k ast.MapKeyNode) (string, bool) {
	s, ok := k.(*ast.StringNode)
	if !ok {
		return "", false
	}
	return s.Value, true
}

// positionOf returns the position at which a node begins. For a block mapping it uses the first key, because
// the mapping's own token is the first colon.
func positionOf(n ast.Node) position {
	if m, ok := n.(*ast.MappingNode); ok && !m.IsFlowStyle && len(m.Values) > 0 {
		n = m.Values[0].Key
	}
	tk := n.GetToken()
	if tk == nil || tk.Position == nil {
		return position{1, 1}
	}
	return position{tk.Position.Line, tk.Position.Column}
}

// fieldsOf maps the keys of a section to the indexes of their fields.
func fieldsOf(t reflect.Type) map[string]int {
	fields := make(map[string]int, t.NumField())
	for i := range t.NumField() {
		if key := t.Field(i).Tag.Get("yaml"); key != "" && key != "-" {
			fields[key] = i
		}
	}
	return fields
}

func join(path, key string) string {
	if !plainKey.MatchString(key) {
		key = strconv.Quote(key)
	}
	if path == "" {
		return key
	}
	return path + "." + key
}
