package pool

import (
	"fmt"
	"slices"
	"strings"
)

// Limit restricts the number of connections to each backend for a role, a database, or a role in a database.
// If several limits match, the first one applies.
type Limit struct {
	User, Database string // "" matches all names
	MaxConnections int    // 0 means no limit
}

// Matches reports whether l applies to the given user and database.
func (l Limit) Matches(user, database string) bool {
	return (l.User == "" || l.User == user) && (l.Database == "" || l.Database == database)
}

// Scope returns a phrase for error messages that names the database and user to which l applies. It returns
// "" if l applies to all.
func (l Limit) Scope() string {
	var of []string
	if l.Database != "" {
		of = append(of, fmt.Sprintf("database %q", l.Database))
	}
	if l.User != "" {
		of = append(of, fmt.Sprintf("user %q", l.User))
	}
	if of == nil {
		return ""
	}
	return " for " + strings.Join(of, ", ")
}

// limitIndex returns the index of the first limit that matches key. It returns -1 if none matches or the
// matching one allows any number of connections.
func limitIndex(limits []Limit, key User) int {
	i := slices.IndexFunc(limits, func(l Limit) bool { return l.Matches(key.Name, key.Database) })
	if i >= 0 && limits[i].MaxConnections == 0 {
		return -1
	}
	return i
}
