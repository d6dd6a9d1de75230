package differential

import "regexp"

// documented tells whether an answer through pgproxy may differ from PostgreSQL's as
// docs/pooling.md and docs/compatibility.md say.
func (r *row) documented(m mode, got answer) bool {
	switch got.code {
	case "55000":
		// The numbers of a sequence are lost when another session has used the connection.
		return m.shares && (r.effect.probe == `SELECT currval('s')` || r.effect.probe == `SELECT lastval()` || r.effect.before == `SELECT nextval('s')`)
	case "53300":
		// The only connection is kept by the session that needs it.
		return m.shares && m.size == 1 && r.effect.keeps
	}
	return false
}

// circumstances are what decides which errors a client may get that PostgreSQL would not give.
type circumstances struct {
	status    byte // of the transaction, as before the step
	restarted bool // the server was lost since the client's last turn
	state     bool // the session has what no other connection can get
	anything  bool // its open transaction ran what may have made that: a lock survives a ROLLBACK
	lost      bool // its transaction was lost, and has not ended yet
}

// excused tells whether a client of a random script may get this in the place of PostgreSQL's
// answer. An answer that was given in a transaction can only be lost with all of it, its
// savepoints, too.
func excused(s step, got reply, k *circumstances) bool {
	switch got.code {
	case "55000":
		return lastValue.MatchString(s.sql)
	case "40001":
		return k.restarted && k.status == 'T' || k.lost
	case "57P01":
		// What it ran while the schema was not known may have changed the session. pgproxy asks for that
		// when it has read the schema, but not in the client's transaction.
		unasked := k.status == 'T' || k.status == 'E'
		return k.restarted && (k.state || k.anything || unasked) && got.status == 0
	}
	return false
}

// lastValue finds statements that ask for what a sequence has given last, in the world's
// defaults too.
var lastValue = regexp.MustCompile(`currval|lastval|INTO lines`)
