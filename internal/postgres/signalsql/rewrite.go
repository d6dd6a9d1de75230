package signalsql

import (
	"bytes"
	"fmt"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// Target describes the session that a Call names.
type Target struct {
	Role    uint32 // OID of the role as which the session logs in to the servers
	Process uint32 // process on the caller's server that the server itself must signal, or 0
	// Ambiguous is true if several sessions have the ID. Foreign is true if a process with that ID on the caller's server
	// would not be the session's.
	Ambiguous, Foreign bool
}

const (
	deniedMessage    = "pgproxy: permission denied to signal the session"
	ambiguousMessage = "pgproxy: the process ID belongs to more than one session"
)

// allowedSQL is the rule of pg_signal_backend in PostgreSQL's signalfuncs.c. Only superusers have the privileges of the
// nonexistent role 0. That test works even if access to pg_roles has been revoked.
const allowedSQL = `pg_catalog.pg_has_role(0::pg_catalog.oid, 'USAGE')` +
	` OR NOT pg_catalog.pg_has_role(%[1]d::pg_catalog.oid, 0::pg_catalog.oid, 'USAGE')` +
	` AND (pg_catalog.pg_has_role(%[1]d::pg_catalog.oid, 'USAGE') OR pg_catalog.pg_has_role('pg_signal_backend', 'USAGE'))`

// Rewrite returns a statement with the parameters and the result column of c. It returns a row only if the current role
// may signal t, whatever the search_path. The caller must pass its errors to Refusal.
//
// Without t.Process, the function gets a NULL that the planner cannot see. The server then checks the EXECUTE privilege
// but sends no signal. The client's arguments are never evaluated, and only give the parameters their types.
func (c Call) Rewrite(t Target) string {
	process, ended, ambiguous := "NULL", "true", fmt.Sprint(t.Ambiguous)
	if t.Process != 0 { // the function returns false after its timeout, but also if the process has just exited
		process, ended = fmt.Sprint(t.Process), "NOT "+exists(t.Process)
	}
	if t.Foreign {
		ambiguous += " OR " + exists(c.ID)
	}
	arguments := fmt.Sprintf("CASE WHEN false THEN %s ELSE (SELECT %s::pg_catalog.int4) END", c.idSQL, process)
	if c.timeoutSQL != "" {
		arguments += fmt.Sprintf(", CASE WHEN false THEN %s ELSE %d::pg_catalog.int8 END", c.timeoutSQL, c.timeout)
	}
	return fmt.Sprintf("SELECT CASE WHEN %s THEN %s WHEN pg_catalog.%s(%s) THEN true WHEN %s THEN %s ELSE %s END::pg_catalog.%s AS %s",
		ambiguous, raise(ambiguousMessage), c.Function, arguments, fmt.Sprintf(allowedSQL, t.Role), ended, raise(deniedMessage), c.resultType, c.column)
}

func exists(pid uint32) string {
	return fmt.Sprintf("EXISTS (SELECT FROM pg_catalog.pg_stat_get_activity(%d))", pid)
}

// raise returns an expression that fails when it is evaluated, with an error that quotes message.
func raise(message string) string { return "(SELECT '" + message + "')::pg_catalog.bool" }

// Refusal returns the ErrorResponse for the client if body is that of an error with which a rewritten statement has
// refused the signal. Otherwise it returns nil.
func Refusal(body []byte) []byte {
	switch message := pgwire.ErrorField(body, 'M'); {
	case bytes.Contains(message, []byte(deniedMessage)):
		return pgwire.AppendError(nil, pgwire.SeverityError, pgerrcode.InsufficientPrivilege, deniedMessage,
			"The current role needs the privileges of the session's role or of pg_signal_backend. Only a superuser may signal a superuser.", "")
	case bytes.Contains(message, []byte(ambiguousMessage)):
		return pgwire.AppendError(nil, pgwire.SeverityError, pgerrcode.ObjectNotInPrerequisiteState, ambiguousMessage,
			"", "Use a cancel request or pgproxy kill. To signal the server process, select its pid from pg_stat_activity.")
	}
	return nil
}
