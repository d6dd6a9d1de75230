package core

import (
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A client may send a batch before the previous one is complete. The core classifies a batch only when the
// session's prepared statements, settings and transaction status are known. A pipelined batch therefore waits
// for the previous ReadyForQuery, unless the batches in flight leave the session unchanged:
//
//  1. They begin and end outside a transaction block. This covers single statements, and whole transactions
//     within one batch.
//  2. They change no setting and no prepared statement. The unnamed statement matters only if the next batch
//     uses it.
//  3. As an exception, one batch may immediately follow a batch that contains only BEGIN. Some client
//     libraries (Npgsql) pipeline BEGIN with the first statement.
//
// COPY data never waits, because the COPY could not complete without it.

// batchEffect describes how the batches in flight affect the state in which the next batch runs.
type batchEffect uint8

const (
	leavesNothing batchEffect = iota
	leavesBegin               // the last batch contains only BEGIN
	leavesState
)

// awaitsEarlierBatches reports whether the client's next message must wait until the batches in flight are
// complete.
func (x *exchange) awaitsEarlierBatches(typ byte, body []byte) bool {
	switch {
	case x.busy() == None && !x.replay.pending, x.server[Primary].input == inputCopy:
		return false
	case !x.input.batch.open:
		return x.inFlightEffect == leavesState || usesUnnamed(typ, body) && x.statements.unnamedPendingBefore(x.statements.lastChange())
	}
	return usesUnnamed(typ, body) && x.statements.unnamedPendingBefore(x.input.batch.startSeq)
}

// maxInFlight limits the number of pending responses per connection. The core scans all of them after an
// error, a PREPARE and similar events, so an unlimited pipeline would take quadratic time. The limit is high
// enough to keep the server busy.
const maxInFlight = 1024

// awaitsPipelineRoom reports whether the client's next message must wait because a connection has maxInFlight
// pending responses. The wait ends when half of them have arrived.
func (x *exchange) awaitsPipelineRoom() bool {
	return len(x.server[Primary].responses)+len(x.server[Standby].responses) > maxInFlight/2 && x.pipelineFull()
}

// pipelineFull reports whether a connection has too many pending responses to accept another message. It sets
// server.full, which server.pop clears. It is separate from awaitsPipelineRoom so that the compiler can
// inline that function.
func (x *exchange) pipelineFull() bool {
	for _, s := range x.server[Primary:] {
		switch {
		case s.input == inputCopy:
			s.full = false
		case s.full:
			return true
		case s.pending() >= maxInFlight:
			s.full = true
			s.out.write(pgwire.AppendEmpty(nil, pgwire.Flush)) // without a Sync, the server would buffer its responses
			return true
		}
	}
	return false
}

// usesUnnamed reports whether the message is a Bind or Describe of the unnamed statement.
func usesUnnamed(typ byte, body []byte) bool {
	var name []byte
	ok := false
	switch typ {
	case pgwire.Bind:
		if _, rest, whole := pgwire.CString(body); whole {
			name, _, ok = pgwire.CString(rest)
		}
	case pgwire.Describe:
		if len(body) > 1 && body[0] == 'S' {
			name, _, ok = pgwire.CString(body[1:])
		}
	}
	return ok && len(name) == 0
}

// noteBatchEffect records whether the next batch must wait for the batch that was just sent to s, because
// that batch may change the session's state. listens is true if the session uses the shared LISTEN
// connection, which may delay the batch's ReadyForQuery.
func (x *exchange) noteBatchEffect(s *server, listens bool) {
	outcome := &s.responses[len(s.responses)-1].outcome
	begins := outcome.statements == 1 && outcome.last == commandBegin
	inside := s.tx != pgwire.TxIdle || s.unsynced || x.inFlightEffect == leavesBegin && s.clientPending > 1 || x.inStandbyTx() && !begins || x.hasUnopenedTx()
	switch {
	case s.input == inputCopy: // the server ignores Sync during COPY
		x.inFlightEffect = leavesNothing
	case x.input.batch.leavesState, inside, listens, s.responses[len(s.responses)-1].replacesFlush:
		x.inFlightEffect = leavesState
	case begins:
		x.inFlightEffect = leavesBegin
	case outcome.stateAfter(txOutside) == txOutside:
		x.inFlightEffect = leavesNothing
	default:
		x.inFlightEffect = leavesState
	}
}

// mayLeaveState reports whether the message may change session state, other than the transaction status and
// the unnamed statement.
func (m *message) mayLeaveState() bool {
	switch m.typ {
	case pgwire.Query, pgwire.Execute:
		v := m.verdict
		if v == nil || v.Unknown || v.Asks || v.MovesMeaning || v.Statements > 1 && v.Effects != 0 {
			return true
		}
		transaction := lb.EffectBegin | lb.EffectReadOnly | lb.EffectIsolation | lb.EffectEnd
		if v.Effects&lb.EffectEnd != 0 {
			transaction |= lb.EffectUnpin
		}
		return v.Effects&^transaction != 0
	case pgwire.Parse, pgwire.Close:
		return m.name != ""
	case pgwire.FunctionCall:
		return true
	}
	return false
}
