package core

import (
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A statement that is too long to queue is streamed to the primary as it arrives. It is classified when its
// last byte has been forwarded, which is early enough because the server cannot start before then. For this
// purpose the core keeps a copy of statements up to maxLongStatement. After a longer statement, it queries
// the server for the session's state.

// maxLongStatement is the size in bytes of the largest streamed message that is kept for classification.
// Classification blocks the other sessions on the event loop, so package lb also limits it with a budget.
const maxLongStatement = 1 << 20

// longStatement is a Query or Parse message that is being streamed to the server.
type longStatement struct {
	typ byte
	st  *statement // for Parse, the statement being created
	b   []byte     // bytes received so far; nil if the message exceeds maxLongStatement
	// mayPrepare is true if the message is too long to keep and its start contains "prepare". The core must
	// then assume that the session has unknown state, because querying the server for that state afterward
	// would not reveal a PREPARE.
	mayPrepare  bool
	openOutcome txOutcome // effect on the transaction of the batch's earlier statements
}

// pendingVerdict is the placeholder classification of a long statement until all of it has arrived.
var pendingVerdict = &lb.Verdict{Statements: 2, MayLock: true}

// hugeVerdict is the classification of a statement that was too long to keep and analyze. It makes the core
// query the server for the session's state afterward.
var hugeVerdict = &lb.Verdict{Statements: 2, Asks: true, Unread: true, MayLock: true}

// beginLong starts tracking a statement that is too long to queue, after its first bytes, b, were sent.
// before is the effect on the transaction of the batch's earlier statements.
func (x *exchange) beginLong(m *message, b []byte, before txOutcome) {
	l := &longStatement{typ: m.typ, st: m.st, openOutcome: before}
	if m.n <= maxLongStatement {
		l.b = append(make([]byte, 0, m.n), b...)
	} else {
		l.mayPrepare = lb.Mentions(l.text(b), "prepare")
	}
	x.writableCold().long = l
}

// passLong records further bytes of the long statement, if there is one. If ends is true, the message is
// complete and passLong classifies it.
func (x *exchange) passLong(b []byte, ends bool) {
	l := x.cold.long
	switch {
	case l == nil:
		return
	case x.input.body.to == None: // the server connection was lost
		x.cold.long = nil
		return
	case l.b != nil:
		l.b = append(l.b, b...)
	}
	if !ends {
		return
	}
	x.cold.long = nil
	v, sql := l.classify(x.env)
	if l.typ == pgwire.Query {
		x.finishLongQuery(x.input.body.to, l, x.statements.withExecuted(v), sql)
		return
	}
	l.st.verdict, l.st.schema = v, x.sharing.Schema
	if l.b != nil && x.statements.hasRoom(len(l.b)) {
		l.st.parse = l.b
	}
}

// text returns the part of the message b that starts with the query string.
func (l *longStatement) text(b []byte) []byte {
	rest := b[pgwire.HeaderLen:]
	if l.typ == pgwire.Parse {
		_, rest, _ = pgwire.CString(rest)
	}
	return rest
}

func (l *longStatement) classify(env Env) (v *lb.Verdict, sql []byte) {
	switch {
	case l.b == nil && l.mayPrepare:
		return unsafeVerdict, nil
	case l.b == nil:
		return hugeVerdict, nil
	}
	sql, _, whole := pgwire.CString(l.text(l.b))
	if !whole {
		return unsafeVerdict, nil
	}
	return env.Classify(sql), sql
}

// finishLongQuery records the effects of a streamed Query after its classification, as send does for a Query
// that arrived in one piece.
func (x *exchange) finishLongQuery(slot Slot, l *longStatement, v *lb.Verdict, sql []byte) {
	s := x.server[slot]
	if s.pending() == 0 {
		return
	}
	e := &s.responses[len(s.responses)-1]
	if e.verdict != pendingVerdict {
		return
	}
	e.verdict = v
	if needsText(v, sql) {
		e.text = sql
	}
	command := x.statements.commandOf(&message{typ: pgwire.Query, verdict: v})
	e.outcome = l.openOutcome
	e.outcome.add(command)
	x.settings.notePinsBeforeTx(command, v)
	x.settings.predictTextPins(s, v, nil, e.text)
	s.noteStatement(v)
	x.noteResidue(s, v)
	if slot == Primary && len(s.writes) > 0 {
		x.env.SetWritesInFlight(s.writes)
	}
}
