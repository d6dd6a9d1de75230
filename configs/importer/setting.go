package importer

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// setting is one key of a file with its value.
type setting struct {
	file  string
	line  int // 0: the product's default
	name  string
	value string
}

// place returns file:line, as editors take it.
func (s setting) place() string {
	if s.line == 0 {
		return s.file
	}
	return fmt.Sprintf("%s:%d", s.file, s.line)
}

// secretName finds parameters whose values are shown nowhere.
var secretName = regexp.MustCompile(`password$|passwordN?\d*$|authkey$|passphrase_command$|ldap_options$`)

// longestValue is what is shown of a value, in bytes.
const longestValue = 60

// String returns the setting as a person writes it, without secrets.
func (s setting) String() string {
	value := strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return -1
		}
		return r
	}, strings.Join(strings.Fields(s.value), " "))
	switch {
	case s.name == "": // a line with another syntax
		return value
	case secretName.MatchString(s.name):
		return s.name
	case value == "":
		value = "''"
	case len(value) > longestValue:
		value = strings.ToValidUTF8(value[:longestValue], "") + "..."
	}
	return s.name + " = " + value
}

// rule says what becomes of parameters.
type rule struct {
	verdict Verdict
	text    string // the key in pgproxy.yaml, the reason, or what to do instead
	// take puts the value into pgproxy.yaml. nil: the parameter is read where several are
	// put together.
	take func(*translation, setting)
	// names are "name=default". A number in the default has its unit. An N at the end of a
	// name stands for the number of a server or member, or for none.
	names []string
}

// apply goes through all settings by the rules. What is not a product's parameter is
// reported: the products skip it, or do not start.
func (t *translation) apply(rules []rule) {
	byName := make(map[string]rule)
	t.defaults = make(map[string]string)
	for _, r := range rules {
		for _, parameter := range r.names {
			name, initial, _ := strings.Cut(parameter, "=")
			byName[name], t.defaults[name] = r, initial
		}
	}
	for _, s := range t.inOrder() {
		name := t.parameter(s.name)
		r, known := byName[name]
		switch {
		case !known:
			t.note(VerdictUnknown, s, t.product+" has no such parameter")
		case same(s.value, t.defaults[name]):
		default:
			t.note(r.verdict, s, r.text)
			if r.take != nil {
				r.take(t, s)
			}
		}
	}
}

// inOrder returns the settings in the order of the files.
func (t *translation) inOrder() []setting {
	all := make([]setting, 0, len(t.given))
	for _, s := range t.given {
		all = append(all, s)
	}
	slices.SortFunc(all, func(a, b setting) int {
		return cmp.Or(cmp.Compare(a.file, b.file), cmp.Compare(a.line, b.line), cmp.Compare(a.name, b.name))
	})
	return all
}

// parameter returns the name that the rules have for the name in a file.
func (t *translation) parameter(name string) string {
	if _, known := t.defaults[name]; known {
		return name
	}
	return strings.TrimRight(name, "0123456789") + "N"
}

// get returns a setting, or the product's default for it.
func (t *translation) get(name string) setting {
	if s, ok := t.given[name]; ok {
		return s
	}
	initial := t.defaults[t.parameter(name)]
	return setting{file: t.path, name: name, value: initial}
}

// isSet reports whether the file has another value than the default.
func (t *translation) isSet(name string) bool {
	s, ok := t.given[name]
	return ok && !same(s.value, t.defaults[t.parameter(name)])
}

// quantity is a number with an optional unit.
var quantity = regexp.MustCompile(`^([+-]?(?:0[xX][0-9a-fA-F]+|[0-9]+(?:\.[0-9]*)?))\s*([A-Za-z]*)$`)

// units are those of both products, in the smallest one of their kind.
var units = map[string]float64{
	"ms": 1, "s": 1e3, "min": 60e3, "h": 3600e3, "d": 86400e3,
	"B": 1, "kB": 1 << 10, "MB": 1 << 20, "GB": 1 << 30, "TB": 1 << 40,
}

// measure returns a number in the smallest unit of its kind. Where the value has no unit,
// it is that of the default.
func measure(value, initial string) (n float64, ok bool) {
	m := quantity.FindStringSubmatch(value)
	if m == nil {
		return 0, false
	}
	if whole, err := strconv.ParseInt(m[1], 0, 64); err == nil && strings.ContainsAny(m[1], "xX") {
		n = float64(whole)
	} else if n, err = strconv.ParseFloat(m[1], 64); err != nil {
		return 0, false
	}
	unit := m[2]
	if unit == "" {
		if of := quantity.FindStringSubmatch(initial); of != nil {
			unit = of[2]
		}
	}
	if unit == "" {
		return n, true
	}
	factor, ok := units[unit]
	return n * factor, ok
}

// truth reads a switch: both products take these words and their beginnings.
func truth(value string) (on, ok bool) {
	value = strings.ToLower(value)
	switch {
	case value == "":
		return false, false
	case value == "1" || value == "on" || strings.HasPrefix("true", value) || strings.HasPrefix("yes", value):
		return true, true
	case value == "0" || value == "of" || value == "off" || strings.HasPrefix("false", value) || strings.HasPrefix("no", value):
		return false, true
	}
	return false, false
}

// same reports whether a value means the default.
func same(value, initial string) bool {
	if strings.EqualFold(value, initial) {
		return true
	}
	if initial == "on" || initial == "off" {
		on, ok := truth(value)
		return ok && on == (initial == "on")
	}
	a, okA := measure(value, initial)
	b, okB := measure(initial, initial)
	return okA && okB && a == b
}

// on returns a switch, and reports one that is none.
func (t *translation) on(name string) bool {
	s := t.get(name)
	on, ok := truth(s.value)
	if !ok {
		t.fault(s, "want on or off, got %q", s.value)
	}
	return on
}

// number returns a whole number, and reports what is none.
func (t *translation) number(s setting) int {
	n, ok := measure(s.value, t.defaults[t.parameter(s.name)])
	if !ok || n != float64(int(n)) {
		t.fault(s, "want a number, got %q", s.value)
	}
	return int(n)
}

// span returns a duration, and reports what is none.
func (t *translation) span(s setting) time.Duration {
	ms, ok := measure(s.value, t.defaults[t.parameter(s.name)])
	if !ok {
		t.fault(s, "want a time such as 30, 30s or 5min, got %q", s.value)
	}
	return time.Duration(ms * float64(time.Millisecond))
}
