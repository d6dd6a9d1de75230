package core

import (
	"bytes"
	"cmp"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// lostTx holds the details of a transaction that was lost with its server. Until the client ends the
// transaction, the core responds in place of a server, and so needs no connection. It rejects all statements
// except those that end the transaction.
type lostTx struct {
	// unreported is the error that informs the client of the loss. It is nil if the client has been informed.
	unreported []byte
}

// loseTx fails the client's transaction, which no server has. unreported is the error that the client has yet to
// receive, or nil.
func (x *exchange) loseTx(unreported []byte) {
	x.writableCold().lostTx = lostTx{unreported: unreported}
	x.tx.lose()
}

// noteLostTx records whether a batch of a lost server has left the client inside a transaction.
func (x *exchange) noteLostTx(state txState) {
	if state != txOutside {
		x.loseTx(nil)
		return
	}
	x.cold.lostTx = lostTx{}
	x.tx.endLost()
}

// refuse returns the error for a message in the lost transaction. If the client has not been told of the loss
// yet, it returns the error that does so. Otherwise it returns raw.
func (l *lostTx) refuse(raw []byte) []byte {
	if l.unreported != nil {
		raw, l.unreported = l.unreported, nil
	}
	return raw
}

// endLostTx runs a statement that PostgreSQL accepts in a failed transaction, such as COMMIT or ROLLBACK. It returns the
// ErrorResponse, or nil if the statement succeeds. ROLLBACK TO and AND CHAIN fail, because the savepoints
// and the server are gone. COMMIT fails if the client does not yet know that the transaction was lost.
func (x *exchange) endLostTx(v *lb.Verdict) (failure []byte) {
	l := &x.cold.lostTx
	if v.Effects&lb.EffectEnd == 0 || v.Effects&lb.EffectChain != 0 {
		return l.refuse(proxyError(pgerrcode.SerializationFailure, "the transaction was lost with its server, try again"))
	}
	x.tx.endLost()
	if raw := l.refuse(nil); !v.Rollback {
		return raw
	}
	return nil
}

// answerLostTx responds to a client message in place of a server. It returns false if the message must be
// sent to a server instead. b is the message, or the start of a large message of n bytes.
func (x *exchange) answerLostTx(typ byte, b []byte, n int) bool {
	taken := typ == pgwire.Sync || typ == pgwire.Flush
	switch {
	case x.tx == txLost:
		x.statements.setSchema(x.sharing.Schema)
		taken = x.answerInFailedTx(typ, b)
	case typ != pgwire.Flush:
		if x.tx.endLost(); taken {
			x.sendReady()
		}
	}
	if taken {
		x.input.queuedLen += len(b)
		x.input.body.left, x.input.body.to = n-len(b), None
	}
	return taken
}

// answerInFailedTx responds to a message in the lost transaction. It returns false if a server must run the
// message instead. That applies to a multi-statement Query that starts by ending the transaction, unless it
// would commit and the client does not know of the loss.
func (x *exchange) answerInFailedTx(typ byte, b []byte) bool {
	l := &x.cold.lostTx
	m := x.statements.classify(typ, b, false)
	v := m.verdict
	if st := cmp.Or(m.st, m.portal); st != nil {
		v = st.verdict
	}
	var failure []byte
	switch {
	case typ == pgwire.Sync:
		x.sendReady()
		return true
	case typ == pgwire.Flush:
		return true
	case typ == pgwire.Query && v.Statements > 1 && l.endsWith(x.statements.firstOfSeveral(b)):
		x.statements.cancel(m.changeSeq)
		x.noteLostTx(txOutside)
		x.input.batch.endsLostTx = true
		return false
	case typ != pgwire.Close && (v == nil || !runsInFailedTx(v) || typ == pgwire.Parse && m.prev != nil && m.name != ""):
		failure = l.refuse(abortedError())
	case !m.wellFormed || typ == pgwire.Bind && m.st.declaresTypes():
		failure = l.refuse(proxyError(pgerrcode.ProtocolViolation, "the message has an invalid format or the wrong number of parameters"))
	case m.runs():
		if failure = x.endLostTx(v); failure == nil && typ == pgwire.Execute {
			x.tx.endLostInBatch()
		}
	}
	if failure != nil {
		x.beginFailure(failure, true)
		x.missBytes(&m, b)
	}
	if x.commitsMissedChange(&m, b) || x.endIfChanged() {
		return true
	}
	x.toClient(None, failure)
	switch {
	case failure == nil:
		x.respond([]message{m}, result{tag: "ROLLBACK"})
	case typ == pgwire.Query:
		x.statements.confirm(m.changeSeq)
	case m.name == "": // a failed Parse still drops the old unnamed statement
		x.statements.confirmDropped(m.changeSeq)
	default:
		x.statements.cancel(m.changeSeq)
	}
	if typ == pgwire.Query || typ == pgwire.FunctionCall {
		x.sendReady()
	} else {
		x.input.skipsToSync = failure != nil
	}
	return true
}

// abortedError returns PostgreSQL's error for a statement in a failed transaction.
func abortedError() []byte {
	return pgwire.AppendError(nil, pgwire.SeverityError, pgerrcode.InFailedSQLTransaction,
		"current transaction is aborted, commands ignored until end of transaction block", "", "")
}

// endsWith reports whether a statement ends the lost transaction without an error. v may be nil.
func (l *lostTx) endsWith(v *lb.Verdict) bool {
	return v != nil && v.Effects&(lb.EffectEnd|lb.EffectChain) == lb.EffectEnd && (v.Rollback || l.unreported == nil)
}

// reenactLostTx gives the primary a failed transaction for the queued Query to end, so that its COMMIT has the tag ROLLBACK.
func (x *exchange) reenactLostTx() {
	x.preparer(Primary).ensureQueried(&x.input.queued[0]) // a failed transaction can prepare nothing
	x.server[Primary].injectQuery("BEGIN", purposeNone)
	x.failTransaction(Primary)
}

// firstOfSeveral returns the verdict on the first statement of the Query message b if a semicolon follows it, and nil
// otherwise. b may be the start of a large message.
func (n *statements) firstOfSeveral(b []byte) *lb.Verdict {
	sql, _, _ := bytes.Cut(b[pgwire.HeaderLen:], []byte{0})
	first, _, several := bytes.Cut(bytes.TrimLeft(lb.WithoutComments(sql), "; \t\r\n"), []byte(";"))
	if !several {
		return nil
	}
	if v := n.verdictOn(first); v.Statements == 1 {
		return v
	}
	return nil
}
