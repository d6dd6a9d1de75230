package cluster

import (
	"cmp"
	"fmt"

	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// HostNeed is a collation or a file that a database needs from its host. Extensions have their own type.
type HostNeed struct {
	Database string `json:"database"`
	File     string `json:"file,omitempty"` // name of a library or a dictionary file; "" for a collation
	Missing  bool   `json:"missing,omitempty"`

	Collation string `json:"collation,omitempty"` // quoted name; "" for the default collation of the database
	ICU       bool   `json:"icu,omitempty"`       // false if the C library provides the collation
	Locale    string `json:"locale,omitempty"`
	Recorded  string `json:"recorded,omitempty"` // version in the catalog, with which the indexes were built; "" if it has none
	Actual    string `json:"actual,omitempty"`   // version on this host
}

// Unmet reports whether the host lacks the collation or the file, or may sort text in another order than the indexes.
func (n HostNeed) Unmet() bool {
	otherVersion := n.Recorded != "" && n.Recorded != n.Actual
	return n.Missing || otherVersion
}

// Name describes the collation or the file.
func (n HostNeed) Name() string {
	switch {
	case n.File != "":
		return fmt.Sprintf("the file %s of database %s", n.File, n.Database)
	case n.Collation != "":
		return fmt.Sprintf("the collation %s of database %s", n.Collation, n.Database)
	}
	return "the default collation of database " + n.Database
}

// State describes what a host has instead of an unmet need.
func (n HostNeed) State() string {
	switch {
	case n.Missing && n.File == "" && n.Locale != "":
		return "missing (locale " + n.Locale + ")"
	case n.Missing:
		return "missing"
	}
	return fmt.Sprintf("version %s instead of %s", cmp.Or(n.Actual, "unknown"), n.Recorded)
}

// RefreshSQL returns the statement that records the host's version of a collation, after the indexes were rebuilt.
func (n HostNeed) RefreshSQL() string {
	if n.Collation == "" {
		return "ALTER DATABASE " + sqlquote.Identifier(n.Database) + " REFRESH COLLATION VERSION"
	}
	return "ALTER COLLATION " + n.Collation + " REFRESH VERSION"
}

// Mismatches counts what the server's databases need from its host and do not get. l may be nil.
func (l *Local) Mismatches() int {
	if l == nil {
		return 0
	}
	return len(l.Unmet) + len(l.MissingExtensions)
}
