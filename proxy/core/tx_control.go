package core

import (
	"bytes"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// The core answers a transaction control statement only in a form that no server would reject: a Query, or an
// optional Parse, a Bind to the unnamed portal, an optional Describe of that portal, and an Execute.

// controlLen returns the number of messages at the start of queued that run one statement without parameters in
// such a form, or 0. base is the client input that starts with them.
func controlLen(queued []message, base []byte) (n int) {
	first := &queued[0]
	if v := first.statementVerdict(); v == nil || v.Effects == 0 || first.received < first.n {
		return 0
	}
	if first.typ == pgwire.Query {
		if first.n != pgwire.HeaderLen+len(first.sqlText(base))+1 {
			return 0
		}
		return 1
	}
	// next consumes a whole message of the given type, and returns its body.
	next := func(typ byte) ([]byte, bool) {
		if n == len(queued) || queued[n].typ != typ || queued[n].received < queued[n].n {
			return nil, false
		}
		n++
		return queued[n-1].bytes(base)[pgwire.HeaderLen:], true
	}
	if _, parses := next(pgwire.Parse); !first.st.declaresNoTypes() || parses && first.name != "" && (first.prev != nil || mayBeTruncated(first.name)) {
		return 0
	}
	if body, ok := next(pgwire.Bind); !ok || queued[n-1].st != first.st || !bindsNothing(body) {
		return 0
	}
	if body, ok := next(pgwire.Describe); ok && string(body) != "P\x00" {
		return 0
	}
	if body, ok := next(pgwire.Execute); !ok || len(body) != 5 || body[0] != 0 {
		return 0
	}
	return n
}

// bindsNothing reports whether the body of a Bind message names the unnamed portal, has no parameters, and has at most
// one result format.
func bindsNothing(body []byte) bool {
	portal, rest, _ := pgwire.CString(body)
	_, rest, _ = pgwire.CString(rest)
	formats, none := bytes.CutPrefix(rest, []byte{0, 0, 0, 0})
	return len(portal) == 0 && none && (string(formats) == "\x00\x00" || string(formats) == "\x00\x01\x00\x00" || string(formats) == "\x00\x01\x00\x01")
}

// declaresNoTypes reports whether the statement's Parse message is known and lists no parameter types.
func (st *statement) declaresNoTypes() bool {
	if st == nil || st.parse == nil {
		return false
	}
	_, rest, _ := pgwire.CString(st.parse[pgwire.HeaderLen:])
	_, types, _ := pgwire.CString(rest)
	return string(types) == "\x00\x00"
}

// endsAfter reports whether the batch has nothing but its Sync after the first n messages.
func endsAfter(queued []message, n int) bool {
	return queued[n-1].typ == pgwire.Query || len(queued) == n+1 && queued[n].typ == pgwire.Sync && queued[n].n == pgwire.HeaderLen
}

// answerControl sends the client PostgreSQL's responses to the messages that controlLen or loneBegin has accepted.
func (x *exchange) answerControl(messages []message, tag string) {
	answer := make([]byte, 0, 64)
	for i := range messages {
		if answer = x.confirmControl(answer, &messages[i]); messages[i].runs() {
			answer = pgwire.AppendCommandComplete(answer, tag)
		}
	}
	x.toClient(None, answer)
}

// confirmControl confirms a message for a statement without parameters and rows. It appends the response, unless the
// message runs the statement.
func (x *exchange) confirmControl(answer []byte, m *message) []byte {
	switch x.statements.confirm(m.changeSeq); m.typ {
	case pgwire.Parse:
		return pgwire.AppendEmpty(answer, pgwire.ParseComplete)
	case pgwire.Bind:
		return pgwire.AppendEmpty(answer, pgwire.BindComplete)
	case pgwire.Describe:
		return describeTxCommand(answer, m.stmt)
	case pgwire.Close:
		return pgwire.AppendEmpty(answer, pgwire.CloseComplete)
	}
	return answer
}
