package core

import (
	"bytes"
	"encoding/binary"
	"hash/fnv"
	"strings"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A client relies on the description of a prepared statement: its parameter types and its result columns.
// PostgreSQL either honors the description or raises an error. When the core prepares the statement again on
// another connection, the schema may have changed. Two measures preserve PostgreSQL's behavior:
//
//  1. The Parse message specifies the parameter types that the client knows, because the client sends values
//     of those types.
//  2. A Describe follows the Parse. If the result columns differ, the client's Bind or Describe fails with
//     the error that the original connection would have raised.
//
// If the columns differ, no message after the Bind may run. The client's messages therefore wait for the
// description.

// description is a server's description of a prepared statement.
type description struct {
	types  string // body of the ParameterDescription; "" if unknown
	result uint64 // hash of the result columns; 0 if unknown
}

// describeReason is the reason why the core sends an internal Describe for a statement.
type describeReason uint8

const (
	describeNone  describeReason = iota
	describeLearn                // record the description as the reference for later comparisons
	describeFirst                // compare the result columns with the known ones before the statement is used
)

// rejection records that the next use of a statement must fail with a given error.
type rejection struct {
	st  *statement
	raw []byte // the ErrorResponse message
}

// changedResult returns PostgreSQL's error for a prepared statement whose result columns have changed
// (plancache.c). Client libraries recognize it by the routine field and prepare the statement again.
func changedResult() []byte {
	e := pgwire.Error{Code: pgerrcode.FeatureNotSupported, Message: "cached plan must not change result type", Routine: changedResultRoutine}
	return e.Encode(pgwire.SeverityError)
}

const changedResultRoutine = "RevalidateCachedQuery"

// usesStatement is a quick test that is false if resultSource would find no statement with known result columns.
func (m *message) usesStatement() bool {
	return m.st != nil && (m.st.result != 0 || m.st.verdict.Effects&lb.EffectExecute != 0) || m.typ == pgwire.Query && m.verdict.Effects&lb.EffectExecute != 0
}

// resultSource returns the prepared statement whose result columns PostgreSQL has fixed for the message, and its name on
// a server. It returns nil if there is none. A prepared FETCH has the columns of whichever cursor has its name at Bind. A
// prepared EXECUTE has those of the statement that it names (PostgreSQL source, UtilityTupleDescriptor).
func (n *statements) resultSource(m *message) (st *statement, name string) {
	switch {
	case m.typ == pgwire.Query:
		return n.executedBy(m)
	case m.st == nil || m.typ != pgwire.Bind && m.typ != pgwire.Describe || strings.HasPrefix(m.st.verdict.Summary, "fetch "):
		return nil, ""
	case m.st.verdict.Effects&lb.EffectExecute == 0 || m.st.verdict.Name == "":
		return m.st, m.st.nameOn(m.name)
	case m.typ == pgwire.Bind:
		return n.executedBy(m)
	}
	return nil, ""
}

// handleDescription handles the RowDescription or NoData that answers a Describe. It returns true if the
// batches in flight on the standby must be replayed on the primary.
func (x *exchange) handleDescription(slot Slot, e *pendingResponse, body []byte) (again bool) {
	s, st := x.server[slot], e.st
	x.statements.noteExecutedResult(st, body)
	switch {
	case e.reason == describeFirst:
		return resultOf(body) != st.result && x.resultChanged(slot, e)
	case st.shared != nil && e.reason == describeLearn:
		x.statements.adoptDescription(s, e, description{types: string(s.types), result: resultOf(body)})
	case st.result == 0 && st.shared == nil:
		st.result = resultOf(body)
		if !e.portal && st.parse != nil && st.show == "" {
			st.parse = withParameterTypes(st.parse, string(s.types))
		}
	}
	return false
}

// noteExecutedResult is called with a description of st. If st is a prepared EXECUTE, the client now relies on the columns
// of the statement that it names, which the core may not have described itself.
func (n *statements) noteExecutedResult(st *statement, body []byte) {
	if v := st.verdict; st.name != "" && len(body) > 0 && v != nil && strings.HasPrefix(v.Summary, "execute ") {
		if named := n.known[v.Name]; named != nil && named.result == 0 && named.shared == nil {
			named.result = resultOf(body)
		}
	}
}

// resultChanged handles a statement whose result columns differ after it was prepared again. A standby may
// not have replayed the latest schema change, so the batch moves to the primary if that is still possible,
// and resultChanged returns true. Otherwise the waiting batch will fail with PostgreSQL's error for a changed
// result type.
func (x *exchange) resultChanged(slot Slot, e *pendingResponse) (again bool) {
	s, st := x.server[slot], e.st
	s.invalidate(e.name, st.version)
	waits := x.replay.pending || x.input.batch.open && x.input.batch.slot == slot
	switch {
	case slot == Standby && !waits && s.clientPending == 0: // the batches have already moved to the primary
	case slot == Standby && !x.boundToStandby():
		return true
	case waits:
		x.statements.rejections = append(x.statements.rejections, rejection{st: st, raw: changedResult()})
	}
	return false
}

// rejectedParameters returns the ParameterDescription for a prepared statement whose use must fail. When the
// client describes such a statement, it receives this message before the error.
func rejectedParameters(st *statement) []byte {
	_, rest, _ := pgwire.CString(st.parse[min(len(st.parse), pgwire.HeaderLen):])
	if _, types, ok := pgwire.CString(rest); ok {
		return pgwire.AppendMessage(nil, pgwire.ParameterDescription, types)
	}
	return nil
}

// terminateError appends the terminating zero bytes to an ErrorResponse body that was cut short.
func terminateError(body []byte) []byte {
	if bytes.HasSuffix(body, []byte{0, 0}) {
		return body
	}
	return append(bytes.Clone(body), 0, 0)
}

// isChangedResult reports whether an ErrorResponse is PostgreSQL's "cached plan must not change result type"
// error.
func isChangedResult(body []byte) bool {
	return string(pgwire.ErrorField(body, 'C')) == pgerrcode.FeatureNotSupported && string(pgwire.ErrorField(body, 'R')) == changedResultRoutine
}

// withParameterTypes returns the Parse message with its parameter type list replaced by types.
func withParameterTypes(parse []byte, types string) []byte {
	_, rest, _ := pgwire.CString(parse[pgwire.HeaderLen:])
	_, old, ok := pgwire.CString(rest)
	if !ok || types == "" || string(old) == types {
		return parse
	}
	head := parse[:len(parse)-len(old)]
	out := append(make([]byte, 0, len(head)+len(types)), head...)
	out = append(out, types...)
	binary.BigEndian.PutUint32(out[1:], uint32(len(out)-1))
	return out
}

// columnFieldsLen is the size of the fields that follow the name of a column in a RowDescription.
const columnFieldsLen = 18

// resultOf returns a nonzero hash of the columns in a RowDescription body. An empty body represents NoData.
// The hash covers column names and types, which PostgreSQL also compares. It omits the source tables, and the
// format codes, which apply only to portals.
func resultOf(body []byte) uint64 {
	h := fnv.New64a()
	rest := body
	if len(body) >= 2 {
		h.Write(body[:2])
		rest = body[2:]
	}
	for len(rest) > 0 {
		name, column, ok := pgwire.CString(rest)
		if !ok || len(column) < columnFieldsLen {
			h.Write(rest)
			break
		}
		h.Write(name)
		h.Write(column[6:16])
		rest = column[columnFieldsLen:]
	}
	return max(h.Sum64(), 1)
}
