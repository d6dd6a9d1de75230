package auth

import (
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"
)

// Setting is the name and value of a PostgreSQL configuration parameter.
type Setting struct{ Name, Value string }

// SettingList parses a.Settings into a list. If a parameter occurs more than once, only its last value is
// kept.
func (a *Account) SettingList() []Setting {
	if a.Settings == "" {
		return nil
	}
	var elements []string
	if err := pgtype.NewMap().Scan(pgtype.TextArrayOID, pgtype.TextFormatCode, unescape(a.Settings), &elements); err != nil {
		return nil // unreachable with a valid array from a server
	}
	var all []Setting
	for _, e := range elements {
		name, value, _ := strings.Cut(e, "=")
		// The element for the setting "role" has the form "role=name=OID". The OID is missing if the user may
		// not set that role, and the setting then counts as "none".
		if name == "role" {
			at := strings.LastIndexByte(value, '=')
			if value = value[:max(at, 0)]; strings.HasSuffix(e, "=") {
				value = "none"
			}
		}
		all = slices.DeleteFunc(all, func(s Setting) bool { return strings.EqualFold(s.Name, name) })
		all = append(all, Setting{Name: name, Value: value})
	}
	return all
}

// unescape reverses PostgreSQL's encode(..., 'escape').
func unescape(s string) []byte {
	b := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] != '\\' || i+1 == len(s):
			b = append(b, s[i])
		case s[i+1] == '\\' || i+3 >= len(s):
			b = append(b, s[i+1])
			i++
		default:
			b = append(b, (s[i+1]-'0')<<6|(s[i+2]-'0')<<3|(s[i+3]-'0'))
			i += 3
		}
	}
	return b
}

// SettingDefault is the value of a parameter if neither the role nor the database sets it.
type SettingDefault struct {
	Value string
	Fixed bool // true if a non-superuser cannot change the parameter in a session
}

// SettingDefaults maps lowercase parameter names to their defaults. It must not be modified.
type SettingDefaults map[string]SettingDefault

// Of returns the default of a parameter. The name is case-insensitive.
func (d SettingDefaults) Of(name string) (def SettingDefault, known bool) {
	def, known = d[strings.ToLower(name)]
	return def, known
}
