package core

import (
	"encoding/binary"
	"slices"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A session that connected through a read-only port or address must not write (Start.ReadOnly). Its
// connection is always in the Primary slot, even if the server is a standby. A standby rejects writes only
// until it is promoted, and this member may learn of a promotion late or never. The primary also serves such
// sessions while no standby is available. Every statement therefore runs in a read-only transaction:
//
//  1. Before each batch, default_transaction_read_only is turned on, regardless of the session's own value.
//     On a standby this is skipped until the session changes a setting.
//  2. On any server, a statement that requests a read-write transaction is refused.
//  3. On the primary, a message is refused unless its SQL is proven to stay in read-only mode
//     (Env.CheckReadOnly). This includes Parse and Bind, which may call functions.
//  4. On the primary, after a SET that may have turned the default off, no new transaction may begin until
//     rule 1 has been applied again. Every Execute counts as the end of a transaction, because the core
//     cannot be sure which statement a portal runs.
//  5. A transaction that ran an unproven statement on a standby may have left read-only mode, or opened a
//     cursor that will. After a promotion, it may only end or run statements that are proven to change
//     nothing.
//
// In place of a refused message, the server receives a message that fails. As with any error, the server then
// aborts the transaction, skips the rest of the batch and keeps the responses in order. The client receives
// SQLSTATE 25006 instead of the server's error, and the rules of missed_context.go apply.

// ReadOnlyCheck indicates whether the primary may run a query for a read-only session.
type ReadOnlyCheck uint8

// These are the results of Env.CheckReadOnly.
const (
	ReadOnlyUnproven  ReadOnlyCheck = iota // the query may leave read-only mode
	ReadOnlyProven                         // the query cannot leave read-only mode
	ReadOnlyPending                        // the catalog is being read; the proxy will call Client again
	ReadOnlyNoCatalog                      // the catalog could not be read in time
)

// refusal is the reason why a message of a read-only session is refused.
type refusal uint8

const (
	notRefused refusal = iota
	refusedReadWrite
	refusedUnproven
	refusedDefault
	refusedLong
	refusedNoCatalog
)

// error returns the ErrorResponse that the client receives for the refusal.
func (r refusal) error() []byte {
	detail := [...]string{
		refusedReadWrite: "The statement asks for a read-write transaction.",
		refusedUnproven:  "The primary serves this session, and the statement is not proven to stay in read-only mode.",
		refusedDefault:   "This read-only session runs on the primary, and an earlier statement may have turned default_transaction_read_only off, which would allow writes.",
		refusedLong:      "This read-only session runs on the primary, and the statement or its name is too long for pgproxy to verify that it is read-only.",
		refusedNoCatalog: "This read-only session runs on the primary, and pgproxy could not read the system catalogs to verify that the statement is read-only.",
	}[r]
	return pgwire.AppendError(nil, pgwire.SeverityError, pgerrcode.ReadOnlySQLTransaction,
		"pgproxy: the statement may need a read-write transaction, but the session is read-only", detail, "")
}

// readOnlySession holds the state that enforces the rules for a read-only session.
type readOnlySession struct {
	on      bool
	set     bool // the session may have changed a setting at some point
	changed bool // default_transaction_read_only may have been turned off again
	ended   bool // the batch may have ended a transaction, and the next transaction may start read-write
	// unproven is true if the open transaction ran a statement on a standby that was not proven to stay in
	// read-only mode. If the standby is promoted, the transaction may only end or run statements that change
	// nothing (rule 5 at the top of this file).
	unproven bool
}

// SetWritable tells a read-only session whether its server can accept writes. on is true if the server is the
// primary or may be promoted at any moment.
func (c *Core) SetWritable(on bool) {
	if s := c.exchange.conn(Primary); s.attached() {
		s.writable = on
	}
}

// beginReadOnly turns default_transaction_read_only on before a batch of a read-only session (rule 1 at the
// top of this file). It is safe to call again while the batch waits. It sends nothing inside a transaction or
// while other batches are in flight. Those batches cannot have changed a setting, because this batch would
// then have waited for them (see pipeline.go).
func (x *exchange) beginReadOnly() {
	s, r := x.server[Primary], &x.readOnlySession
	if !r.on || s.input != inputMessages {
		return
	}
	if r.ended = false; s.tx != pgwire.TxIdle || s.clientPending > 0 {
		return
	}
	if (r.set || s.writable) && !s.defaultsReadOnly {
		x.defaultToReadOnly(s)
	}
	r.changed, r.unproven = false, false
}

// defaultToReadOnly sends an internal query that turns default_transaction_read_only on.
func (x *exchange) defaultToReadOnly(s *server) {
	sql := "SET default_transaction_read_only = on"
	if x.readOnlySession.set { // if the SET is canceled, the following batch must not run
		sql = failClosed + sql
	}
	s.injectQuery(sql, purposeNone)
	s.defaultsReadOnly = true
}

// beginsReadWrite reports whether the queued batch has only a BEGIN that rule 2 refuses, outside a transaction.
func (x *exchange) beginsReadWrite() bool {
	v := loneBegin(x.input.queued)
	return v != nil && v.ReadWrite && !x.openOnPrimary()
}

// checkReadOnly decides whether to refuse the next message of a read-only session because it could lead to a
// write (rules 2 to 5 at the top of this file). It stores the result in m.refused. b is the message, or the
// start of a large message. It returns false if the message must wait until the catalog has been read.
func (x *exchange) checkReadOnly(m *message, b []byte) bool {
	s, r, v := x.server[Primary], &x.readOnlySession, m.verdict
	runs := m.typ == pgwire.Query || m.typ == pgwire.Execute
	m.refused = notRefused
	switch {
	case s.input != inputMessages: // the server will not execute the message
	case runs && v != nil && v.ReadWrite:
		m.refused = refusedReadWrite
	case !s.writable:
	case !runs && m.typ != pgwire.Parse && m.typ != pgwire.Bind && m.typ != pgwire.FunctionCall && !(m.typ == pgwire.Describe && m.stmt):
	case r.ended, m.typ == pgwire.Query && (r.changed || v.ReadWriteDefault) && v.Statements > 1 && v.Effects&lb.EffectEnd != 0:
		m.refused = refusedDefault
	case r.unproven && x.mayHaveEffects(m):
		m.refused = refusedUnproven
	case m.typ == pgwire.FunctionCall:
		if body := b[pgwire.HeaderLen:]; len(body) < 4 || !slices.Contains(readLargeObjects, binary.BigEndian.Uint32(body)) {
			m.refused = refusedUnproven
		}
	case mayBeTruncated(m.name):
		m.refused = refusedLong
	case m.typ == pgwire.Query:
		sql, _, _ := pgwire.CString(b[pgwire.HeaderLen:])
		return x.checkText(m, v, sql, false)
	case m.st == nil:
		// The core knows no prepared statement for this message. It refers either to a cursor, whose query
		// was checked at DECLARE, or to something that does not exist. Both are harmless.
	case m.st.userTypes && x.sharing.TypesEscape:
		m.refused = refusedUnproven
	default:
		return x.checkText(m, m.st.verdict, m.st.text(), false)
	}
	return true
}

// mayHaveEffects reports whether the message may change something. A transaction that may have left read-only
// mode must not run such a message after a promotion (rule 5). COMMIT counts if a WITH HOLD cursor is open,
// because COMMIT runs the cursor to completion.
func (x *exchange) mayHaveEffects(m *message) bool {
	v := m.verdict
	if m.st != nil {
		v = m.st.verdict
	}
	return v == nil || !v.Quiet && (v.Evaluates || v.Effects&lb.EffectExecute != 0) ||
		v.Effects&lb.EffectEnd != 0 && !v.Rollback && x.settings.pinned(pinCursor)
}

// checkText refuses m unless the query string sql is proven to stay in read-only mode (rule 3 at the top of
// this file). It calls itself, with executed set to true, for each prepared statement that sql runs with
// EXECUTE. It returns false if the message must wait for the catalog.
func (x *exchange) checkText(m *message, v *lb.Verdict, sql []byte, executed bool) bool {
	switch {
	case m.received < m.n && (m.typ == pgwire.Query || m.typ == pgwire.Parse), sql == nil:
		m.refused = refusedLong
		return true
	case v.Show != "":
		return true
	case x.server[Primary].parseSettingsDiffer && lb.DependsOnLexSettings(sql), executed && (len(v.Executes) > 0 || v.ReadWriteDefault || v.Effects&lb.EffectEnd != 0):
		m.refused = refusedUnproven
		return true
	}
	switch x.env.CheckReadOnly(sql) {
	case ReadOnlyPending:
		return false
	case ReadOnlyUnproven:
		m.refused = refusedUnproven
	case ReadOnlyNoCatalog:
		m.refused = refusedNoCatalog
	case ReadOnlyProven:
	}
	for i := 0; i < len(v.Executes) && m.refused == notRefused; i++ {
		switch st := x.statements.lookupAt([]byte(v.Executes[i]), m.seq); {
		case st != nil && !x.checkText(m, st.verdict, st.text(), true):
			return false
		case st == nil && (x.settings.pinned(pinUnknown) && v.Effects&lb.EffectPrepare == 0 || !ascii(v.Executes[i])):
			m.refused = refusedUnproven // the server may have an untracked statement with that name
		}
	}
	return true
}

// readLargeObjects lists the functions in largeObjects that do not write: lo_open, lo_close, loread,
// lo_lseek, lo_tell and their 64-bit variants.
var readLargeObjects = []uint32{952, 953, 954, 956, 958, 3170, 3171}

// mayBeTruncated reports whether the server may truncate name to 63 bytes, which could make it refer to
// another prepared statement. A character takes up to four bytes in the server's encoding.
func mayBeTruncated(name string) bool { return len(name) > 63 || len(name) > 63/4 && !ascii(name) }

// noteReadOnly records whether a message being sent may take a read-only session out of read-only mode (rules
// 1, 4 and 5 at the top of this file).
func (x *exchange) noteReadOnly(m *message) {
	s, r, v := x.server[Primary], &x.readOnlySession, m.verdict
	s.defaultsReadOnly = false
	if m.typ == pgwire.Bind && m.st != nil {
		// Record the statement's effects already at Bind, because the core may not recognize the Execute that
		// runs it: that Execute may refer to the portal by another name.
		v = m.st.verdict
	}
	switch {
	case m.refused != notRefused, m.typ == pgwire.Parse:
		return
	case m.typ == pgwire.FunctionCall:
		r.set, r.changed, r.unproven = true, r.changed || !s.writable, r.unproven || !s.writable
	case v != nil:
		unknown := mayChangeDefault(v)
		r.set, r.unproven = r.set || unknown, r.unproven || !s.writable && !v.SurelyReadOnly()
		// On the primary, only an explicit SET can turn default_transaction_read_only off, because statements
		// that might do so indirectly are refused there. A standby runs such statements, so there they count
		// too.
		r.changed = r.changed || v.ReadWriteDefault || unknown && !s.writable
	}
	r.ended = r.ended || r.changed && m.typ == pgwire.Execute
}

// mayChangeDefault reports whether a statement may change default_transaction_read_only.
func mayChangeDefault(v *lb.Verdict) bool {
	const changes = lb.EffectSet | lb.EffectSetConfig | lb.EffectMayChangeState | lb.EffectResetAll | lb.EffectDiscardAll | lb.EffectUnknownInSession
	another := v.Effects&changes == lb.EffectSet && v.Setting != "" && v.Setting != "default_transaction_read_only"
	return v.Asks || v.Effects&changes != 0 && !another
}

// failingSQL is a query that fails during parsing, or with SQLSTATE 25P02 in a failed transaction. Its text
// explains the error in the server log.
const failingSQL = "SELECT 'pgproxy has refused a statement of a read-only session'::pg_catalog.int4"

// sendRefused sends the server a message that fails, in place of the refused message m.
func (x *exchange) sendRefused(m *message, inject bool) {
	s := x.server[Primary]
	e := pendingResponse{kind: pgwire.Parse, hidden: inject, refused: m.refused, verdict: m.statementVerdict(), setter: m.setter}
	if !inject {
		e.changeSeq = m.changeSeq
	}
	switch {
	case m.endsBatch():
		e.kind, e.outcome, s.openOutcome = pgwire.Query, s.openOutcome, txOutcome{}
		s.out.write(pgwire.AppendQuery(nil, failingSQL))
	case m.typ == pgwire.Parse && m.name == "":
		// parse as the unnamed statement, so that the server drops the old one as it would for m
		e.named, e.prevVersion = true, s.version("")
		s.setVersion("", 0)
		s.out.write(pgwire.AppendParse(nil, "", failingSQL, nil))
	default:
		s.out.write(pgwire.AppendParse(nil, "pgproxy", failingSQL, nil))
	}
	s.push(e)
}
