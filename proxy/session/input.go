package session

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// message is a client message that was classified.
type message struct {
	typ      byte // 0: it is no message
	stmt     bool // Describe, Close: it is about a statement, not a portal
	prepared bool // Bind, Describe: the server is known to have the statement
	// lastValue: a Query that asks for lastval and nothing else.
	lastValue bool
	refused   refusal // see checkReadOnly
	off, n    int     // its place and size in the input
	received  int     // how much of it was there: all, or the start of a large one

	verdict       *lb.Verdict // of Query and Parse, and of the statement that Execute runs
	st            *statement  // Parse: the new one; Bind, Describe, Close, Execute: the one it uses
	prev          *statement  // Parse: the statement that had the name before
	renamed       bool        // Parse: SQL in front of it in the batch may have freed the name
	name          string      // Parse, Bind, Describe, Close: name of the statement
	portal        *statement  // Describe of a portal: the statement that the portal runs
	seq           uint64      // last change of the session's names before it
	changeSeq     uint64      // Parse, Close, Query: its own change of the session's names
	replacement   []byte      // what the server gets instead; nil: the message itself
	replacesFlush bool        // it is a Sync in the place of the client's Flush
}

// syncs has a standby get a Sync in the place of a Flush. So what follows is a batch of its own, which may go to another
// server. Nothing is lost by that: outside of a transaction a portal goes to a standby only together with the end of its batch.
func (m *message) replaceFlushWithSync() {
	m.typ, m.replacement, m.replacesFlush = pgwire.Sync, pgwire.AppendSync(nil), true
}

func (m *message) bytes(base []byte) []byte { return base[m.off : m.off+m.received] }

// sqlText returns the text that a Query has, or that an Execute runs; nil if it is not known.
func (m *message) sqlText(base []byte) []byte {
	if m.typ != pgwire.Query {
		return m.st.sqlText()
	}
	sql, _, _ := pgwire.CString(m.bytes(base)[pgwire.HeaderLen:])
	return sql
}

func (m *message) endsBatch() bool {
	return m.typ == pgwire.Query || m.typ == pgwire.Sync || m.typ == pgwire.FunctionCall
}

// begins reports that the message opens a read-only transaction.
func (m *message) beginsReadOnlyTx() bool {
	const begin = lb.EffectBegin | lb.EffectReadOnly
	return m.typ != pgwire.Parse && m.verdict != nil && m.verdict.Effects&begin == begin && m.verdict.Statements == 1
}

// input is what the client has sent and no server has: the messages that are queued, and the batch that they belong to.
type input struct {
	queued []message // classified and not sent yet, oldest first
	// queuedLen is the size of queued in bytes. The input of Client starts with them.
	queuedLen int
	batch     batch
	body      struct { // what is still to come of a client message that was too large to queue
		left int
		to   Slot // where it goes; None: it is dropped
	}
	skipsToSync bool // an error of our own was raised inside a batch: ignore the rest of it
	malformed   bool // the client has sent what is no message; the primary gets its bytes as they are
}

// decided reports that the queued messages can be routed.
func (in *input) routable() bool {
	return len(in.queued) > 0 && in.batch.state != batchCollecting
}

// clearQueue forgets the queued messages.
func (in *input) clearQueue() {
	clear(in.queued)
	in.queued, in.queuedLen = in.queued[:0], 0
}

func (in *input) queue(m message) {
	in.queued = append(in.queued, m)
	in.queuedLen += m.received
	in.batch.open = true
}

// dropSent removes the first n messages from the queue and returns their size.
func (in *input) dropSent(n int) (size int) {
	size = in.queued[n].off
	in.queued = slices.Delete(in.queued, 0, n)
	for i := range in.queued {
		in.queued[i].off -= size
	}
	in.queuedLen -= size
	return size
}

// requeue empties the queue, so that Client classifies its messages again: they mean something else
// now.
func (in *input) requeue(n *statements) {
	for i := len(in.queued) - 1; i >= 0; i-- {
		n.cancel(in.queued[i].changeSeq)
	}
	if len(in.queued) > 0 {
		in.clearQueue()
		in.batch = batch{}
	}
}
