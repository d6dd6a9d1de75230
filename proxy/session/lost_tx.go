package session

import (
	"bytes"
	"cmp"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// lostTx is the state of a session whose transaction was lost with its server. Until the client ends the
// transaction, the core answers in the place of a server, also while there is none: it refuses everything
// but the statements that end the transaction.
type lostTx struct {
	state lostTxState
	// unreported is the error that tells the client of the loss; nil: it has been told.
	unreported []byte
}

type lostTxState uint8

const (
	lostTxNone   lostTxState = iota
	lostTxFailed             // the client has not ended it yet
	lostTxEnded              // it has, in the middle of a batch of which no server has got anything
)

// lose notes in what state the transaction is that was lost; unreported is as in lostTx.
func (l *lostTx) set(state txState, unreported []byte) {
	l.state, l.unreported = lostTxNone, unreported
	if state != txOutside {
		l.state = lostTxFailed
	}
}

// open reports that the core answers the client's messages, failed that it does so as in a failed transaction.
func (l *lostTx) open() bool   { return l.state != lostTxNone }
func (l *lostTx) failed() bool { return l.state == lostTxFailed }

// refuse returns the error for a message in the transaction. The first one tells the client of the loss.
func (l *lostTx) refuse(raw []byte) []byte {
	if l.unreported != nil {
		raw, l.unreported = l.unreported, nil
	}
	return raw
}

// end returns the answer to a statement that PostgreSQL runs in a failed transaction. No savepoint and no server is
// left to go on with. A COMMIT is refused if the client does not know yet that there is nothing to commit.
func (l *lostTx) end(v *lb.Verdict) (answer []byte, ok bool) {
	if v.Effects&lb.EffectEnd == 0 || v.Effects&lb.EffectChain != 0 {
		return l.refuse(proxyError(pgerrcode.SerializationFailure, "the transaction was lost with its server, try again")), false
	}
	l.state = lostTxNone
	if raw := l.refuse(nil); raw != nil && !v.Rollback {
		return raw, false
	}
	return pgwire.AppendCommandComplete(nil, "ROLLBACK"), true
}

// answerLostTx answers a message of the client instead of a server. It returns false if the message is
// for a server. b is the message, or the start of a large one of n bytes.
func (x *exchange) answerLostTx(typ byte, b []byte, n int) bool {
	l := &x.cold.lostTx
	taken := typ == pgwire.Sync || typ == pgwire.Flush
	switch {
	case l.state == lostTxFailed:
		x.statements.setParseContext(x.sharing.Schema, x.settings.sessionParseKey())
		taken = x.answerInFailedTx(typ, b)
	case typ != pgwire.Flush:
		if l.state = lostTxNone; taken {
			x.sendReady()
		}
	}
	if taken {
		x.input.queuedLen += len(b)
		x.input.body.left, x.input.body.to = n-len(b), None
	}
	return taken
}

// answerFailed answers a message in the failed transaction. It returns false if the message ends the
// transaction and is for a server.
func (x *exchange) answerInFailedTx(typ byte, b []byte) bool {
	l := &x.cold.lostTx
	m := x.statements.classify(typ, b, false)
	v := m.verdict
	if st := cmp.Or(m.st, m.portal); st != nil {
		v = st.verdict
	}
	answer, ok := []byte(nil), true
	switch {
	case typ == pgwire.Sync:
		x.sendReady()
		return true
	case typ == pgwire.Flush:
		return true
	case typ == pgwire.Close:
		answer = pgwire.AppendEmpty(nil, pgwire.CloseComplete)
	case typ == pgwire.Query && v.Statements > 1 && l.unreported == nil && x.statements.startsWithTxEnd(b):
		l.state = lostTxNone // the server warns that no transaction is open, and runs the others
		return false
	case v == nil || !runsInFailedTx(v) || typ == pgwire.Parse && m.prev != nil && m.name != "":
		answer, ok = l.refuse(abortedError()), false
	case typ == pgwire.Parse:
		answer = pgwire.AppendEmpty(nil, pgwire.ParseComplete)
	case typ == pgwire.Bind:
		answer = pgwire.AppendEmpty(nil, pgwire.BindComplete)
	case typ == pgwire.Describe:
		answer = describeTxCommand(m.stmt)
	default:
		if answer, ok = l.end(v); ok && typ == pgwire.Execute {
			l.state = lostTxEnded
		}
	}
	x.toClient(None, answer)
	switch {
	case ok || typ == pgwire.Query:
		x.statements.confirm(m.changeSeq)
	case m.name == "": // the old one is dropped before the new one is parsed
		x.statements.confirmDropped(m.changeSeq)
	default:
		x.statements.cancel(m.changeSeq)
	}
	if typ == pgwire.Query || typ == pgwire.FunctionCall {
		x.sendReady()
	} else {
		x.input.skipsToSync = !ok
	}
	return true
}

// abortedError is PostgreSQL's error for a statement in a failed transaction.
func abortedError() []byte {
	return pgwire.AppendError(nil, pgwire.SeverityError, pgerrcode.InFailedSQLTransaction,
		"current transaction is aborted, commands ignored until end of transaction block", "", "")
}

// runsInFailedTx reports a statement that PostgreSQL runs in a failed transaction.
func runsInFailedTx(v *lb.Verdict) bool {
	return v.Statements == 1 && (v.Effects&lb.EffectEnd != 0 ||
		v.Effects&lb.EffectSavepoint != 0 && (v.Savepoint == lb.SavepointRollback || v.Savepoint == lb.NoSavepoint))
}

// endsFirst reports a Query of several statements of which the first ends the transaction.
func (n *statements) startsWithTxEnd(b []byte) bool {
	sql, _, whole := pgwire.CString(b[pgwire.HeaderLen:])
	first, _, several := bytes.Cut(sql, []byte(";"))
	if !whole || !several {
		return false
	}
	v := n.verdictOn(first)
	return v.Statements == 1 && v.Effects&(lb.EffectEnd|lb.EffectChain) == lb.EffectEnd
}

// describeTxCommand returns the answer to a Describe of a statement without parameters and rows.
func describeTxCommand(statement bool) (out []byte) {
	if statement {
		out = pgwire.AppendMessage(out, pgwire.ParameterDescription, []byte{0, 0})
	}
	return pgwire.AppendEmpty(out, pgwire.NoData)
}
