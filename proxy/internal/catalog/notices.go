package catalog

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/internal/text/shellquote"
)

// watchProblem is the reason why DDL in a database is not reported to pgproxy.
type watchProblem uint32

const (
	watchUntried watchProblem = iota
	watchOK
	watchNoTrigger    // the event trigger is missing or disabled, or its function is not owned by a superuser
	watchNoConnect    // the monitor role may not connect to the database
	watchLimitReached // the limit on watched databases (maxWatched) is reached
	watchNoRoom       // the server or the database is short of connection slots
)

// maxNamedDatabases limits the number of separate notices about databases that cannot be watched for DDL. If
// more databases have the same problem, they share one notice.
const maxNamedDatabases = 5

// setProblem records why a database is not watched, and logs the problem if it has changed. watchLimitReached
// cannot be fixed in the database, so only the first database with that problem causes a warning.
func (w *Watch) setProblem(d *Entry, problem watchProblem) {
	database, before := d.database, watchProblem(d.problem.Swap(uint32(problem)))
	switch {
	case before == problem:
	case problem == watchOK:
		w.log.Info("listening for schema changes", "database", database)
	case problem == watchLimitReached && w.warnedFull.Swap(true):
		w.log.Debug(w.explain(problem, database))
	default:
		w.log.Warn(w.explain(problem, database))
	}
}

// Unwatched reports whether pgproxy has found that it cannot learn of the schema changes in the database.
func (d *Entry) Unwatched() bool { return watchProblem(d.problem.Load()) > watchOK }

// lacksListener reports whether the database is not watched because its listener would need a place or a connection slot.
func (d *Entry) lacksListener() bool {
	problem := watchProblem(d.problem.Load())
	return problem == watchLimitReached || problem == watchNoRoom
}

// BeyondLimit reports whether the database is in use, but is not watched because too many others are.
func (d *Entry) BeyondLimit() bool {
	return watchProblem(d.problem.Load()) == watchLimitReached && !d.unused()
}

// BeyondLimit returns the number of databases for which Entry.BeyondLimit is true.
func (c *Cache) BeyondLimit() (n int) {
	for _, d := range c.entries() {
		if d.BeyondLimit() {
			n++
		}
	}
	return n
}

// Notices returns messages that name the unwatched databases and the reasons.
func (w *Watch) Notices() []string {
	byProblem := make(map[watchProblem][]string)
	for _, d := range w.cache.entries() {
		problem := watchProblem(d.problem.Load())
		if problem != watchLimitReached || d.BeyondLimit() {
			byProblem[problem] = append(byProblem[problem], d.database)
		}
	}
	var all []string
	for _, problem := range []watchProblem{watchNoTrigger, watchNoConnect, watchLimitReached, watchNoRoom} {
		databases := byProblem[problem]
		slices.Sort(databases)
		if len(databases) > maxNamedDatabases {
			all = append(all, w.explain(problem, databases...))
			continue
		}
		for _, database := range databases {
			all = append(all, w.explain(problem, database))
		}
	}
	return all
}

// explain returns a message that describes the problem, its cost and the remedy. databases must hold either
// one name or more than maxNamedDatabases.
func (w *Watch) explain(problem watchProblem, databases ...string) string {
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
		does, run, target = "do", "run for each database (the pgproxy log lists all of them)", "DATABASE"
	}
	run += ": pgproxy setup-sql --trigger-only"
	if user := w.user(); user != "pgproxy" {
		run += " --user " + shellquote.Word(user)
	}
	run += " | psql -h PRIMARY -U postgres -d " + target
	const cost = "; until then, server connections are reset after each write and a schema change made elsewhere is noticed only within 10 s"
	switch problem {
	case watchNoTrigger:
		return fmt.Sprintf("%s %s not report schema changes to pgproxy: a superuser must %s%s", subject, does, run, cost)
	case watchNoConnect:
		return fmt.Sprintf("the monitor role may not connect to %s (GRANT CONNECT): a superuser must %s%s", subject, run, cost)
	case watchLimitReached:
		return fmt.Sprintf("pgproxy cannot watch %s for schema changes while %d other databases are being watched%s", subject, maxWatched, cost)
	case watchNoRoom:
		return fmt.Sprintf("pgproxy does not watch %s for schema changes while clients need the connection slots: raise max_connections or the CONNECTION LIMIT%s", subject, cost)
	case watchUntried, watchOK:
	}
	return ""
}
