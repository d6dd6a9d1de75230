package session

import (
	"bytes"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A statement that is too long to be queued goes to the primary before all of it has come. Its text is
// classified when the end has passed, since the server does nothing before that. For this texts up to
// maxText are kept. Behind a longer one the server is asked for the session's state.

// maxText bounds the texts that are kept for this, in bytes. Other sessions wait while one is
// classified, which package lb bounds by a budget.
const maxLongStatement = 1 << 20

// longText is a Query or Parse message that is passing through.
type longStatement struct {
	typ         byte
	st          *statement // Parse: the new statement
	b           []byte     // what has come of it; nil: it is longer than maxText
	mayPrepare  bool       // it is longer than maxText and may begin with PREPARE, of which no server tells later
	openOutcome txOutcome  // that of its batch, without it
}

// passing is the verdict on the text until its end has come.
var pendingVerdict = &lb.Verdict{Statements: 2}

// hugeText is the verdict on a text that was not kept.
var hugeVerdict = &lb.Verdict{Statements: 2, Asks: true, Unread: true}

// beginLong is called when the start of the message is sent.
func (x *exchange) beginLong(m *message, b []byte, before txOutcome) {
	l := &longStatement{typ: m.typ, st: m.st, openOutcome: before}
	if m.n <= maxLongStatement {
		l.b = append(make([]byte, 0, m.n), b...)
	} else {
		l.mayPrepare = bytes.Contains(bytes.ToLower(b), []byte("prepare"))
	}
	x.writableCold().long = l
}

// passLong is called with more of the message. ends: that was its end.
func (x *exchange) passLong(b []byte, ends bool) {
	l := x.cold.long
	switch {
	case l == nil:
		return
	case x.input.body.to == None: // its server was lost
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

func (l *longStatement) classify(env Env) (v *lb.Verdict, sql []byte) {
	switch {
	case l.b == nil && l.mayPrepare:
		return unsafeVerdict, nil
	case l.b == nil:
		return hugeVerdict, nil
	}
	rest := l.b[pgwire.HeaderLen:]
	if l.typ == pgwire.Parse {
		_, rest, _ = pgwire.CString(rest)
	}
	sql, _, whole := pgwire.CString(rest)
	if !whole {
		return unsafeVerdict, nil
	}
	return env.Classify(sql), sql
}

// longSent notes of a Query what send notes of one that has come as a whole.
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
	if needsText(v) {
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
