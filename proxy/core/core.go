package core

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// Slot identifies one of the two server connections that a session can hold.
type Slot uint8

// The Primary slot can run any statement. The Standby slot runs reads, and transactions that have only read.
const (
	None Slot = iota
	Primary
	Standby
)

// numSlots is the length of arrays that are indexed by Slot.
const numSlots = 3

// String returns the slot's name as used in test scripts and log messages.
func (s Slot) String() string { return [...]string{"none", "primary", "standby"}[s] }

// Size limits, in bytes.
const (
	// maxQueued limits how much of a batch is queued before it is routed. It also limits the size of the
	// replay buffer.
	maxQueued = 64 << 10
	// maxWholeMessage is the size up to which the core waits for a complete message. Larger messages are
	// forwarded in pieces. A higher limit applies to the messages that the core must inspect as a whole, such
	// as Query and RowDescription (see wholeMessageLimit and classifyNext).
	maxWholeMessage = 8 << 10
	// errorPrefixLen is how many bytes of a server message the core waits for if the message is too large to
	// wait for in full. They hold the first fields of an ErrorResponse, which include the SQLSTATE.
	errorPrefixLen = 512
)

// MinBuffer is the size in bytes to which the caller must let its client read buffer grow. With a smaller
// buffer, [Core.Client] may make no progress.
const MinBuffer = maxQueued + pgwire.HeaderLen

// Core holds the state of one client session, from the end of the startup phase until the session ends. It is
// not safe for concurrent use.
type Core struct {
	env Env

	input      input    // client messages not yet sent to a server
	router     router   // chooses the server for the queued messages
	exchange   exchange // messages in flight and their pending responses
	statements statements
	settings   settings
	sequences  sequences
	// rare points to the shared, read-only noRareState until writableRare allocates a private one.
	rare *rareState

	// buffers is message storage borrowed from bufferPool. An idle session has none.
	buffers *buffers

	detached []Detachment
	// releasedCount is the number of entries at the start of detached that Requests reports to the caller.
	// Settle sets it, and the next Settle removes those entries.
	releasedCount int32
	// stalled is true if Core.Client stopped consuming input, either to wait for pending responses or to let
	// other sessions use the event loop.
	stalled    bool
	phase      phase
	clientLeft bool // the client itself ended the session
}

// phase is the stage of a session's life cycle.
type phase uint8

const (
	sessionOpen   phase = iota
	clientGone          // the session closes after all pending responses arrive
	sessionClosed       // the session ends after its outputs are written
)

// ToClient returns the output that the caller must write to the client after each call into the core.
func (c *Core) ToClient() *Output { return c.exchange.output(None) }

// ToServer returns the output that the caller must write to the server connection in slot after each call
// into the core.
func (c *Core) ToServer(slot Slot) *Output { return c.exchange.output(slot) }

// Closed reports whether the session is over. The caller must still write the remaining outputs.
func (c *Core) Closed() bool { return c.phase == sessionClosed }

// Attach gives the session a server connection for slot.
func (c *Core) Attach(slot Slot, a Attachment) {
	s := c.exchange.attach(slot, a)
	c.settings.beginParams(s, &a)
	if len(a.Restores) > 0 {
		c.settings.restoreLogin(a.Restores)
	}
	c.exchange.toClient(None, c.settings.reportDefaults(slot, a.Defaults))
	// Decide who owns the state that earlier statements may have left in the connection (residue). It is this
	// session's only if the connection ran the session's last write and no other session has used it since.
	// Otherwise it counts as inherited from another session.
	if !c.sequences.isNextUse(s.use) {
		s.residue, s.inherited = 0, s.inherited|s.residue
	}
	c.statements.forgetRejections()
	if c.router.requestedSlot() == slot {
		c.router.clearRequest()
	}
	if c.exchange.replayPending() && slot == Primary {
		c.listenOnOwnConn() // restore the LISTEN channels before the interrupted batches run again
		c.sendReplay()
	}
	c.listenOnOwnConn()
}

// AttachFailed informs the core that the requested connection could not be acquired. If slot is Primary, raw
// is the ErrorResponse to send to the client. If slot is Standby, the batch goes to the primary instead.
// While the primary accepts no new work (SetDraining), the core first tries a standby again, up to
// maxConnectFailures attempts in all.
func (c *Core) AttachFailed(slot Slot, raw []byte) {
	c.router.clearRequest()
	switch {
	case slot == Primary && c.settings.ownListenRequired() && len(c.input.queued) == 0 && !c.exchange.replayPending():
		// The connection was requested only to run LISTEN again. Without it the client would miss
		// notifications, so end the session.
		c.End(pinListen.lostError())
	case slot == Standby:
		if b := &c.input.batch; b.slot == Standby {
			b.standbyFailed(c.router.isDraining())
		}
	case c.exchange.replayPending():
		c.exchange.failReplay(raw)
	case !c.answerQueuedCommands(raw):
		c.exchange.failBatch(raw)
	}
	c.listenOnOwnConn()
}

// Settle releases the connections and buffers that the session does not currently need. The caller must call
// it after passing in all available input, and before writing the outputs and handling Requests. Settle
// assumes that the caller has handled the requests that followed the previous Settle.
func (c *Core) Settle() {
	if c.releasedCount > 0 {
		c.detached = slices.Delete(c.detached, 0, int(c.releasedCount))
	}
	c.rare.listens.settle()
	c.releaseIdle()
	// A session whose client has left closes only after all responses have arrived. This includes the
	// responses to internal messages, because the connections cannot return to the pool before then.
	answered := !c.awaitsProtocolError() && c.exchange.busy() == None && !c.exchange.replayPending() && c.exchange.conn(Primary).pending() == 0 &&
		(!c.exchange.pooled() || c.exchange.conn(Standby).pending() == 0)
	if c.phase == clientGone && answered {
		c.phase = sessionClosed
	}
	c.releaseBuffers()
	c.releasedCount = int32(len(c.detached))
}

// End sends the ErrorResponse raw to the client and ends the session immediately, even if a statement is
// running. The error is omitted if the client has received only part of a server message.
func (c *Core) End(raw []byte) {
	c.exchange.sendFinalError(raw)
	c.phase = sessionClosed
}

// InTransaction reports whether a transaction block is open.
func (c *Core) InTransaction() bool {
	return c.exchange.status() != pgwire.TxIdle
}

// ClientGone informs the core that the client has sent Terminate or closed its side of the connection.
// Complete batches in flight still receive their responses, because PostgreSQL also processes its input to
// the end. If the client left in the middle of a batch, a message or a COPY, the session closes immediately.
func (c *Core) ClientGone() {
	c.clientLeft = c.clientLeft || c.phase == sessionOpen
	c.phase = max(c.phase, clientGone)
	if c.awaitsProtocolError() {
		return
	}
	if c.input.batch.open || c.input.body.left > 0 || c.exchange.conn(Primary).input == inputCopy || c.exchange.conn(Standby).input == inputCopy {
		c.phase = sessionClosed // the server would wait forever for more input
	}
}

// awaitsProtocolError reports whether malformed client input has been sent to the primary. The primary will
// respond with an error and close the connection.
func (c *Core) awaitsProtocolError() bool {
	return c.input.malformed && len(c.input.queued) == 0 && c.exchange.conn(Primary).attached()
}

// Idle reports whether the client has no request in progress and no open transaction.
func (c *Core) Idle() bool {
	return c.allAnswered() && !c.InTransaction() && !c.exchange.inStandbyTx() && !c.exchange.conn(Primary).unsynced && !c.rare.listens.defersReady()
}

// allAnswered reports whether the client has no unfinished batch, no queued message and no pending server
// response.
func (c *Core) allAnswered() bool {
	return !c.input.batch.open && len(c.input.queued) == 0 && c.input.body.left == 0 && !c.exchange.replayPending() && c.exchange.busy() == None
}

// Shutdown ends an idle session with the ErrorResponse raw. If the session is not idle, it does nothing and
// returns false.
func (c *Core) Shutdown(raw []byte) bool {
	if !c.Idle() {
		return false
	}
	c.exchange.toClient(None, raw)
	c.phase = sessionClosed
	return true
}

// Busy returns the slot from which the client awaits responses, or None.
func (c *Core) Busy() Slot { return c.exchange.busy() }

// WorkingSlot returns the slot whose server runs the client's statement or has its open transaction, or None.
func (c *Core) WorkingSlot() Slot {
	switch busy, tx := c.exchange.busy(), c.exchange.txSlot(); {
	case busy != None:
		return busy
	case tx != None:
		return tx
	case c.ClientOnPrimary(): // a pipeline without Sync
		return Primary
	}
	return None
}

// proxyError returns an ErrorResponse of severity ERROR whose message begins with "pgproxy: ".
func proxyError(code, text string) []byte {
	return pgwire.AppendError(nil, pgwire.SeverityError, code, "pgproxy: "+text, "", "")
}

// rareState holds the fields of Core that few sessions need. It is allocated on first write.
type rareState struct {
	listens       listenState
	shutdownCheck shutdownCheck
	signal        *signalCall // the call that is being sent, or nil
	snapshotOn    string      // see batch.imports
}

// noRareState is the empty rareState that sessions share. It must not be modified.
var noRareState = &rareState{}

// writableRare returns the session's own rareState, allocating it if necessary.
func (c *Core) writableRare() *rareState {
	if c.rare == noRareState {
		c.rare = &rareState{}
	}
	return c.rare
}
