package session

import (
	"github.com/pgproxy/pgproxy/lb"
)

// batch is what the client sends up to Sync or the end of a simple query, and where it goes.
type batch struct {
	open  bool // its end was not classified yet
	state batchState
	slot  Slot // None: not known yet

	queriesChannels bool   // it may ask the server to what the session listens,
	queriesPrepared bool   // and which statements the session has prepared
	leavesState     bool   // something that was sent of it may leave something in the session
	startSeq        uint64 // names.seq when its first message was classified

	primaryReason string // what of its first statement that may be no read needs the primary; "" nobody has said
	kind          batchKind
	fitsStandbyTx bool // a read-only transaction on a standby can run all of it
	execute       bool // it has Bind, Execute or Query
	large         bool // it is too large to be queued or repeated
	flushed       bool // a standby has answered its start, up to a Flush, and keeps its connection for the rest

	hint               lb.Target
	needsData          bool  // something in it needs data
	visibilityFailures uint8 // how often the primary has lacked what a standby has shown, see monotonicRead
	readsOnPrimary     bool  // no standby takes its reads
	connectFailures    uint8 // connections to standbys that could not be had

	failure []byte // the client gets this error instead, since its transaction cannot go on; nil: none
	// writesRound is the round of sampling that a standby must have replayed for the batch's reads, see
	// writesSeen. InFlight: that must be looked up.
	writesRound uint64
	candidate   string // standby that is chosen, but not known to have caught up
	// standbyRun is the run of the standby for which the batch was routed a second time.
	standbyRun uint64
}

// maxRefused is how many connections to standbys are tried for a batch while nothing may begin on the
// primary. All standbys may refuse.
const maxConnectFailures = 8

// batchKind tells what a batch asks of its server. It only goes up with its messages.
type batchKind uint8

const (
	batchNeutral batchKind = iota // nothing yet: it has at most Sync, Flush, Close, Execute, or Describe of a portal
	batchShows                    // one of pgproxy's own SHOW commands, which any server can run
	batchReads                    // a read
	batchBegins                   // BEGIN READ ONLY
	batchWrites                   // something that may be no read
)

// batchState tells how far a batch has come. It only goes up. A batch that the primary has begun never goes to a standby.
type batchState uint8

const (
	batchCollecting batchState = iota // messages are queued until it is known where they may go
	batchRoutable                     // the queued messages decide where it goes
	batchOnStandby                    // a standby has got bytes of it, the primary has not
	batchOnPrimary                    // the primary has got bytes of it
)

// begun reports that the server of its slot has got bytes of the batch.
func (b *batch) begun() bool { return b.state >= batchOnStandby }

// reopen is called when the server in that slot ignores what it gets up to a Sync that it has not got. A Query behind the
// message that has failed is ignored, too, so that it has ended no batch.
func (b *batch) reopen(slot Slot) {
	if b.begun() {
		return
	}
	b.open, b.slot, b.state = true, slot, batchOnPrimary
	if slot == Standby {
		b.state = batchOnStandby
	}
}
