package lb

import (
	"slices"
	"strconv"
	"strings"
)

// DatabaseAction is what a statement does to a database in which other connections would disturb it.
type DatabaseAction string

// The actions on a database. They differ in the privileges that they need.
const (
	DatabaseAlter     DatabaseAction = "alter" // SET TABLESPACE or CONNECTION LIMIT
	DatabaseRename    DatabaseAction = "rename"
	DatabaseCopy      DatabaseAction = "copy"
	DatabaseDrop      DatabaseAction = "drop"
	DatabaseForceDrop DatabaseAction = "force"
	DatabaseTerminate DatabaseAction = "terminate" // pg_terminate_backend over pg_stat_activity
)

// EndsSessions reports whether the action signals the database's sessions. It then fails at once if its role may not
// signal one of them. The other actions wait five seconds for the sessions to exit.
func (a DatabaseAction) EndsSessions() bool { return a == DatabaseForceDrop || a == DatabaseTerminate }

// DatabaseUse is an action and the databases to which it may apply.
type DatabaseUse struct {
	Action  DatabaseAction
	Names   []string
	Like    bool // Names may be patterns of LIKE
	Current bool // the action may also apply to the session's own database
}

// DatabaseUses returns the actions in sql, whose verdict has Vacates. parameters holds the values of $1 and so on.
func DatabaseUses(sql []byte, settings LexSettings, parameters [][]byte) (all []DatabaseUse) {
	settings.SafeEncoding = settings.SafeEncoding || ascii(string(sql))
	for _, st := range split(valuedTokens(sql, settings)) {
		parts := []statement{st}
		if st[0].is("do") {
			for _, t := range st {
				parts = append(parts, split(valuedTokens([]byte(t.value), settings))...)
			}
		}
		for _, part := range parts {
			if action, name := part.databaseCommand(); action != "" {
				all = append(all, DatabaseUse{Action: action, Names: []string{name}})
			} else if part.terminatesByDatabase() {
				all = append(all, part.terminatedDatabases(parameters))
			}
		}
	}
	return all
}

// mayVacate reports whether DatabaseUses may find an action in a query string with the tokens s.
func (s statement) mayVacate() bool {
	if s[0].is("do") {
		return slices.ContainsFunc(s, func(t token) bool { return containsFold([]byte(t.value), "pg_terminate_backend") })
	}
	action, _ := s.databaseCommand()
	return action != "" || s.terminatesByDatabase()
}

// databaseCommand returns the action of a CREATE, ALTER or DROP DATABASE and the database that it needs, or "".
func (s statement) databaseCommand() (action DatabaseAction, name string) {
	switch {
	case len(s) < 3 || !s[1].is("database"):
	case s[0].is("create"):
		return DatabaseCopy, s[3:].template()
	case s[0].is("drop"):
		if name = s[2].name(); s.words(2, "if", "exists") {
			name = s.at(4).name()
		}
		if s[len(s)-1].self(')') { // FORCE is the only option
			return DatabaseForceDrop, name
		}
		return DatabaseDrop, name
	case !s[0].is("alter"):
	case s.words(3, "rename"):
		return DatabaseRename, s[2].name()
	case s[3:].has("tablespace"), s[3:].has("limit"):
		return DatabaseAlter, s[2].name()
	}
	return "", ""
}

// template returns the template that the options of a CREATE DATABASE name.
func (s statement) template() string {
	for i, t := range s {
		if !t.is("template") || s.at(i-1).self('=') || s.at(i-1).is("owner") {
			continue
		}
		if t = s.at(i + 1); t.self('=') {
			t = s.at(i + 2)
		}
		if t.kind == kindText {
			return t.value
		} else if !t.is("default") {
			return t.name()
		}
	}
	return "template1"
}

var (
	// activityColumns are the columns of pg_stat_activity with which a job selects slow or forgotten sessions.
	activityColumns = set(`query query_start xact_start state_change backend_start wait_event wait_event_type`)
	// identityColumns select particular clients if one of matchOperators follows them.
	identityColumns = set(`pid usename application_name client_addr`)
	matchOperators  = set(`in like ilike similar ~`)
)

// terminatesByDatabase reports whether s appears to terminate all sessions of some databases. A query that selects
// particular sessions does not count, because it may run every few seconds.
func (s statement) terminatesByDatabase() bool {
	if !s.hasName("pg_terminate_backend") || !s.hasName("pg_stat_activity") || !s.hasName("datname") || s[0].is("create") {
		return false
	}
	for i := slices.IndexFunc(s, func(t token) bool { return t.is("where") }) + 1; i < len(s); i++ {
		t := s[i]
		if t.ident() && (activityColumns[t.text] || identityColumns[t.text] && (s.at(i+1).self('=') || matchOperators[s.at(i+1).text])) ||
			t.is("state") && s.at(i+1).self('=') && s.at(i+2).kind == kindText && s[i+2].value != "idle" {
			return false
		}
	}
	return true
}

func (s statement) hasName(name string) bool {
	return slices.ContainsFunc(s, func(t token) bool { return t.ident() && t.text == name })
}

// terminatedDatabases takes every string and parameter in s for the name of a database, except in a condition that excludes values.
func (s statement) terminatedDatabases(parameters [][]byte) DatabaseUse {
	use := DatabaseUse{Action: DatabaseTerminate, Like: s.has("like")}
	excludes := false
	for _, t := range s {
		excludes = t.is("not") || t.self('<') || t.self('!') || excludes && !t.is("and") && !t.is("or") && !t.is("where")
		if excludes {
			continue
		}
		use.Current = use.Current || t.ident() && t.text == "current_database" || t.is("current_catalog")
		if t.kind == kindText {
			use.Names = append(use.Names, t.value)
		} else if number, ok := strings.CutPrefix(t.text, "$"); ok {
			// A value with a NUL is a binary one of another type.
			if n, _ := strconv.Atoi(number); n >= 1 && n <= len(parameters) && !slices.Contains(parameters[n-1], 0) {
				use.Names = append(use.Names, string(parameters[n-1]))
			}
		}
	}
	return use
}
