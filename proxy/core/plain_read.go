package core

import (
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// A plain read is a batch that the core may run in another form than the client sent it (auto_prepare.go):
//
//  1. The queue holds the whole batch, and the batch has this shape: an optional Parse of the unnamed
//     statement, a Bind of it to the unnamed portal, an optional Describe of that portal, an Execute without a
//     row limit, and Sync. So no portal is suspended or outlives the batch. A lone Query qualifies too (constants.go).
//  2. No client message is in flight, any transaction is unopened (unopened_tx.go), and the session has none of
//     pinReads. So an error undoes nothing, there is no snapshot or SET LOCAL, and no temporary table hides a table.
//     atRestWithTenant describes the one exception.
//  3. The statement is proven to change nothing, so it may run twice. It has no constant such as 'now', and calls
//     no function whose result a plan would keep (lb.Verdict.Folds).
//  4. The statement reads no setting, because the plan for one tenant would serve all others (lb.Verdict.ReadsSetting). It
//     reads no partitioned table, because a generic plan would lock all partitions.

// The only Describe and Execute messages that a plain read can have.
const (
	describeUnnamedPortal = "D\x00\x00\x00\x06P\x00"
	executeUnnamedPortal  = "E\x00\x00\x00\x09\x00\x00\x00\x00\x00"
)

// maxPlainRead limits the size of a plain read's Parse message, in bytes. Each server connection that has
// prepared the statement keeps a copy of it.
const maxPlainRead = 16 << 10

// mayBePlainRead is the part of condition 1 that is cheap enough for every batch.
func (in *input) mayBePlainRead() bool {
	return len(in.queued) >= 3 && in.queued[0].name == "" && in.queued[0].st != nil && !in.batch.begun() && !in.batch.examined
}

// hasPlainStart reports whether the queue may be the beginning of a plain read, and lacks at least its Sync.
func (in *input) hasPlainStart() bool {
	st, last := in.queued[0].st, &in.queued[len(in.queued)-1]
	return st != nil && st.name == "" && st.isPreparable() && len(in.queued) <= 4 && !in.batch.begun() && (last.st == st || last.portal == st)
}

// hasPlainShape reports whether a queue for which mayBePlainRead is true meets condition 1. base is the client
// input that starts with the queued messages.
func (in *input) hasPlainShape(base []byte) bool {
	rest := in.queued
	if rest[0].typ == pgwire.Parse {
		rest = rest[1:]
	}
	if bind := &rest[0]; bind.typ != pgwire.Bind || bind.st != in.queued[0].st || bind.bytes(base)[pgwire.HeaderLen] != 0 {
		return false
	}
	if rest = rest[1:]; string(rest[0].bytes(base)) == describeUnnamedPortal {
		rest = rest[1:]
	}
	return len(rest) == 2 && string(rest[0].bytes(base)) == executeUnnamedPortal && rest[1].typ == pgwire.Sync && rest[1].n == pgwire.HeaderLen
}

// atRest reports whether the exchange meets condition 2, and can keep the queued messages for a second try.
func (x *exchange) atRest() bool {
	return x.busy() == None && x.outsideServerTx() && !x.inStandbyTx() && !x.inLostTx() && !x.settings.pinned(pinReads) &&
		len(x.replay.messages) == 0 && x.replayComplete() && !x.input.batch.large && !x.tooLarge(x.input.queuedLen)
}

// isPreparable reports whether the statement meets conditions 3 and 4 and is short enough.
func (st *statement) isPreparable() bool {
	return isPreparable(st.verdict) && st.parse != nil && len(st.parse) <= maxPlainRead
}

// isPreparable reports whether a statement with the verdict v meets conditions 3 and 4.
func isPreparable(v *lb.Verdict) bool { return isPlainRead(v) && !v.ReadsSetting && !v.Partitions }

// isPlainRead reports whether a statement with the verdict v meets condition 3.
func isPlainRead(v *lb.Verdict) bool {
	return v.Quiet && v.Clean && v.Statements == 1 && v.Effects == 0 && !v.Asks && !v.MovesMeaning && !v.Folds && v.Show == ""
}
