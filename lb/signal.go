package lb

import (
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/postgres/signalsql"
)

// signals reports whether s has the form that signalsql.Parse accepts, and cannot call a user-defined function instead.
func (s statement) signals(cat *Catalog) bool {
	at := slices.IndexFunc(s, func(t token) bool { return t.text == signalsql.Cancel || t.text == signalsql.Terminate })
	if at < 0 || !s.at(at-1).self('.') && cat.overloads(s[at].text) {
		return false
	}
	var sql strings.Builder
	for _, t := range s {
		switch {
		case t.literal():
			sql.WriteString(" 0 ")
		case t.kind == kindQuoted:
			sql.WriteString(`"` + t.text + `"`)
		case t.kind == kindWord:
			sql.WriteString(t.text + " ")
		default:
			sql.WriteString(t.text)
		}
	}
	_, ok := signalsql.Parse(sql.String(), func(int) string { return "0" })
	return ok
}
