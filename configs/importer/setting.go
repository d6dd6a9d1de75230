package importer

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

// setting is a parameter from an input file, with its value and position.
type setting struct {
	file  string
	line  int // line number; 0 if the value is the product's default
	name  string
	value string
	// afterSecret is true if a secret precedes the setting on its line, so that it may be the rest of that secret.
	afterSecret bool
}

// place returns the position of the setting as file:line, or only the file if it has no line.
func (s setting) place() string {
	if s.line == 0 {
		return s.file
	}
	return fmt.Sprintf("%s:%d", s.file, s.line)
}

// secretName matches the names of parameters whose values must not appear in notes or comments.
var secretName = regexp.MustCompile(`password$|passwordN?\d*$|authkey$|passphrase_command$|ldap_options$`)

// secretInValue matches a value that has swallowed a later setting with a secret, because of a missing value or line
// break.
var secretInValue = regexp.MustCompile(`(?i)(passw(or)?d|authkey)\d*\s*=`)

// maxShownValue is the length in bytes at which a value is truncated in notes and comments.
const maxShownValue = 60

// String formats the setting as "name = value". It omits secret values and truncates long ones.
func (s setting) String() string {
	value := cleantext.Message(strings.Join(strings.Fields(s.value), " "))
	switch {
	case s.name == "": // not a parameter, but for example an HBA rule
		return value
	case secretName.MatchString(s.name), secretInValue.MatchString(s.value):
		return s.name
	case value == "":
		value = "''"
	case len(value) > maxShownValue:
		value = strings.ToValidUTF8(value[:maxShownValue], "") + "..."
	}
	return s.name + " = " + value
}

// rule describes how to convert a group of parameters.
type rule struct {
	verdict Verdict
	text    string // the equivalent key, the reason, or advice on what to do instead
	// convert stores the value in pgproxy.yaml. It is nil if there is nothing to store, or if pgpool.go or
	// pgbouncer.go converts the parameter together with others.
	convert func(*translation, setting)
	// names lists the parameters as "name=default". A numeric default includes its unit. A trailing N in a
	// name stands for an optional server or member number.
	names []string
}

// apply converts every setting that differs from its default, using the given rules. A name that is not a
// parameter of the product gets a note; the product itself would ignore it or refuse to start.
func (t *translation) apply(rules []rule) {
	byName := make(map[string]rule)
	t.defaults = make(map[string]string)
	for _, r := range rules {
		for _, parameter := range r.names {
			name, initial, _ := strings.Cut(parameter, "=")
			byName[name], t.defaults[name] = r, initial
		}
	}
	for _, s := range t.sortedSettings() {
		name := t.parameter(s.name)
		r, known := byName[name]
		if initial := t.defaults[name]; s.value == `"` && (initial == "on" || initial == "off") {
			s.value = "on"
			t.settings[s.name] = s
			t.addNote(Unsupported, s, `pgpool-II reads every word in double quotes as on, even "off", so the import does too`)
		}
		switch {
		case !known:
			// The note omits the value, because the name may be that of a secret, misspelled.
			n := Note{Verdict: VerdictUnknown, Place: s.place(), Setting: s.name, Text: t.product + " has no such parameter"}
			if t.product == "pgpool-II" && slices.Contains(removedFromPgpool, s.name) {
				n.Text = "only pgpool-II before 4.1 has this parameter"
			}
			if s.afterSecret {
				n.Setting = inputlimit.Hidden{}.String()
			}
			t.notes = append(t.notes, n)
		case equalsDefault(s.value, t.defaults[name]):
		default:
			t.addNote(r.verdict, s, r.text)
			if r.convert != nil {
				r.convert(t, s)
			}
		}
	}
}

// sortedSettings returns the settings sorted by file name and line number.
func (t *translation) sortedSettings() []setting {
	all := make([]setting, 0, len(t.settings))
	for _, s := range t.settings {
		all = append(all, s)
	}
	slices.SortFunc(all, func(a, b setting) int {
		return cmp.Or(cmp.Compare(a.file, b.file), cmp.Compare(a.line, b.line), cmp.Compare(a.name, b.name))
	})
	return all
}

// parameter maps a name from the input to its name in the rules, for example backend_port0 to backend_portN.
func (t *translation) parameter(name string) string {
	if _, known := t.defaults[name]; known {
		return name
	}
	return strings.TrimRight(name, "0123456789") + "N"
}

// get returns the named setting, or the product's default if the input does not set it.
func (t *translation) get(name string) setting {
	if s, ok := t.settings[name]; ok {
		return s
	}
	initial := t.defaults[t.parameter(name)]
	return setting{file: t.path, name: name, value: initial}
}

// isSet reports whether the input sets the parameter to a value other than its default.
func (t *translation) isSet(name string) bool {
	s, ok := t.settings[name]
	return ok && !equalsDefault(s.value, t.defaults[t.parameter(name)])
}

// quantity matches a number with an optional unit.
var quantity = regexp.MustCompile(`^([+-]?(?:0[xX][0-9a-fA-F]+|(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?))\s*([A-Za-z]*)$`)

// units maps each unit that the products accept to its size in milliseconds or bytes.
var units = map[string]float64{
	"ms": 1, "s": 1e3, "min": 60e3, "h": 3600e3, "d": 86400e3,
	"B": 1, "kB": 1 << 10, "MB": 1 << 20, "GB": 1 << 30, "TB": 1 << 40,
}

// parseQuantity parses a number with an optional unit, and converts times to milliseconds and sizes to bytes.
// A value without a unit has the unit of initial, the parameter's default.
func parseQuantity(value, initial string) (n float64, ok bool) {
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

// equalsDefault reports whether value means the same as the default value initial, even if it has another
// spelling or unit.
func equalsDefault(value, initial string) bool {
	if strings.EqualFold(value, initial) {
		return true
	}
	if initial == "on" || initial == "off" {
		on, ok := pgconf.ParseBool(value)
		return ok && on == (initial == "on")
	}
	a, okA := parseQuantity(value, initial)
	b, okB := parseQuantity(initial, initial)
	return okA && okB && a == b
}

// boolValue returns the value of a Boolean parameter. It records an error if the value is invalid.
func (t *translation) boolValue(name string) bool {
	s := t.get(name)
	on, ok := pgconf.ParseBool(s.value)
	if !ok {
		t.addError(s, "want on or off, got %q", s.value)
	}
	return on
}

// intValue returns the value of s as an integer. It records an error if the value is invalid.
func (t *translation) intValue(s setting) int {
	// Both products use strtol, for which a leading zero means octal.
	if n, err := strconv.ParseInt(s.value, 8, 32); err == nil && s.value[0] == '0' {
		return int(n)
	}
	n, ok := parseQuantity(s.value, t.defaults[t.parameter(s.name)])
	if !ok || n != float64(int(n)) {
		t.addError(s, "want a number, got %q", s.value)
	}
	return int(n)
}

// durationValue returns the value of s as a duration. It records an error if the value is invalid.
func (t *translation) durationValue(s setting) time.Duration {
	ms, ok := parseQuantity(s.value, t.defaults[t.parameter(s.name)])
	if !ok || ms < 0 {
		t.addError(s, "want a time such as 30, 30s or 5min, got %q", s.value)
	}
	return time.Duration(min(ms*float64(time.Millisecond), 1<<62))
}
