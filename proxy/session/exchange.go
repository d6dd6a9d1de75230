package session

import "github.com/pgproxy/pgproxy/internal/pgwire"

// exchange is what the servers are answering: what each of them was sent, what the client has had of the answers, and what is
// needed to run it again elsewhere. What becomes of that when a server is lost is in lost_statements.go.
type exchange struct {
	env        Env
	settings   *settings
	statements *statements
	sequences  *sequences
	input      *input

	server [numSlots]*server // noServer in an empty slot
	out    [numSlots]Output  // for the client (None), and for the servers
	replay replayBuffer

	readOnlyTx      standbyTransaction
	inFlightEffect  batchEffect // by the batches in flight
	readOnlySession readOnlySession
	txCheckPending  bool // whether its transaction on the primary can go on is being asked
	partialReply    Slot // the slot of which the client has a part of a message; None: neither

	reportedPID uint32     // the process id that the client was told; 0: its server's
	sharing     Sharing    // as it was when the last batch was classified
	cold        *coldState // noColdState for most sessions
}

// coldState is state that few sessions ever need.
type coldState struct {
	lostTx   lostTx
	retimed  retimedTx
	long     *longStatement // the long statement that is passing through; nil: none
	deferred []byte         // messages for the client that wait for the end of partialReply
}

// noColdState stands for a coldState in which nothing is set. It is never written to.
var noColdState = &coldState{}

// writableCold returns the session's own coldState.
func (x *exchange) writableCold() *coldState {
	if x.cold == noColdState {
		x.cold = &coldState{}
	}
	return x.cold
}

// begin notes how the session begins.
func (x *exchange) begin(s *Start) {
	x.reportedPID, x.readOnlySession.on = s.PID, s.ReadOnly
	if s.ReadOnly {
		x.statements.refuseWrites()
	}
}

// attach puts a connection into a slot.
func (x *exchange) attach(slot Slot, a Attachment) *server {
	s := (*server)(a.State)
	if s == nil {
		s = &server{}
	}
	if s.settings == "" {
		s.settings = x.settings.loginSettings(a.Name)
	}
	s.beginUse(slot, a, &x.out[slot])
	x.server[slot] = s
	return s
}

// conn returns the connection in that slot, or noServer.
func (x *exchange) conn(slot Slot) *server { return x.server[slot] }

// output is what the peer in that slot gets; None: the client.
func (x *exchange) output(slot Slot) *Output { return &x.out[slot] }

// inStandbyTx reports that a read-only transaction is open on the standby.
func (x *exchange) inStandbyTx() bool { return x.readOnlyTx.open }

// standbyTx returns what is known of that transaction.
func (x *exchange) standbyTx() *standbyTransaction { return &x.readOnlyTx }

// isUndecided reports that it is being asked whether the transaction on the primary can go on.
func (x *exchange) awaitsTxCheck() bool { return x.txCheckPending }

// refusesWrites reports a read-only session.
func (x *exchange) refusesWrites() bool { return x.readOnlySession.on }

// inLostTx reports that the client has not ended a transaction yet that was lost with its server.
func (x *exchange) inLostTx() bool { return x.cold.lostTx.open() }

// sharedUnder notes under what conditions the next batch is classified. shares returns them.
func (x *exchange) setSharing(s Sharing)   { x.sharing = s }
func (x *exchange) batchSharing() *Sharing { return &x.sharing }

// lastError tells the client why the session ends, unless it has a part of a message: the error would stand inside of that.
func (x *exchange) sendFinalError(raw []byte) {
	if x.partialReply == None {
		x.toClient(None, raw)
	}
}

// busy returns the slot whose server owes answers to the client, None when neither does. At most one does.
func (x *exchange) busy() Slot {
	switch {
	case x.server[Primary].clientPending > 0:
		return Primary
	case x.server[Standby].clientPending > 0:
		return Standby
	}
	return None
}

// txSlot returns the slot whose server is inside a transaction block.
func (x *exchange) txSlot() Slot {
	for _, slot := range []Slot{Primary, Standby} {
		if s := x.server[slot]; s.attached() && s.tx != pgwire.TxIdle && !s.rollingBack {
			return slot
		}
	}
	return None
}

// toClient writes whole messages to the client. They wait if the client has a part of a message of
// another slot than from.
func (x *exchange) toClient(from Slot, b []byte) {
	if x.partialReply != None && x.partialReply != from {
		cold := x.writableCold()
		cold.deferred = append(cold.deferred, b...)
		return
	}
	x.out[None].write(b)
}

// status returns the transaction status for a ReadyForQuery of our own.
func (x *exchange) status() byte {
	if x.cold.lostTx.failed() {
		return pgwire.TxFailed
	}
	if slot := x.txSlot(); slot != None {
		return x.server[slot].tx
	}
	return pgwire.TxIdle
}

// sendReady ends an answer of our own.
func (x *exchange) sendReady() { x.toClient(None, pgwire.AppendReadyForQuery(nil, x.status())) }

// pooled reports that the session is in transaction mode.
func (x *exchange) pooled() bool { return x.statements.hasStore() }
