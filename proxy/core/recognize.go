package core

import (
	"bytes"
	"encoding/binary"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// This file recognizes the messages to which the core may respond with success in place of a server (respond.go). No
// server must be able to reject them, so these rules apply:
//
//  1. Each message is complete and well-formed, and no statement has parameters (message.wellFormed).
//  2. A statement is a Query, or an optional Parse, an optional Describe of the statement, a Bind, an optional Describe of
//     the portal, and an Execute. Flush may stand anywhere, and Close between two statements.
//  3. The portal is the unnamed one, because the core does not know all portals and cursors that a server has. Close may
//     name another portal, unless the session has a WITH HOLD cursor.
//  4. Parse does not use the name of an existing statement, or a name that the server would truncate.
//
// Other messages go to a server, or fail for lack of one. The callers decide which statements they can carry out:
// commands.go, unopened_tx.go and fail_batch.go. A lost transaction (lost_tx.go) has no server to turn to, so it answers
// one message at a time, and needs only rule 1 and runsInFailedTx.

// statementLen returns the number of messages that run the first statement, the last of which is its Query or Execute. It
// returns 0 unless the messages begin with such a statement and follow the rules.
func statementLen(messages []message) int {
	var st *statement
	bound := false
	for i := range messages {
		m := &messages[i]
		switch {
		case !m.answerable():
			return 0
		case m.typ == pgwire.Query && i == 0, m.typ == pgwire.Execute && bound && m.st == st:
			return i + 1
		case m.typ == pgwire.Flush, m.typ == pgwire.Close && st == nil, m.typ == pgwire.Describe && !m.stmt && bound:
		case m.st == nil || m.st.parse == nil || m.st.declaresTypes() || st != nil && m.st != st:
			return 0
		case m.typ == pgwire.Parse && m.prepares(), m.typ == pgwire.Describe, m.typ == pgwire.Bind:
			st, bound = m.st, bound || m.typ == pgwire.Bind
		default:
			return 0
		}
	}
	return 0
}

// endsAfter reports whether the messages end their batch after the first n without running another statement, and follow
// the rules.
func endsAfter(messages []message, n int) bool {
	if n > 0 && messages[n-1].typ == pgwire.Query {
		return n == len(messages)
	}
	for i := n; i < len(messages) && messages[i].answerable(); i++ {
		if m := &messages[i]; m.typ != pgwire.Flush && m.typ != pgwire.Close {
			return m.typ == pgwire.Sync && !m.replacesFlush && i == len(messages)-1
		}
	}
	return false
}

// loneStatement returns the Query or Execute of a whole batch that runs one statement and follows the rules, or nil.
func loneStatement(messages []message) *message {
	if n := statementLen(messages); n > 0 && endsAfter(messages, n) {
		return &messages[n-1]
	}
	return nil
}

// loneBegin returns the verdict on BEGIN if loneStatement finds a valid one, and nil otherwise.
func loneBegin(messages []message) *lb.Verdict {
	if m := loneStatement(messages); m != nil && m.verdict.Effects&lb.EffectBegin != 0 && validBegin.MatchString(bareSummary(m.verdict)) {
		return m.verdict
	}
	return nil
}

// runsInFailedTx reports whether PostgreSQL accepts the statement in a failed transaction. A COMMIT or ROLLBACK whose
// tokens are uncertain counts as valid, because the client may have no other way to end the transaction.
func runsInFailedTx(v *lb.Verdict) bool {
	switch {
	case v.Statements != 1:
		return false
	case v.Effects&lb.EffectEnd != 0:
		return v.Summary == "" || validEnd.MatchString(bareSummary(v))
	}
	return v.Effects&lb.EffectSavepoint != 0 && (v.Savepoint == lb.SavepointRollback || v.Savepoint == lb.NoSavepoint)
}

// These expressions match the result of bareSummary (PostgreSQL source, TransactionStmt in gram.y).
const txMode = `(isolation level (serializable|repeatable read|read (un)?committed)|read (only|write)|(not )?deferrable)`

var (
	validBegin = regexp.MustCompile(`^(begin( work| transaction)?|start transaction)( ` + txMode + `(,? ` + txMode + `)*)?$`)
	validEnd   = regexp.MustCompile(`^((commit|end|rollback|abort)( work| transaction)?( and( no)? chain)?|prepare transaction \?)$`)
)

// bareSummary returns lb.Verdict.Summary without the empty statements around it.
func bareSummary(v *lb.Verdict) string { return strings.Trim(v.Summary, "; ") }

// answerable reports whether the message follows rules 1 and 3.
func (m *message) answerable() bool { return m.wellFormed && m.received == m.n && !m.namesPortal }

// surelyRejected reports whether every server would reject the queued message.
func (m *message) surelyRejected() bool {
	if m.wellFormed || m.received < m.n {
		return false
	}
	switch m.typ {
	case pgwire.Query, pgwire.Parse, pgwire.Describe, pgwire.Execute, pgwire.Close:
		return true
	case pgwire.Bind: // it may be valid for a statement with parameters
		sql := m.st.sqlText()
		return sql != nil && !m.st.declaresTypes() && bytes.IndexByte(sql, '$') < 0
	}
	return false
}

// prepares reports whether a Parse follows rule 4.
func (m *message) prepares() bool { return m.name == "" || m.prev == nil && !mayBeTruncated(m.name) }

// declaresTypes reports whether the statement's Parse message is known to list parameter types.
func (st *statement) declaresTypes() bool {
	_, rest, _ := pgwire.CString(st.parse[min(len(st.parse), pgwire.HeaderLen):])
	_, types, _ := pgwire.CString(rest)
	return len(types) > 2
}

// bindsNothing reports whether the part of a Bind message after its names is valid and has no parameters. The server
// ignores the result formats of a statement that returns no rows.
func bindsNothing(fields []byte) bool {
	if len(fields) < 6 || fields[0] != 0 || fields[1] > 1 { // one format may stand for all parameters, even for none
		return false
	}
	fields = fields[2+2*fields[1]:]
	return fields[0] == 0 && fields[1] == 0 && isList(fields[2:], 2)
}

// isList reports whether b consists of a 16-bit count and that many items of the given size.
func isList(b []byte, size int) bool {
	return len(b) >= 2 && len(b) == 2+size*int(binary.BigEndian.Uint16(b))
}

// isText reports whether b may be valid in the client's encoding. Only a server can tell for encodings other than UTF8.
func (own *settings) isText(b []byte) bool { return utf8.Valid(b) || own.encoding() != "UTF8" }

// isSQLText is like isText for a query string with the verdict v. It does not examine ordinary reads and writes, which
// the core never answers.
func (own *settings) isSQLText(v *lb.Verdict, sql []byte) bool {
	return v.Evaluates && v.Effects == 0 || own.isText(sql)
}
