package core

import (
	"bytes"
	"encoding/binary"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// Sequence values (currval, lastval and cached numbers) belong to a server connection and cannot be
// transferred to another. The core handles them as follows:
//
//  1. Values left by other sessions are discarded before a statement that may use sequences, or before a
//     transaction that may contain one. Inside the transaction, DISCARD would take the snapshot and make a
//     later SET TRANSACTION fail.
//  2. If the session has used a sequence, the core fetches lastval before it releases the connection. Any
//     connection can then answer a plain SELECT lastval(), because the core substitutes the cached value.
//  3. For other queries, such as currval, the session gets the connection of its last write back, if no other
//     session has used it since. Otherwise PostgreSQL raises its usual error (SQLSTATE 55000).
//  4. A session that often runs such queries after its writes keeps the connection slightly longer
//     (lingersOn).
//  5. A statement that fails may or may not have used a sequence. If the session had a cached lastval, the core asks
//     the server as soon as the transaction is over, and the next batch waits for the answer.

const discardSequences = "DISCARD SEQUENCES"

// sequences tracks the sequence values of a session.
type sequences struct {
	// last is the session's cached lastval. before is its value before the statements that may have
	// changed it on the current connection. Each is "" if unknown.
	last, before string
	lastWrite    connUse // connection that ran the session's last write

	// lingers is true while the session keeps its connection for a moment after a write, in case the client
	// asks for currval or lastval (rule 4 at the top of this file). The session stops doing so after
	// maxMisses waits without such a query.
	//
	// needsConn is true once the client has queried a sequence value that only a server connection holds.
	// From then on maxMisses does not apply.
	lingers        bool
	needsConn      bool
	queriedLastval bool  // the session has run a plain SELECT lastval()
	afterDDL       bool  // the last statement that may have used a sequence may also have created or dropped one
	misses         uint8 // times the session kept its connection but no sequence query followed
}

// discardForeign sends DISCARD SEQUENCES if other sessions left sequence values in a primary connection and
// the next messages may use sequences (rule 1 at the top of this file).
func (q *sequences) discardForeign(s *server, next []message) {
	if s.slot != Primary || s.inherited&residueSequences == 0 || s.tx == pgwire.TxFailed || !q.mayUse(next) {
		return
	}
	s.inherited &^= residueSequences
	s.injectQuery(discardSequences, purposeDiscardSequences)
}

// mayUse reports whether the messages, or the rest of their batch or transaction, may use sequences.
func (q *sequences) mayUse(next []message) bool {
	for i := range next {
		m := &next[i]
		switch m.typ {
		case pgwire.Query, pgwire.Execute:
			if v := m.verdict; !q.cached(m) && (v == nil || !v.NoNextval || !v.NoCurrval || v.Effects&lb.EffectBegin != 0) {
				return true
			}
		case pgwire.FunctionCall:
			return true
		}
	}
	return !next[len(next)-1].endsBatch()
}

// needsUncachedValues reports whether the queued messages read a sequence value that only a server connection
// holds, such as currval. It returns false if an earlier message may call nextval, because that can supply
// the value on any connection.
func (q *sequences) needsUncachedValues(queued []message) bool {
	for i := range queued {
		m := &queued[i]
		switch v := m.verdict; {
		case v == nil, q.cached(m):
		case v.Effects&lb.EffectLastValue != 0 || v.Clean && !v.NoCurrval:
			return true
		case !v.NoNextval:
			return false
		}
	}
	return false
}

// isLastvalQuery reports whether the query consists only of SELECT lastval().
func isLastvalQuery(v *lb.Verdict) bool {
	return v.Effects&lb.EffectLastValue != 0 && strings.TrimRight(v.Summary, ";") == "select lastval ()"
}

// cached reports whether the message refers to a plain SELECT lastval() and the value is cached.
func (q *sequences) cached(m *message) bool {
	return q.last != "" && (m.lastValue || m.st != nil && m.st.lastValue)
}

// bindCached returns a replacement for b, the Bind message of a SELECT lastval(). The replacement binds the
// cached value to a statement that returns its parameter. It returns nil if b has parameters or is malformed.
func (q *sequences) bindCached(p preparer, b []byte, otherRole bool) []byte {
	portal, rest, _ := pgwire.CString(b[pgwire.HeaderLen:])
	_, rest, _ = pgwire.CString(rest)
	if len(rest) < 2 {
		return nil
	}
	formats := 2 + 2*int(binary.BigEndian.Uint16(rest))
	if len(rest) < formats+4 || rest[formats] != 0 || rest[formats+1] != 0 { // the Bind has parameters
		return nil
	}
	parse := pgwire.AppendParse(nil, "", selectLastval("$1", otherRole), nil)
	st := p.sharedAs(parse, constantVerdict)
	body := append(append([]byte(nil), portal...), 0)
	body = append(append(body, p.ensureStatement("", st)...), 0, 0, 0, 0, 1)
	body = binary.BigEndian.AppendUint32(body, uint32(len(q.last)))
	body = append(body, q.last...)
	return pgwire.AppendMessage(nil, pgwire.Bind, append(body, rest[formats+2:]...))
}

// constantVerdict is the verdict for a query that selects a constant.
var constantVerdict = &lb.Verdict{
	Statements: 1, Read: true, Quiet: true, Clean: true, NoNextval: true, NoCurrval: true,
	Reads: lb.Tables{Known: true}, Writes: lb.Tables{Known: true},
}

// queryLastval fetches lastval before a connection is released, so that the core can answer SELECT lastval()
// on any other connection.
const queryLastval = "SELECT pg_catalog.lastval()"

// noteUse records a successful statement if it probably used a sequence, so that lastval is fetched before
// the connection is released. Sometimes the classifier cannot analyze a statement, for example just after a
// schema change. An INSERT is then assumed to have used a sequence. Any other statement counts only if the
// session has queried sequence values before.
func (q *sequences) noteUse(s *server, v *lb.Verdict, tag []byte) {
	// A command tag whose row count is 0 means that no rows were affected.
	if v == nil || v.NoNextval || bytes.HasSuffix(tag, []byte(" 0")) {
		return
	}
	if v.Clean || v.NoCurrval || bytes.HasPrefix(tag, []byte("INSERT ")) || q.needsConn || q.queriedLastval {
		s.sequenceUser = v
	}
}

// fetchLastval queries lastval before the connection is released, if the session has probably used a sequence
// (rule 2 at the top of this file). The query fails if it has not, which clutters the server log. After a
// failure, the core therefore skips the query for a while when it follows the same statement, unless the
// client is known to ask for lastval.
func (q *sequences) fetchLastval(env Env, s *server) {
	switch {
	case s.sequenceUser == nil:
	case !q.queriedLastval && env.HasNoLastValue(s.sequenceUser):
		s.sequenceUser = nil
	default:
		s.injectQuery(queryLastval, purposeLastValue)
	}
}

// lastvalCheck is the progress of rule 5 on a connection.
type lastvalCheck uint8

const (
	lastvalNotChecked lastvalCheck = iota
	lastvalCheckDue
	lastvalCheckSent
)

// noteError is called when a client message has failed on s.
func (q *sequences) noteError(s *server) {
	if s.usedSequences && q.last == "" && q.before != "" {
		s.lastvalCheck = lastvalCheckDue
	}
}

// checkAfterError applies rule 5 to the idle connection s, and reports whether it has sent the query.
func (q *sequences) checkAfterError(s *server) bool {
	if s.lastvalCheck != lastvalCheckDue || s.inherited&residueSequences != 0 { // never read another session's value
		return false
	}
	s.lastvalCheck = lastvalCheckSent
	s.injectQuery(queryLastval, purposeLastValue)
	return true
}

// endLastvalCheck is called when the query of rule 5, if one is in flight, is complete or outdated.
func (s *server) endLastvalCheck() {
	if s.lastvalCheck == lastvalCheckSent {
		s.lastvalCheck = lastvalNotChecked
	}
}

// lastvalIsCurrent reports whether no statement that may change lastval was sent after queryLastval.
func (s *server) lastvalIsCurrent() bool {
	return !s.usedSequences || s.lastvalCheck == lastvalCheckSent
}

// handleLastval caches the result of queryLastval.
func (q *sequences) handleLastval(s *server, value []byte) {
	s.sequenceUser = nil
	if s.lastvalIsCurrent() {
		q.last = string(value)
	}
}

// handleLastvalError handles an error in response to queryLastval.
func (q *sequences) handleLastvalError(env Env, s *server, code string) {
	unused := code == pgerrcode.ObjectNotInPrerequisiteState
	if unused && s.lastvalIsCurrent() && q.before != "" { // the previous value is still valid
		q.last = q.before
	}
	// A role can insert into an identity column without access to its sequence.
	if s.sequenceUser != nil && (unused || code == pgerrcode.InsufficientPrivilege) {
		env.NoteNoLastValue(s.sequenceUser)
	}
	s.sequenceUser = nil
}

// invalidateLastval clears the cached lastval when a statement that may use a sequence is sent to s. The old value
// is saved, because it is still valid if the statement turns out to use none. It stays saved during further statements
// that the same queryLastval will cover, unless one of them runs DDL: that query also fails if the sequence is gone.
func (q *sequences) invalidateLastval(s *server, v *lb.Verdict) {
	ddl := v != nil && v.Effects&(lb.EffectDDL|lb.EffectTemp) != 0
	if q.last != "" || !s.usedSequences || ddl || q.afterDDL {
		q.last, q.before = "", q.last
	}
	q.afterDDL, s.usedSequences = ddl, true
	s.endLastvalCheck()
}

// discarded is called after the client has run DISCARD SEQUENCES or DISCARD ALL on connection s. The
// session's sequence values on other connections must become unreachable too, so the session stops requesting
// the connection of its last write. If s is the standby connection, discarded also runs DISCARD SEQUENCES on
// the session's primary connection, if there is one.
func (q *sequences) discarded(s, primary *server) {
	s.sequenceUser = nil
	q.last, q.before, q.lastWrite = "", "", connUse{}
	if s.slot == Standby && primary.attached() {
		primary.sequenceUser = nil
		primary.injectQuery(discardSequences, purposeDiscardSequences)
	}
}

// discardLater is like discarded for a command that the core has answered. primary may be an empty slot.
func (q *sequences) discardLater(primary *server) {
	q.last, q.before, q.lastWrite = "", "", connUse{}
	if primary.attached() {
		primary.sequenceUser, primary.inherited = nil, primary.inherited|residueSequences
		primary.residue &^= residueSequences
	}
}

// connUse identifies one session's use of a server connection, by the connection's ID and the number of times
// that it has been acquired.
type connUse struct{ id, uses uint64 }

// isNextUse reports whether use is the connection of the session's last write, and no other session has used
// it in between.
func (q *sequences) isNextUse(use connUse) bool {
	return q.lastWrite.id != 0 && use == connUse{q.lastWrite.id, q.lastWrite.uses + 1}
}

// LingerTime is how long a session keeps its connection after a write if it is likely to query sequence
// values next.
const LingerTime = 20 * time.Millisecond

// maxMisses limits how often a session keeps its connection after a write in vain, that is, without a query
// for a sequence value following. After that, it releases the connection immediately, unless it has ever
// needed such a value (sequences.needsConn).
const maxMisses = 2

// needsLastWriteConn reports whether the queued messages read sequence values that only the connection of the
// session's last write holds.
func needsLastWriteConn(queued []message) bool {
	for i := range queued {
		m := &queued[i]
		if v := m.verdict; v != nil && v.Effects&lb.EffectLastValue != 0 && v.Statements == 1 && !m.lastValue && (m.st == nil || !m.st.lastValue) {
			return true
		}
	}
	return false
}

// lingersOn reports whether the session keeps connection s for a moment instead of releasing it. It starts
// this wait if the session may have used a sequence on s and is likely to query its value next (rule 4 at the
// top of this file).
func (q *sequences) lingersOn(s *server) bool {
	q.lingers = q.lingers || s.residue&residueSequences != 0 && s.usedSequences && (q.needsConn || q.misses < maxMisses)
	s.usedSequences = false
	return q.lingers
}

// batchSent is called when the client's next batch is sent, which ends any wait for a sequence query. asks is
// true if the batch reads sequence values that only a server connection holds. The session then keeps its
// connection for a moment after every later use of a sequence.
func (q *sequences) batchSent(asks bool) {
	switch {
	case asks:
		q.needsConn = true
	case q.lingers && !q.needsConn:
		q.misses++
	}
	q.lingers = false
}

// StopLingering ends the short wait in which the session keeps its connection for a possible currval or
// lastval query (Requests.Linger). The session can then release the connection.
func (c *Core) StopLingering() {
	if c.sequences.lingers {
		c.sequences.batchSent(false)
	}
}

// lastWriteUse returns the ID and use count of the connection that ran the session's last write.
func (q *sequences) lastWriteUse() (id, uses uint64) { return q.lastWrite.id, q.lastWrite.uses }

// released is called when the session releases a connection. It remembers a primary connection that may hold
// the session's sequence values.
func (q *sequences) released(s *server) {
	if s.slot == Primary && (s.residue&residueSequences != 0 || q.isNextUse(s.use)) {
		q.lastWrite = s.use
	}
}

// wantsConn reports whether the queued messages need sequence values from the connection of the session's
// last write.
func (q *sequences) wantsConn(queued []message) bool {
	return q.lastWrite.id != 0 && q.needsUncachedValues(queued)
}

// noteLastvalQuery records whether the message is a plain SELECT lastval().
func (q *sequences) noteLastvalQuery(m *message) {
	q.queriedLastval = q.queriedLastval || m.lastValue || m.st != nil && m.st.lastValue
}

// selectLastval returns a query that selects value in place of lastval(). otherRole is true after SET ROLE.
//
// The server does not tell which sequence the value came from, so the query can only check that the role may read some
// sequence. Otherwise the real function raises its error. Its result is never returned, because it may be another session's.
func selectLastval(value string, otherRole bool) string {
	sql := "SELECT " + value + "::pg_catalog.int8 AS lastval"
	if otherRole {
		sql += " WHERE EXISTS (SELECT FROM pg_catalog.pg_sequence WHERE pg_catalog.has_sequence_privilege(seqrelid, 'SELECT, USAGE'))" +
			" OR pg_catalog.lastval() IS NOT NULL"
	}
	return sql
}

// constantQuery returns a query that selects the cached lastval as a constant.
func (q *sequences) constantQuery(otherRole bool) string { return selectLastval(q.last, otherRole) }

// lingering reports whether the session is keeping its connection after a write, in case the client queries a
// sequence value.
func (q *sequences) lingering() bool { return q.lingers }
