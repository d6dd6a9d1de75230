package core

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// message is a classified client message.
type message struct {
	typ      byte // message type; 0 for malformed input
	stmt     bool // Describe or Close refers to a statement rather than a portal
	prepared bool // the server is known to have the statement of this Bind or Describe
	// lastValue is true for a Query that consists only of SELECT lastval().
	lastValue bool
	// keepsPortal is true for a Bind to a named portal, and for an Execute with a row limit.
	keepsPortal bool
	// beginsBalanced is true if the message begins a transaction that may write but can start on a standby.
	beginsBalanced bool
	void           bool        // the message failed or was skipped on a standby, so a move does not repeat it
	refused        refusal     // why a read-only session may not run the message; see checkReadOnly
	hostData       lb.HostData // see host_data.go
	off, n         int         // offset in the input and total size, in bytes
	received       int         // bytes available; less than n for a large message

	verdict *lb.Verdict // classification of the SQL that a Query, Parse or Execute carries or runs
	setter  *setter     // set if the message prepares or runs a setter
	// st is the statement that Parse creates, or that Bind, Describe, Close or Execute refers to.
	st     *statement
	prev   *statement // for Parse, the statement that previously had the name
	name   string     // statement name in Parse, Bind, Describe or Close
	portal *statement // for Describe of a portal, the portal's statement
	// seq is the sequence number of the last change to the session's prepared statements before this message.
	// It determines which statement a name referred to at this point in a pipeline.
	seq uint64
	// changeSeq identifies the change that this Parse, Close or Query makes to the session's prepared
	// statements. It is 0 if there is none.
	changeSeq     uint64
	replacement   []byte // if not nil, sent to the server instead of the message
	replacesFlush bool   // the message is a Sync that replaces the client's Flush
	counted       bool   // countReads has seen the message
	bindsTime     bool   // a parameter may be a time such as 'now'; set only if startMayMove is true
	signals       bool   // the statement has lb.Verdict.Signals
	searched      bool   // the search for the target of that signal has begun
	vacates       bool   // Member.Vacate has yet to be called for the message
	wellFormed    bool   // the message has a valid format and valid text, and binds no parameters (recognize.go)
	namesPortal   bool   // the message refers to a named portal; for Close, to one that may be a WITH HOLD cursor
}

// usesClock reports whether the result of the message may depend on the server's clock.
func (m *message) usesClock() bool { return m.bindsTime || m.verdict != nil && m.verdict.Clock }

// replaceFlushWithSync turns a Flush for a standby into a Sync. The messages that follow then form a separate
// batch, which may go to another server. Outside a transaction, a Sync destroys portals. That is harmless
// here, because a batch that creates a portal before a Flush is routed to the primary.
func (m *message) replaceFlushWithSync() {
	m.typ, m.replacement, m.replacesFlush = pgwire.Sync, pgwire.AppendSync(nil), true
}

func (m *message) bytes(base []byte) []byte { return base[m.off : m.off+m.received] }

// sqlText returns the query string of a Query, or of the prepared statement that the message refers to. It
// returns nil if the string is unknown.
func (m *message) sqlText(base []byte) []byte {
	if m.typ != pgwire.Query {
		return m.st.sqlText()
	}
	sql, _, _ := pgwire.CString(m.bytes(base)[pgwire.HeaderLen:])
	return sql
}

// runs reports whether the message runs a statement.
func (m *message) runs() bool { return m.typ == pgwire.Query || m.typ == pgwire.Execute }

func (m *message) endsBatch() bool {
	return m.typ == pgwire.Query || m.typ == pgwire.Sync || m.typ == pgwire.FunctionCall
}

// beginsStandbyTx reports whether the message opens a transaction that a standby may run.
func (m *message) beginsStandbyTx() bool {
	const begin = lb.EffectBegin | lb.EffectReadOnly
	return m.beginsBalanced || m.typ != pgwire.Parse && m.verdict != nil && m.verdict.Effects&begin == begin && m.verdict.Statements == 1
}

// input holds the client messages that have not yet been sent to a server, and the state of their batch.
type input struct {
	queued []message // classified but unsent messages, oldest first
	// queuedLen is the total size of the queued messages in bytes. The next buffer passed to Core.Client
	// starts with these bytes.
	queuedLen int
	batch     batch
	body      struct { // remainder of a client message that was too large to queue
		left int
		to   Slot // destination of the remainder; None discards it
	}
	skipsToSync bool // the core failed the batch and discards messages until Sync
	// malformed is true if the client sent bytes that are not a valid message. They are forwarded unchanged
	// to the primary.
	malformed bool
	vacates   bool // a queued message may have to wait for Member.Vacate
}

// routable reports whether enough messages are queued to choose their destination.
func (in *input) routable() bool {
	return len(in.queued) > 0 && in.batch.state != batchCollecting
}

// clearQueue discards the queued messages.
func (in *input) clearQueue() {
	clear(in.queued)
	in.queued, in.queuedLen = in.queued[:0], 0
}

// discardQueued discards the queued messages and their batch, and makes Core.Client skip their bytes.
func (in *input) discardQueued() {
	for i := range in.queued {
		in.body.left += in.queued[i].n - in.queued[i].received
	}
	in.body.left += in.queuedLen
	in.body.to = None
	in.clearQueue()
	in.batch = batch{}
}

func (in *input) queue(m message) {
	in.queued = append(in.queued, m)
	in.queuedLen += m.received
	in.batch.open = true
}

// dropSent removes the first n messages from the queue and returns their total size in bytes.
func (in *input) dropSent(n int) (size int) {
	size = in.queued[n].off
	in.queued = slices.Delete(in.queued, 0, n)
	for i := range in.queued {
		in.queued[i].off -= size
	}
	in.queuedLen -= size
	return size
}

// requeue empties the queue without consuming the input, so that Client classifies the messages again. It is
// used when the session's state has changed since they were classified.
func (in *input) requeue(n *statements) {
	for i := len(in.queued) - 1; i >= 0; i-- {
		n.cancel(in.queued[i].changeSeq)
	}
	if len(in.queued) > 0 {
		in.clearQueue()
		in.batch = batch{}
	}
}
