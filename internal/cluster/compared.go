package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Values holds the values of a host that should be the same on all hosts, by name. It omits those that have their
// default. A text that may contain a secret is replaced with the result of Digest.
type Values map[string]string

// These entries of Values stand for a whole list of rules.
const (
	ClientRules = "client_rules"  // pgproxy's HBA rules
	ServerRules = "pg_hba.conf"   // PostgreSQL's HBA rules
	ServerMaps  = "pg_ident.conf" // PostgreSQL's user name maps
)

const digestPrefix = "digest:"

// Digest returns the value that stands for a text. sum must be a hash that is keyed with the cluster secret, so
// that a reader cannot test guesses. The result also identifies that key.
func Digest(sum func(text string) []byte, text string) string {
	return fmt.Sprintf("%s%x:%x", digestPrefix, sum("")[:2], sum(text)[:6])
}

// IsDigest reports whether a value is a result of Digest.
func IsDigest(value string) bool { return strings.HasPrefix(value, digestPrefix) }

// SameValue reports whether two values are equal. While the cluster secret is being rotated, two digests can have
// different keys. They cannot be compared then, and count as equal.
func SameValue(a, b string) bool {
	key := func(digest string) string { return digest[:strings.LastIndexByte(digest, ':')] }
	if a == b {
		return true
	}
	return IsDigest(a) && IsDigest(b) && key(a) != key(b)
}

// Differing returns the sorted names whose values differ between v and other.
func (v Values) Differing(other Values) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(v.With(other))), func(name string) bool { return SameValue(v[name], other[name]) })
}

// With returns the entries of both v and other. It changes neither.
func (v Values) With(other Values) Values {
	both := make(Values, len(v)+len(other))
	maps.Copy(both, v)
	maps.Copy(both, other)
	return both
}

// DescribeDifference returns a clause about a value that is own on one host, and theirs on the hosts in where.
func DescribeDifference(name, own, theirs, where string) string {
	if IsDigest(own) || IsDigest(theirs) {
		return name + " is not the same as on " + where
	}
	if theirs == "on" || theirs == "off" {
		theirs = `"` + theirs + `"`
	}
	return fmt.Sprintf("%s is %s, but %s on %s", name, cmp.Or(own, "the default"), cmp.Or(theirs, "the default"), where)
}

// HostConfiguration is a member's response to a request for a comparison. Unlike a Report, it is up to date and has
// the text of the HBA rules.
type HostConfiguration struct {
	Keys  Values   `json:"keys"`            // see Report.Compared
	Rules []string `json:"rules,omitempty"` // pgproxy's HBA rules, without passwords
	// Server is nil if the member has no agent, or if ServerError says why the agent cannot query its server.
	Server      *ServerConfiguration `json:"server,omitempty"`
	ServerError string               `json:"server_error,omitempty"`

	// Overridden names the shared keys that the member's file also sets. RulesFile is its auth.hba_file.
	Overridden []string `json:"overridden,omitempty"`
	RulesFile  string   `json:"rules_file,omitempty"`
	// SharedError is the reason for Report.Closed.
	SharedError string `json:"shared_error,omitempty"`
}

// ServerConfiguration describes the configuration of a running server.
type ServerConfiguration struct {
	Backend    string      `json:"backend"`
	Settings   Values      `json:"settings"`          // Local.Settings together with Local.MoreSettings
	Rules      []string    `json:"rules,omitempty"`   // HBA rules, without passwords
	Pending    []string    `json:"pending,omitempty"` // names of the settings that a restart would change
	Extensions []Extension `json:"extensions,omitempty"`
	Needs      []HostNeed  `json:"needs,omitempty"`     // the collations that are in use, and the files that are missing
	Unchecked  int         `json:"unchecked,omitempty"` // number of databases whose extensions are unknown
}

// Extension is an extension that is installed in at least one database.
type Extension struct {
	Name    string `json:"name"`
	Missing bool   `json:"missing,omitempty"` // the host lacks its control file or one of its libraries
	// Files has the names of its control file and its libraries, as far as they are in PostgreSQL's own directories.
	Files []string `json:"files,omitempty"`
}

// MissingExtensions returns the names of the extensions whose files the host lacks.
func MissingExtensions(all []Extension) (names []string) {
	for _, e := range all {
		if e.Missing {
			names = append(names, e.Name)
		}
	}
	return names
}
