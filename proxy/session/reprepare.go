package session

import (
	"bytes"
	"encoding/binary"
	"hash/fnv"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A client relies on what it was told about a prepared statement: the types of its parameters, and its
// result. A server keeps to that or raises an error. But a statement that is prepared again, on another
// connection or server, may meet another schema. So:
//
//  1. The Parse names the types that the client was told, because it sends values of these.
//  2. A Describe follows. If the result is another one, the client's Bind or Describe gets the error
//     that it would get from the first server.
//
// In that case nothing that the client has sent behind the Bind may have run. So its messages wait for
// the answer.

// description is what a server tells about a statement.
type description struct {
	types  string // body of the ParameterDescription; "": not known
	result uint64 // hash of the columns; 0: not known
}

// describeReason is why the core has a statement described that the client did not ask about.
type describeReason uint8

const (
	describeNone  describeReason = iota
	describeLearn                // to learn its description, which holds from now on
	describeFirst                // to compare its result; messages that use it wait
)

// rejection is a statement whose next use must fail, and with what error.
type rejection struct {
	st  *statement
	raw []byte // ErrorResponse
}

// changedResult returns PostgreSQL's error for a statement whose result has changed
// (plancache.c). Drivers recognise it by the routine and prepare the statement again.
func changedResult() []byte {
	e := pgwire.Error{Code: pgerrcode.FeatureNotSupported, Message: "cached plan must not change result type", Routine: changedResultRoutine}
	return e.Encode(pgwire.SeverityError)
}

const changedResultRoutine = "RevalidateCachedQuery"

// usesStatement reports a message that statementReady has to look at.
func (m *message) usesStatement() bool {
	return m.st != nil && m.st.result != 0 || m.typ == pgwire.Query && m.verdict.Effects&lb.EffectExecute != 0
}

// described handles the result in an answer to Describe. It returns true if what is in flight on the standby must run on the
// primary instead.
func (x *exchange) handleDescription(slot Slot, e *pendingResponse, body []byte) (again bool) {
	s, st := x.server[slot], e.st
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

// resultChanged is called when a statement that was prepared again has another result. A standby may
// not have replayed the change yet, so that the primary decides if it still can: then it returns true.
func (x *exchange) resultChanged(slot Slot, e *pendingResponse) (again bool) {
	s, st := x.server[slot], e.st
	s.invalidate(e.name, st.version)
	waits := x.replay.pending || x.input.batch.open && x.input.batch.slot == slot
	switch {
	case slot == Standby && !waits && s.clientPending == 0: // its batches have moved to the primary
	case slot == Standby && !x.boundToStandby():
		return true
	case waits:
		x.statements.rejections = append(x.statements.rejections, rejection{st: st, raw: changedResult()})
	}
	return false
}

// rejectedParameters returns the ParameterDescription that comes before the error of a rejected
// Describe.
func rejectedParameters(st *statement) []byte {
	_, rest, _ := pgwire.CString(st.parse[min(len(st.parse), pgwire.HeaderLen):])
	if _, types, ok := pgwire.CString(rest); ok {
		return pgwire.AppendMessage(nil, pgwire.ParameterDescription, types)
	}
	return nil
}

// wholeError completes the body of an ErrorResponse of which only the start has come.
func terminateError(body []byte) []byte {
	if bytes.HasSuffix(body, []byte{0, 0}) {
		return body
	}
	return append(bytes.Clone(body), 0, 0)
}

// isChangedResult reports the error that changedResult returns.
func isChangedResult(body []byte) bool {
	return string(pgwire.ErrorField(body, 'C')) == pgerrcode.FeatureNotSupported && string(pgwire.ErrorField(body, 'R')) == changedResultRoutine
}

// typed returns the Parse message with these types of parameters.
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

// resultOf returns a hash of the columns in a RowDescription, or of none. It is never 0. It covers
// names and types, which PostgreSQL compares, too. It leaves out the columns' tables, and the formats,
// which only a portal has.
func resultOf(body []byte) uint64 {
	h := fnv.New64a()
	rest := body
	if len(body) >= 2 {
		h.Write(body[:2])
		rest = body[2:]
	}
	for len(rest) > 0 {
		name, column, ok := pgwire.CString(rest)
		if !ok || len(column) < 18 {
			h.Write(rest)
			break
		}
		h.Write(name)
		h.Write(column[6:16])
		rest = column[18:]
	}
	return max(h.Sum64(), 1)
}
