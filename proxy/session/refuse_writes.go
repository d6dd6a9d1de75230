package session

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A session that has come by a read-only port or address writes nothing (Start.ReadOnly). Its connections are in slot
// Primary, also those to standbys. A standby refuses writes by itself until it is promoted, which this member may learn
// late or never. The primary serves such a session while there is no standby. So all runs in read-only transactions:
//
//  1. Before each batch default_transaction_read_only is switched on, whatever the session has made of it. On a standby
//     that is skipped as long as the session has changed no setting.
//  2. On any server, a statement that asks for a read-write transaction is refused.
//  3. On the primary, a message is refused unless its text is proven to stay read-only (Env.CheckReadOnly). This includes
//     Parse and Bind, which may call functions.
//  4. On the primary, once a SET may have switched the default off, no second transaction may begin until rule 1 has
//     been applied again. Any Execute counts as the end of a transaction, because a portal may not be what it seems.
//  5. A transaction that has run something unproven on a standby may have left read-only mode, or opened a cursor that
//     will. After a promotion it may only run what is proven to change nothing, and end.
//
// In the place of a refused message the server gets one that fails. The server thus fails the transaction, skips the rest
// of the batch and keeps the order of the answers, as with any error. The client gets 25006 instead of that error.

// ReadOnlyCheck tells whether the primary may run a text for a read-only session.
type ReadOnlyCheck uint8

// The results of Env.CheckReadOnly.
const (
	ReadOnlyUnproven  ReadOnlyCheck = iota // the text may leave read-only mode
	ReadOnlyProven                         // it cannot
	ReadOnlyPending                        // the catalog is being read; the driver calls Client again
	ReadOnlyNoCatalog                      // the catalog could not be read in time
)

// refusal is the reason why a message of a read-only session does not run.
type refusal uint8

const (
	notRefused refusal = iota
	refusedReadWrite
	refusedUnproven
	refusedDefault
	refusedLong
	refusedNoCatalog
)

// error returns the ErrorResponse for the client.
func (r refusal) error() []byte {
	detail := [...]string{
		refusedReadWrite: "The statement asks for a read-write transaction.",
		refusedUnproven:  "The primary serves this session, and the statement is not proven to stay in read-only mode.",
		refusedDefault:   "The primary serves this session, and default_transaction_read_only may have been turned off.",
		refusedLong:      "The primary serves this session, and the statement or its name is too long to be checked.",
		refusedNoCatalog: "The primary serves this session, and pgproxy could not read the system catalogs to check the statement.",
	}[r]
	return pgwire.AppendError(nil, pgwire.SeverityError, pgerrcode.ReadOnlySQLTransaction,
		"pgproxy: this may need a read-write transaction, and the session is read-only", detail, "")
}

// readOnlySession is what the core knows of such a session.
type readOnlySession struct {
	on      bool
	set     bool // it may have changed settings at some time
	changed bool // it may have switched the default off since rule 1 was applied,
	ended   bool // and the batch may have ended a transaction after that
	// unproven: the open transaction has run something on a standby that rule 3 might have refused.
	unproven bool
}

// SetWritable tells the core of a read-only session whether its server is the primary, or may become it at any moment.
func (c *Core) SetWritable(on bool) {
	if s := c.exchange.conn(Primary); s.attached() {
		s.writable = on
	}
}

// beginReadOnly is rule 1. It is called before the first message of a batch is sent, and may be called again while that waits.
// Batches in flight have changed no setting (pipeline.go), so the SET in front of them still holds.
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

// defaultToReadOnly switches default_transaction_read_only on.
func (x *exchange) defaultToReadOnly(s *server) {
	sql := "SET default_transaction_read_only = on"
	if x.readOnlySession.set { // if the SET is cancelled, the batch behind it must not run
		sql = failClosed + sql
	}
	s.injectQuery(sql, purposeNone)
	s.defaultsReadOnly = true
}

// checkReadOnly applies rules 2 to 5 to the message that is sent next, and notes the result in it. b is the message, or
// the start of a large one. It returns false if the message has to wait for the catalog.
func (x *exchange) checkReadOnly(m *message, b []byte) bool {
	s, r, v := x.server[Primary], &x.readOnlySession, m.verdict
	runs := m.typ == pgwire.Query || m.typ == pgwire.Execute
	m.refused = notRefused
	switch {
	case s.input != inputMessages: // the server runs nothing of it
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
	case m.st == nil: // a cursor, which was checked at its DECLARE, or an error
	case m.st.userTypes && x.sharing.TypesEscape:
		m.refused = refusedUnproven
	default:
		return x.checkText(m, m.st.verdict, m.st.text(), false)
	}
	return true
}

// mayAct reports a message that rule 5 refuses. COMMIT runs the rest of a cursor WITH HOLD.
func (x *exchange) mayHaveEffects(m *message) bool {
	v := m.verdict
	if m.st != nil {
		v = m.st.verdict
	}
	return v == nil || !v.Quiet && (v.Evaluates || v.Effects&lb.EffectExecute != 0) ||
		v.Effects&lb.EffectEnd != 0 && !v.Rollback && x.settings.pinned(pinCursor)
}

// checkText is rule 3 for the text of a message, and for the prepared statements that it runs by EXECUTE. executed: it is
// one of those.
func (x *exchange) checkText(m *message, v *lb.Verdict, sql []byte, executed bool) bool {
	switch {
	case m.received < m.n && (m.typ == pgwire.Query || m.typ == pgwire.Parse), sql == nil:
		m.refused = refusedLong
		return true
	case v.Show != "":
		return true
	case x.server[Primary].parseSettingsDiffer && lexingDependsOnSettings(sql), executed && (len(v.Executes) > 0 || v.ReadWriteDefault || v.Effects&lb.EffectEnd != 0):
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
			m.refused = refusedUnproven // the server may have a statement of that name
		}
	}
	return true
}

// readLargeObjects are those of largeObjects that do not write: lo_open, lo_close, loread, lo_lseek and lo_tell.
var readLargeObjects = []uint32{952, 953, 954, 956, 958, 3170, 3171}

// mayBeCut reports a name that the server may cut to 63 bytes, so that it stands for another prepared statement. In the
// server's encoding a character takes up to four bytes.
func mayBeTruncated(name string) bool { return len(name) > 63 || len(name) > 63/4 && !ascii(name) }

// lexesBySettings reports a text whose tokens may depend on standard_conforming_strings or client_encoding. In SJIS and
// the like, the second byte of a character may look like punctuation.
func lexingDependsOnSettings(sql []byte) bool {
	for i := 1; i < len(sql); i++ {
		if sql[i-1] == '\\' && sql[i] == '\'' || sql[i-1] >= 0x80 && bytes.IndexByte([]byte("@[\\]^`{|}~"), sql[i]) >= 0 {
			return true
		}
	}
	return false
}

// noteReadOnly follows a message of a read-only session that is being sent, for rules 1, 4 and 5.
func (x *exchange) noteReadOnly(m *message) {
	s, r, v := x.server[Primary], &x.readOnlySession, m.verdict
	s.defaultsReadOnly = false
	if m.typ == pgwire.Bind && m.st != nil {
		v = m.st.verdict // its portal may be run under another name
	}
	switch {
	case m.refused != notRefused, m.typ == pgwire.Parse:
		return
	case m.typ == pgwire.FunctionCall:
		r.set, r.changed, r.unproven = true, r.changed || !s.writable, r.unproven || !s.writable
	case v != nil:
		unknown := mayChangeDefault(v)
		r.set, r.unproven = r.set || unknown, r.unproven || !s.writable && !v.SurelyReadOnly()
		r.changed = r.changed || v.ReadWriteDefault || unknown && !s.writable // on the primary, rule 3 leaves only SET
	}
	r.ended = r.ended || r.changed && m.typ == pgwire.Execute
}

// mayChangeDefault reports that a statement may change default_transaction_read_only.
func mayChangeDefault(v *lb.Verdict) bool {
	const changes = lb.EffectSet | lb.EffectSetConfig | lb.EffectMayChangeState | lb.EffectResetAll | lb.EffectDiscardAll | lb.EffectUnknownInSession
	another := v.Effects&changes == lb.EffectSet && v.Setting != "" && v.Setting != "default_transaction_read_only"
	return v.Asks || v.Effects&changes != 0 && !another
}

// failingText fails when it is parsed, with 25P02 in a failed transaction. The server's log shows it.
const failingSQL = "SELECT 'pgproxy has refused a statement of a read-only session'::pg_catalog.int4"

// sendRefused sends a message that fails in the place of the refused message m.
func (x *exchange) sendRefused(m *message, inject bool) {
	s := x.server[Primary]
	e := pendingResponse{kind: pgwire.Parse, hidden: inject, refused: m.refused}
	if !inject {
		e.changeSeq = m.changeSeq
	}
	switch {
	case m.endsBatch():
		e.kind, e.outcome, s.openOutcome = pgwire.Query, s.openOutcome, txOutcome{}
		s.out.write(pgwire.AppendQuery(nil, failingSQL))
	case m.typ == pgwire.Parse && m.name == "": // the server drops the unnamed statement, as it would for m
		e.named, e.prevVersion = true, s.version("")
		s.setVersion("", 0)
		s.out.write(pgwire.AppendParse(nil, "", failingSQL, nil))
	default:
		s.out.write(pgwire.AppendParse(nil, "pgproxy", failingSQL, nil))
	}
	s.push(e)
}
