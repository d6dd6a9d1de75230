package differential

import (
	"regexp"
	"strings"
)

// documented reports whether got is one of the deviations from PostgreSQL that docs/pooling.md and
// docs/compatibility.md describe.
func (r *row) documented(m mode, got answer) bool {
	switch got.code {
	case "55000":
		// currval and lastval are lost after another session has used the server connection.
		return m.shares && (r.effect.probe == `SELECT currval('s')` || r.effect.probe == `SELECT lastval()` || r.effect.before == `SELECT nextval('s')`)
	case "53300":
		// Another session is pinned to the only server connection.
		return m.shares && m.size == 1 && r.effect.pins
	}
	return false
}

// clientState holds the facts that decide which errors a client may get from pgproxy but not from PostgreSQL.
type clientState struct {
	status    byte // transaction status before the step
	restarted bool // the primary has restarted since the client's last step
	state     bool // the session has state that cannot move to another connection
	// anything is true if the open transaction ran dynamic SQL, which may have created session state. A lock,
	// for example, survives a ROLLBACK.
	anything bool
	lost     bool // the transaction was lost, and the client has not ended it yet
	// failedAndLost is true if the transaction had already failed when the primary restarted. The client notices the
	// loss only if it returns to a savepoint.
	failedAndLost bool
}

// excused reports whether got is an acceptable substitute for PostgreSQL's response to a step of a random
// script. A transaction can only be lost as a whole, including its savepoints.
func excused(s step, got reply, k *clientState) bool {
	switch got.code {
	case "55000":
		return lastValue.MatchString(s.sql)
	case "40001":
		return k.restarted && k.status == 'T' || k.lost || k.failedAndLost && strings.HasPrefix(s.sql, "ROLLBACK TO ")
	case "57P01":
		// A statement that ran while pgproxy had no catalog may have changed the session. pgproxy checks that
		// after it has loaded the catalog, but never inside the client's transaction.
		unasked := k.status == 'T' || k.status == 'E'
		return k.restarted && (k.state || k.anything || unasked) && got.status == 0
	}
	return false
}

// lastValue matches statements that call currval or lastval, directly or through the column default of the
// table "lines".
var lastValue = regexp.MustCompile(`currval|lastval|INTO lines`)
