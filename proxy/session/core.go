package session

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/pgwire"
)

// Slot is one of the two places that a session has for server connections.
type Slot uint8

// Primary takes everything. Standby takes only what is known to be a read.
const (
	None Slot = iota
	Primary
	Standby
)

// slots is the size of arrays that are indexed by Slot.
const numSlots = 3

// String returns the slot's name in scripts and logs.
func (s Slot) String() string { return [...]string{"none", "primary", "standby"}[s] }

// Bounds in bytes.
const (
	// maxQueued bounds how much of a batch is queued before it is routed, and how much replayLog keeps.
	maxQueued = 64 << 10
	// maxWhole is the largest server message that the core waits for as a whole.
	maxWholeMessage = 8 << 10
	// errorStart is how much of a longer ErrorResponse the core waits for. The first fields hold its
	// SQLSTATE.
	errorPrefixLen = 512
)

// MinBuffer is the size in bytes to which a driver must let its read buffer of the client grow. With a
// smaller one Client may make no progress.
const MinBuffer = maxQueued + pgwire.HeaderLen

// Core is the state of one session from the end of its startup to its end. It joins the parts. It is not safe for
// concurrent use.
type Core struct {
	env Env

	input      input    // what the client has sent and no server has
	router     router   // where that goes
	exchange   exchange // what the servers are answering
	statements statements
	settings   settings
	sequences  sequences
	rare       *rareState // noRareState for most sessions

	detached      []Detachment
	releasedCount int32    // so many of detached were there when the core has settled
	buffers       *buffers // those of input and exchange; nil: both are empty
	stalled       bool     // the next message waits for answers that are in flight
	phase         phase
	clientLeft    bool // it has ended the session by itself
}

// phase tells whether a session goes on.
type phase uint8

const (
	sessionOpen   phase = iota
	clientGone          // the session closes when everything in flight is answered
	sessionClosed       // it ends once the outputs are written
)

// ToClient is what the driver must write to the client after a call.
func (c *Core) ToClient() *Output { return c.exchange.output(None) }

// ToServer is what the driver must write to the server in that slot after a call.
func (c *Core) ToServer(slot Slot) *Output { return c.exchange.output(slot) }

// Closed reports that the session ends once the outputs are written.
func (c *Core) Closed() bool { return c.phase == sessionClosed }

// Attach puts a server connection into a slot.
func (c *Core) Attach(slot Slot, a Attachment) {
	s := c.exchange.attach(slot, a)
	if len(a.Restores) > 0 {
		c.settings.restoreLogin(a.Restores)
	}
	c.exchange.toClient(None, c.settings.reportDefaults(slot, a.Defaults))
	if !c.sequences.isNextUse(s.use) { // else the residue is that of another session
		s.residue, s.inherited = 0, s.inherited|s.residue
	}
	c.statements.forgetRejections()
	if c.router.requestedSlot() == slot {
		c.router.clearRequest()
	}
	if c.exchange.replayPending() && slot == Primary {
		c.listenOnOwnConn() // in front of what runs again
		c.sendReplay()
	}
	c.listenOnOwnConn()
}

// AttachFailed tells the core that it cannot have the connection it wants. raw is the ErrorResponse for
// the client if that was one to the primary. Where a standby cannot be had, the primary takes its
// place, or another standby while nothing may begin on the primary.
func (c *Core) AttachFailed(slot Slot, raw []byte) {
	c.router.clearRequest()
	switch {
	case slot == Primary && c.settings.ownListenRequired() && len(c.input.queued) == 0 && !c.exchange.replayPending(): // it was only to listen
		c.End(pinListen.lostError())
	case slot == Standby:
		if b := &c.input.batch; b.slot == Standby {
			b.slot, b.state, b.candidate = None, max(b.state, batchRoutable), ""
			b.connectFailures++
			b.readsOnPrimary = !c.router.isDraining() || b.connectFailures >= maxConnectFailures
		}
	case c.exchange.replayPending():
		c.exchange.failReplay(raw)
	default:
		c.exchange.failBatch(raw)
	}
	c.listenOnOwnConn()
}

// Settle is called when the core has got all that has come, before its outputs are written and its requests are met: it
// releases what the session does not need now. What Requests has told since the last call counts as done.
func (c *Core) Settle() {
	if c.releasedCount > 0 {
		c.detached = slices.Delete(c.detached, 0, int(c.releasedCount))
	}
	c.rare.listens.settle()
	c.releaseIdle()
	// Nothing of our own may have to be answered either before the connections can go back to the pool.
	answered := !c.awaitsProtocolError() && c.exchange.busy() == None && !c.exchange.replayPending() && c.exchange.conn(Primary).pending() == 0 &&
		(!c.exchange.pooled() || c.exchange.conn(Standby).pending() == 0)
	if c.phase == clientGone && answered {
		c.phase = sessionClosed
	}
	c.releaseBuffers()
	c.releasedCount = int32(len(c.detached))
}

// End sends the client an ErrorResponse and ends the session at once, whatever it does.
func (c *Core) End(raw []byte) {
	c.exchange.sendFinalError(raw)
	c.phase = sessionClosed
}

// InTransaction reports that a transaction block is open.
func (c *Core) InTransaction() bool {
	return c.exchange.status() != pgwire.TxIdle
}

// ClientGone tells the core that the client has sent Terminate or closed its side. What is in flight is
// still answered, as a server reads its input to the end.
func (c *Core) ClientGone() {
	c.clientLeft = c.clientLeft || c.phase == sessionOpen
	c.phase = max(c.phase, clientGone)
	if c.awaitsProtocolError() {
		return
	}
	if c.input.batch.open || c.input.body.left > 0 || c.exchange.conn(Primary).input == inputCopy || c.exchange.conn(Standby).input == inputCopy {
		c.phase = sessionClosed // a server waits for a message of which the rest will not come
	}
}

// awaitsProtocolError reports that the server has been sent what is no message. It answers with an
// error and ends the connection.
func (c *Core) awaitsProtocolError() bool {
	return c.input.malformed && len(c.input.queued) == 0 && c.exchange.conn(Primary).attached()
}

// Idle reports that nothing is in flight and no transaction is open.
func (c *Core) Idle() bool {
	return c.allAnswered() && !c.InTransaction() && !c.exchange.inStandbyTx() && !c.exchange.conn(Primary).unsynced && !c.rare.listens.defersReady()
}

// answeredAll reports that the client waits for nothing.
func (c *Core) allAnswered() bool {
	return !c.input.batch.open && len(c.input.queued) == 0 && c.input.body.left == 0 && !c.exchange.replayPending() && c.exchange.busy() == None
}

// Shutdown ends the session with an ErrorResponse if it is idle. Else it does nothing and returns
// false.
func (c *Core) Shutdown(raw []byte) bool {
	if !c.Idle() {
		return false
	}
	c.exchange.toClient(None, raw)
	c.phase = sessionClosed
	return true
}

// Busy returns the slot whose server owes answers to the client, None when neither does.
func (c *Core) Busy() Slot { return c.exchange.busy() }

// ownError returns an ErrorResponse of severity ERROR whose text says that it comes from pgproxy.
func proxyError(code, text string) []byte {
	return pgwire.AppendError(nil, pgwire.SeverityError, code, "pgproxy: "+text, "", "")
}

// rareState is state that few sessions ever need.
type rareState struct {
	listens       listenState
	shutdownCheck shutdownCheck
}

// noRareState stands for a rareState in which nothing is set. It is never written to.
var noRareState = &rareState{}

// writableRare returns the session's own rareState.
func (c *Core) writableRare() *rareState {
	if c.rare == noRareState {
		c.rare = &rareState{}
	}
	return c.rare
}
