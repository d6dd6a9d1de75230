package session

import (
	"bytes"
	"encoding/binary"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// The values of sequences (currval, lastval, numbers that a sequence caches) belong to a server
// connection. Nothing can give them to another one. So:
//
//  1. Values of other sessions are discarded before a statement that may use sequences, or before the transaction
//     that it may be in: there DISCARD would take the snapshot, and SET TRANSACTION would come too late.
//  2. If the session has used a sequence, the server is asked for lastval before the connection is
//     released. Any connection can answer a query for lastval alone then: the value is in its text.
//  3. For other questions the session gets the connection of its last write back, if nobody has used it
//     since. Else PostgreSQL raises its error (55000).
//  4. A session that often asks such questions behind its writes keeps the connection a little longer
//     (lingersOn).

const discardSequences = "DISCARD SEQUENCES"

// sequences is what a session knows of its values of sequences.
type sequences struct {
	last, before string  // its lastval, and the one before the last statement that may have changed that; "": not known
	lastWrite    connUse // the connection of its last write

	// Each session keeps the connection of its last write for a while a few times (rule 4). One that has asked for values
	// that are not remembered always does.
	lingers        bool
	needsConn      bool
	queriedLastval bool  // it has asked for lastval and nothing else
	misses         uint8 // writes behind which it did not ask
}

// own applies rule 1. next are the messages that come next.
func (q *sequences) discardForeign(s *server, next []message) {
	if s.slot != Primary || s.inherited&residueSequences == 0 || s.tx == pgwire.TxFailed || !q.mayUse(next) {
		return
	}
	s.inherited &^= residueSequences
	s.injectQuery(discardSequences, purposeDiscardSequences)
}

// touches reports that these messages, or the rest of their batch or transaction, may use sequences.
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

// asksFor reports that the queued messages certainly ask for values that are not remembered,
// before they draw new ones.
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

// asksLastValue reports a query for lastval and nothing else.
func isLastvalQuery(v *lb.Verdict, sql []byte) bool {
	return v.Effects&lb.EffectLastValue != 0 && strings.EqualFold(strings.TrimRight(strings.TrimSpace(string(sql)), "; "), "SELECT lastval()")
}

// remembered reports a message about such a query whose answer is remembered.
func (q *sequences) cached(m *message) bool {
	return q.last != "" && (m.lastValue || m.st != nil && m.st.lastValue)
}

// recall returns the Bind message that replaces b, the one of a query for lastval. It binds the
// remembered value to a statement that returns its parameter. It returns nil if b has parameters or
// cannot be parsed.
func (q *sequences) bindCached(p preparer, b []byte) []byte {
	portal, rest, _ := pgwire.CString(b[pgwire.HeaderLen:])
	_, rest, _ = pgwire.CString(rest)
	if len(rest) < 2 {
		return nil
	}
	formats := 2 + 2*int(binary.BigEndian.Uint16(rest))
	if len(rest) < formats+4 || rest[formats] != 0 || rest[formats+1] != 0 { // it has parameters
		return nil
	}
	parse := pgwire.AppendParse(nil, "", "SELECT $1::pg_catalog.int8 AS lastval", nil)
	st := p.sharedAs(parse, constantVerdict)
	body := append(append([]byte(nil), portal...), 0)
	body = append(append(body, p.ensureStatement("", st)...), 0, 0, 0, 0, 1)
	body = binary.BigEndian.AppendUint32(body, uint32(len(q.last)))
	body = append(body, q.last...)
	return pgwire.AppendMessage(nil, pgwire.Bind, append(body, rest[formats+2:]...))
}

// constant is the verdict on a query for a constant.
var constantVerdict = &lb.Verdict{
	Statements: 1, Read: true, Quiet: true, Clean: true, NoNextval: true, NoCurrval: true,
	Reads: lb.Tables{Known: true}, Writes: lb.Tables{Known: true},
}

// askLastValue is the query of rule 2.
const queryLastval = "SELECT pg_catalog.lastval()"

// noteDrawn is called after a successful statement and notes one that seems to have used a sequence. If
// nothing is proven of it, as after a change of the schema, an INSERT counts. Other statements then
// count only if the session has asked for such values before.
func (q *sequences) noteUse(s *server, v *lb.Verdict, tag []byte) {
	if v == nil || v.NoNextval || bytes.HasSuffix(tag, []byte(" 0")) { // it had no rows
		return
	}
	if v.Clean || v.NoCurrval || bytes.HasPrefix(tag, []byte("INSERT ")) || q.needsConn || q.queriedLastval {
		s.sequenceUser = v
	}
}

// learn applies rule 2. If the server answers with an error, that is in its log. So it is not
// asked again behind the same statement for a while.
func (q *sequences) fetchLastval(env Env, s *server) {
	switch {
	case s.sequenceUser == nil:
	case !q.queriedLastval && env.HasNoLastValue(s.sequenceUser):
		s.sequenceUser = nil
	default:
		s.injectQuery(queryLastval, purposeLastValue)
	}
}

// answered handles the answer.
func (q *sequences) handleLastval(s *server, value []byte) {
	s.sequenceUser = nil
	if !s.usedSequences { // else a later statement may have changed it
		q.last = string(value)
	}
}

// refused handles an error instead of the answer.
func (q *sequences) handleLastvalError(env Env, s *server, code string) {
	switch code {
	case pgerrcode.ObjectNotInPrerequisiteState: // the statement has used no sequence: the value before it holds
		env.NoteNoLastValue(s.sequenceUser)
		if !s.usedSequences && q.before != "" {
			q.last = q.before
		}
	case pgerrcode.InsufficientPrivilege: // a role may write to an identity column without a right to its sequence
		env.NoteNoLastValue(s.sequenceUser)
	}
	s.sequenceUser = nil
}

// forget is called when a statement is sent that may use a sequence. If that does not, the old value still holds. Behind
// a second such statement it does not.
func (q *sequences) invalidateLastval() { q.last, q.before = "", q.last }

// discarded is called when the client has discarded the values of sequences on a connection. The session may have some in
// another one: that of its last write, which it does not get back then, or the primary's, which it keeps while a read-only
// transaction runs on the standby.
func (q *sequences) discarded(s, primary *server) {
	s.sequenceUser = nil
	q.last, q.before, q.lastWrite = "", "", connUse{}
	if s.slot == Standby && primary.attached() {
		primary.sequenceUser = nil
		primary.injectQuery(discardSequences, purposeDiscardSequences)
	}
}

// connUse identifies one session's use of a server connection.
type connUse struct{ id, uses uint64 }

// isNextUse reports that use follows directly on the session's last write: nobody else has used the
// connection in between.
func (q *sequences) isNextUse(use connUse) bool {
	return q.lastWrite.id != 0 && use == connUse{q.lastWrite.id, q.lastWrite.uses + 1}
}

// LingerTime is how long a session keeps the connection of its last write if it is likely to ask for
// values of sequences.
const LingerTime = 20 * time.Millisecond

// maxMisses is the number of misses after which a session does not linger any more.
const maxMisses = 2

// asksConnection reports that the queued messages ask for values that only the connection of the
// session's last write has.
func needsLastWriteConn(queued []message) bool {
	for i := range queued {
		m := &queued[i]
		if v := m.verdict; v != nil && v.Effects&lb.EffectLastValue != 0 && v.Statements == 1 && !m.lastValue && (m.st == nil || !m.st.lastValue) {
			return true
		}
	}
	return false
}

// lingersOn reports that the session keeps its connection to the primary for now.
func (q *sequences) lingersOn(s *server) bool {
	q.lingers = q.lingers || s.residue&residueSequences != 0 && s.usedSequences && (q.needsConn || q.misses < maxMisses)
	s.usedSequences = false
	return q.lingers
}

// batchSent is called when a batch is sent. asks: it asks for such values. That counts also if the connection was
// released: the next question is to find it.
func (q *sequences) batchSent(asks bool) {
	switch {
	case asks:
		q.needsConn = true
	case q.lingers && !q.needsConn:
		q.misses++
	}
	q.lingers = false
}

// StopLingering lets the session release the connection.
func (c *Core) StopLingering() {
	if c.sequences.lingers {
		c.sequences.batchSent(false)
	}
}

// ofLastWrite returns the session's use of the connection of its last write.
func (q *sequences) lastWriteUse() (id, uses uint64) { return q.lastWrite.id, q.lastWrite.uses }

// released is called when the session releases a connection to the primary.
func (q *sequences) released(s *server) {
	if s.slot == Primary && (s.residue&residueSequences != 0 || q.isNextUse(s.use)) {
		q.lastWrite = s.use
	}
}

// wantsConn reports that the queued messages ask for values that are in the connection of the last write.
func (q *sequences) wantsConn(queued []message) bool {
	return q.lastWrite.id != 0 && q.needsUncachedValues(queued)
}

// noteAsked notes a query for lastval and nothing else.
func (q *sequences) noteLastvalQuery(m *message) {
	q.queriedLastval = q.queriedLastval || m.lastValue || m.st != nil && m.st.lastValue
}

// constantQuery returns the text of a query for the remembered value.
func (q *sequences) constantQuery() string {
	return "SELECT " + q.last + "::pg_catalog.int8 AS lastval"
}

// lingering reports that the session keeps the connection for a while.
func (q *sequences) lingering() bool { return q.lingers }
