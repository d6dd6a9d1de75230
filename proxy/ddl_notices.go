package proxy

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/cleantext"
	"github.com/pgproxy/pgproxy/internal/shellquote"
)

// watchLack is the reason why the DDL of a database is not reported.
type watchLack uint8

const (
	lackNothing watchLack = iota
	lackTrigger           // the event trigger is missing, disabled or somebody else's
	lackConnect           // the monitor role may not connect
	lackPlace             // maxWatched others are in use
)

// maxNamedDatabases is how many databases with the same lack get a notice each. More share one notice.
const maxNamedDatabases = 5

// lacks records why a database is not watched, and logs a change. lackPlace has no remedy in the database, so only
// the first database with it gets a warning.
func (w *ddlWatch) lacks(database string, lack watchLack) {
	w.mu.Lock()
	before, known := w.mu.lacks[database]
	w.mu.lacks[database] = lack
	w.mu.Unlock()
	switch {
	case before == lack && known:
	case lack == lackNothing:
		w.log.Info("schema changes are told of", "database", database)
	case lack == lackPlace && w.warnedFull.Swap(true):
		w.log.Debug(w.explain(lack, database))
	default:
		w.log.Warn(w.explain(lack, database))
	}
}

// notices says which databases are not watched, and why.
func (w *ddlWatch) notices() []string {
	byLack := make(map[watchLack][]string)
	w.mu.Lock()
	for database, lack := range w.mu.lacks {
		byLack[lack] = append(byLack[lack], database)
	}
	w.mu.Unlock()
	var all []string
	for _, lack := range []watchLack{lackTrigger, lackConnect, lackPlace} {
		databases := byLack[lack]
		slices.Sort(databases)
		if len(databases) > maxNamedDatabases {
			all = append(all, w.explain(lack, databases...))
			continue
		}
		for _, database := range databases {
			all = append(all, w.explain(lack, database))
		}
	}
	return all
}

// explain says what one database lacks, or more than maxNamedDatabases do, what it costs and what an administrator can do.
func (w *ddlWatch) explain(lack watchLack, databases ...string) string {
	first := databases[0]
	subject, does, run, target := "database "+strconv.Quote(first), "does", "run", shellquote.Word(first)
	if cleantext.Name(first) != first {
		target = "DATABASE"
	}
	if len(databases) > 1 {
		var named []string
		for _, database := range databases[:maxNamedDatabases] {
			named = append(named, strconv.Quote(database))
		}
		subject = fmt.Sprintf("%d databases (%s, ...)", len(databases), strings.Join(named, ", "))
		does, run, target = "do", "run for each (the log names all)", "DATABASE"
	}
	run += ": pgproxy setup-sql --trigger-only"
	if user := w.user(); user != "pgproxy" {
		run += " --user " + shellquote.Word(user)
	}
	run += " | psql -h PRIMARY -U postgres -d " + target
	const cost = "; until then server connections are reset after each write, and the catalog is read every 10 s"
	switch lack {
	case lackTrigger:
		return fmt.Sprintf("%s %s not tell of schema changes: a superuser must %s%s", subject, does, run, cost)
	case lackConnect:
		return fmt.Sprintf("the monitor role may not connect to %s (GRANT CONNECT): a superuser must %s%s", subject, run, cost)
	case lackPlace:
		return fmt.Sprintf("schema changes in %s are not listened for: %d others are in use%s", subject, maxWatched, cost)
	case lackNothing:
	}
	return ""
}
