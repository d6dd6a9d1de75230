package core

import (
	"bytes"
	"slices"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/lb"
)

// With balance.transactions: until_write, a transaction is unopened until a statement needs it on a server. In READ
// COMMITTED each statement takes its own snapshot, so a read returns the same rows without a transaction:
//
//  1. The core answers BEGIN, COMMIT, ROLLBACK and savepoint commands that cannot fail (recognize.go).
//  2. A batch that meets runsAlone is routed, prepared and retried like a read outside a transaction. Only the
//     status in its ReadyForQuery differs. The next batch waits for that message.
//  3. If such a batch ends with an error from any source, the transaction has failed.
//  4. Any other batch opens the transaction. Its BEGIN and savepoints enter the replay buffer as if a standby had run
//     them, and the rules of until_write.go apply. A failed transaction is also failed on the primary.
//  5. If the transaction has read, it takes a snapshot when it is opened, so that its isolation level can no longer
//     be changed. It is given up if the primary reports a level above READ COMMITTED.
//  6. A read that a schema change has turned into a write would commit. So the transaction is also opened if the schema
//     changes while the read waits for the primary, or if a standby has refused the read.

// unopenedTx holds the details of an unopened transaction.
type unopenedTx struct {
	readsAlone  bool // the default isolation level allows rule 2
	usedStandby bool
	// answeredLast is true if the core has ended such a transaction, and no server has completed a batch since.
	answeredLast bool

	begin, first *lb.Verdict // first is that of the first read, or nil
	sql          []byte      // the BEGIN and the savepoints as one query string
	savepoints   []unopenedSavepoint
}

type unopenedSavepoint struct {
	verdict    *lb.Verdict
	start, end int // range of its command in unopenedTx.sql
}

// maxUnopenedSQL limits unopenedTx.sql, in bytes, so that it leaves room in the replay buffer.
const maxUnopenedSQL = 16 << 10

// nextStatement separates two statements, even if the first one ends with a comment.
const nextStatement = "\n;"

// afterReads holds the statements of rule 5. They take the server a quarter of the CPU time of checkIsolation's query.
const afterReads = nextStatement + "SELECT" + nextStatement + "SHOW transaction_isolation"

// activeWithoutServer reports whether the client is in a transaction that has not begun on the primary, or has just
// ended an unopened one. A server then overestimates how long the session has been idle.
func (x *exchange) activeWithoutServer() bool {
	return x.hasUnopenedTx() || x.txOnStandby.mayWrite || x.txMoving() || x.cold.unopened.answeredLast
}

// deferBegin answers the BEGIN at the start of the queued batch without sending it to a server, and reports whether
// it has done so. It does so only if the BEGIN ends the batch, or is followed only by reads that need no transaction
// on a server. base is the client input that starts with the queued messages.
func (c *Core) deferBegin(base []byte) bool {
	n := statementLen(c.input.queued)
	if n == 0 || !c.input.queued[n-1].beginsBalanced || c.input.batch.kind != batchBegins {
		return false
	}
	whole := endsAfter(c.input.queued, n)
	if !c.exchange.beginUnopened(&c.input.queued[n-1], base, whole, c.input.queued[n:]) {
		return false
	}
	tag, _ := plainBegin(c.input.queued[n-1].verdict)
	if whole {
		c.answerBatch(tag)
		return true
	}
	c.exchange.respond(c.input.queued[:n], result{tag: tag})
	// Skip the BEGIN, and let Client classify the reads as a batch of their own.
	c.input.body.left, c.input.body.to = c.input.queued[n].off, None
	c.input.requeue(&c.statements)
	return true
}

// beginUnopened starts an unopened transaction with the statement that m runs, if that is possible. Unless whole is
// true, the batch continues with the statements in rest.
func (x *exchange) beginUnopened(m *message, base []byte, whole bool, rest []message) bool {
	sql := m.sqlText(base)
	if len(x.replay.messages) > 0 || len(sql) > maxUnopenedSQL {
		return false
	}
	u := &x.writableCold().unopened
	*u = unopenedTx{readsAlone: x.env.DefaultsToReadCommitted(), begin: m.verdict, sql: append(u.sql[:0], sql...), savepoints: u.savepoints[:0]}
	if _, alone := x.runsAlone(rest); !whole && !alone {
		return false
	}
	x.tx.beginUnopened()
	x.env.StartTxClock()
	return true
}

// answerBatch answers the queued batch, whose only statement the core has carried out, with the given command tag.
func (c *Core) answerBatch(tag string) {
	c.exchange.respond(c.input.queued, result{tag: tag})
	c.input.batch = batch{}
	c.deferReady(None) // sends the notifications that were held back, and delays only the primary's ReadyForQuery
	c.exchange.sendReady()
}

// continueUnopened decides how the queued batch runs in an unopened transaction. It returns true if the core has
// answered the batch, and false if the batch must be routed. It may be called again for the same batch.
func (c *Core) continueUnopened(base []byte) bool {
	if m := loneStatement(c.input.queued); m != nil {
		if tag := c.exchange.controlUnopened(m, base); tag != "" {
			c.answerBatch(tag)
			return true
		}
	}
	c.exchange.readOrOpen()
	return false
}

// controlUnopened runs the statement of m under rule 1 and returns its command tag. It returns "" if the statement
// needs a server.
func (x *exchange) controlUnopened(m *message, base []byte) (tag string) {
	u, v := &x.cold.unopened, m.verdict
	failed := x.tx == txUnopenedFailed
	switch {
	case !v.ValidControl || v.Hint == lb.ToPrimary:
		return ""
	case v.Savepoint == lb.NoSavepoint:
		if x.endUnopened(); failed || v.Rollback {
			return "ROLLBACK"
		}
		return "COMMIT"
	case failed && v.Savepoint != lb.SavepointRollback:
		return ""
	case v.Savepoint == lb.SavepointSet:
		start, sql := len(u.sql), m.sqlText(base)
		if start+len(sql) > maxUnopenedSQL {
			return ""
		}
		u.sql = append(append(u.sql, nextStatement...), sql...)
		u.savepoints = append(u.savepoints, unopenedSavepoint{v, start, len(u.sql)})
		return "SAVEPOINT"
	}
	for i, named := range slices.Backward(u.savepoints) {
		switch {
		case named.verdict.Name != v.Name:
		case v.Savepoint == lb.SavepointRelease:
			u.sql, u.savepoints = u.sql[:named.start], u.savepoints[:i]
			return "RELEASE"
		default:
			u.sql, u.savepoints = u.sql[:named.end], u.savepoints[:i+1]
			x.tx.rollBackToSavepoint()
			return "ROLLBACK"
		}
	}
	return ""
}

func (x *exchange) endUnopened() {
	u := &x.cold.unopened
	u.answeredLast = true
	x.tx.endUnopened()
	x.statements.forgetPortals()
	if u.usedStandby {
		x.env.TxLeftStandby(false)
	}
	x.env.TxEndedUnopened()
}

// isIndependentRead reports whether a statement is proven to do the same inside and outside a READ COMMITTED
// transaction that has not written. A result that depends on the server may also depend on the connection or the
// transaction, as that of pg_backend_pid or pg_locks does.
func isIndependentRead(v *lb.Verdict) bool { return v.Read && !v.NeedsTx && !v.Clock && isPlainRead(v) }

// runsAlone reports whether the messages are a whole batch that may run under rule 2, and returns the verdict on its
// first read, if it has one. The catalog must be current, because a statement that has begun to write would commit.
func (x *exchange) runsAlone(queued []message) (first *lb.Verdict, ok bool) {
	u := &x.cold.unopened
	if !u.readsAlone || !x.proofHolds() || len(queued) == 0 || !queued[len(queued)-1].endsBatch() || unmovable(queued) != routing.None {
		return nil, false
	}
	for i := range queued {
		m := &queued[i]
		switch v := m.statementVerdict(); {
		case x.kindOf(m) > batchReads:
			return nil, false
		case v == nil || v.Show != "" || m.typ == pgwire.Close:
		case !isIndependentRead(v):
			return nil, false
		case first == nil && m.typ != pgwire.Describe:
			first = v
		}
	}
	return first, u.first != nil || first == nil || !x.env.IsPrimaryOnly(first)
}

// proofHolds reports whether the verdicts of the current batch are proven, and would be the same now. A statement that is
// barred from standbys changes Sharing.Schema too.
func (x *exchange) proofHolds() bool {
	now := x.env.Sharing()
	return now.Proof != 0 && now.Proof == x.sharing.Proof && now.Schema == x.sharing.Schema
}

// readIsDoubtful reports whether rule 6 applies to the batch that is about to be sent to the primary.
func (x *exchange) readIsDoubtful() bool {
	return x.tx == txUnopenedRead && !x.proofHolds()
}

// readOrOpen lets the queued batch run alone (rule 2), or opens the transaction for it (rules 4 and 5).
func (x *exchange) readOrOpen() {
	u := &x.cold.unopened
	if first, alone := x.runsAlone(x.input.queued); alone && x.tx != txUnopenedFailed {
		if x.tx.beginRead(); u.first == nil {
			u.first = first
		}
		return
	}
	x.replay.reset(replayBuffer{})
	x.openTx()
}

// openTx puts the transaction's BEGIN and savepoints into the replay buffer, ahead of any read that waits there.
func (x *exchange) openTx() {
	u, failed := &x.cold.unopened, x.tx == txUnopenedFailed
	if u.first != nil {
		u.sql = append(u.sql, afterReads...)
	}
	raw := pgwire.AppendQuery(nil, string(u.sql))
	begin := message{typ: pgwire.Query, n: len(raw), received: len(raw), verdict: u.begin, beginsBalanced: true}
	x.replay.insertAnswered(begin, raw)
	x.replay.slot = Standby
	x.txOnStandby.note(&begin)
	x.txOnStandby.clocked = true
	for _, savepoint := range u.savepoints {
		x.settings.trackTxCommand(savepoint.verdict, []byte("SAVEPOINT"))
	}
	r := &x.txOnStandby
	r.first, r.readOnStandby = u.first, u.usedStandby
	r.failed, r.answered, r.hasState = failed, failed, failed
	x.tx.deferBegin()
}

// noteServerReady is called when the server in slot has completed a client batch, which has failed or not.
func (x *exchange) noteServerReady(slot Slot, failed bool) {
	u := &x.cold.unopened
	u.answeredLast = false
	u.usedStandby = u.usedStandby || x.tx == txUnopenedRead && slot == Standby
	x.tx.endRead(failed)
}

// refusesLevel is called with each row of the statements that begin a transaction again on the primary. It reports whether
// the row shows a level above READ COMMITTED (rule 5). The client's retry then does not read alone.
func (x *exchange) refusesLevel(row []byte) bool {
	if !bytes.HasSuffix(row, []byte("repeatable read")) && !bytes.HasSuffix(row, []byte("serializable")) {
		return false
	}
	x.env.NotePrimaryOnly(x.cold.unopened.first)
	return true
}
