package session

import (
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A client may send a batch before the one in front of it is answered. The core looks at it only when it is known on what
// it runs: its names, settings and transaction are facts and never predictions. So it waits for ReadyForQuery, except
// behind batches that leave nothing behind:
//
//  1. They begin and end outside of a transaction: single statements, and whole transactions up to one Sync.
//  2. They change no setting and no name of a prepared statement. The unnamed one counts if the next batch uses it.
//  3. One batch follows at once on a BEGIN that is a batch of its own. Some drivers (Npgsql) send it in front of the
//     first statement.
//
// What belongs to a COPY does not wait: its end would never come.

// leftBehind is what the batches in flight leave for the next one.
type batchEffect uint8

const (
	leavesNothing batchEffect = iota
	leavesBegin               // the last is a BEGIN and nothing else
	leavesState
)

// awaitsFacts reports that the next message of the client waits for the answers to what is in flight.
func (x *exchange) awaitsEarlierBatches(typ byte, body []byte) bool {
	switch {
	case x.busy() == None && !x.replay.pending, x.server[Primary].input == inputCopy:
		return false
	case !x.input.batch.open:
		return x.inFlightEffect == leavesState || usesUnnamed(typ, body) && x.statements.unnamedPendingBefore(x.statements.lastChange())
	}
	return usesUnnamed(typ, body) && x.statements.unnamedPendingBefore(x.input.batch.startSeq)
}

// maxInFlight bounds the answers that a server owes. After an error, a PREPARE and the like the core passes over all of
// them, so an unbounded pipeline would take quadratic time. The server has enough to do meanwhile.
const maxInFlight = 1024

// awaitsRoom reports that the next message of the client waits until a server has answered half of a full pipeline.
func (x *exchange) awaitsPipelineRoom() bool {
	return len(x.server[Primary].responses)+len(x.server[Standby].responses) > maxInFlight/2 && x.pipelineFull()
}

// anyFull is the rest of awaitsRoom, which is inlined for each message. server.pop ends the wait.
func (x *exchange) pipelineFull() bool {
	for _, s := range x.server[Primary:] {
		switch {
		case s.input == inputCopy:
			s.full = false
		case s.full:
			return true
		case s.pending() >= maxInFlight:
			s.full = true
			s.out.write(pgwire.AppendEmpty(nil, pgwire.Flush)) // the batch may not have ended
			return true
		}
	}
	return false
}

// usesUnnamed reports a message that uses the unnamed statement.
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

// noteLeft is called when the last message of a batch was sent to that server. listens: its answer may have to wait for
// notifications.
func (x *exchange) noteBatchEffect(s *server, listens bool) {
	outcome := &s.responses[len(s.responses)-1].outcome
	begins := outcome.statements == 1 && outcome.last == commandBegin
	inside := s.tx != pgwire.TxIdle || s.unsynced || x.inFlightEffect == leavesBegin && s.clientPending > 1 || x.readOnlyTx.open && !begins
	switch {
	case s.input == inputCopy: // it has ignored the Sync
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

// leaves reports a message that may leave something in the session.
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
