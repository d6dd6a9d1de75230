package session

import (
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// Env is what the core asks of its surroundings. Its methods do not block.
type Env interface {
	// Classify returns the verdict on the text of a Query or a Parse.
	Classify(sql []byte) *lb.Verdict
	// SetConfig returns what the calls of set_config in a statement set, and false if the text does not
	// tell.
	SetConfig(sql []byte) ([]lb.ConfigChange, bool)
	// CheckReadOnly tells whether the primary may run a text for a read-only session.
	CheckReadOnly(sql []byte) ReadOnlyCheck
	// Yield reports that the session has had its share of the event loop's turn. Client then takes no more
	// messages, and the driver calls it again in the next turn.
	Yield() bool
	// Show returns the SELECT that yields the rows of one of pgproxy's SHOW commands.
	Show(name string) string
	// Choose picks the server of a read: the name of a standby, or "" for the primary. attached is the
	// backend in slot Standby, "" if there is none.
	Choose(attached string, hint lb.Target) string
	// LongPoolWait reports that a session with a connection to that standby ("": to none) would wait
	// for one to the primary for longer than a new sample takes.
	LongPoolWait(standby string) bool
	// Samples, Mark and RequestSample are those of package health's Sampler.
	Samples() *cluster.Samples
	Mark() uint64
	RequestSample()
	// ReadsOwnWrites reports that a standby must have replayed what the session has written and seen
	// before it answers. Else any standby will do.
	ReadsOwnWrites() bool
	// Sharing tells on what conditions connections go from one session to the next.
	Sharing() Sharing
	// HasWaiters reports that another session waits for a connection like the one in that slot.
	HasWaiters(slot Slot) bool
	// MonotonicReads reports that the primary must show all that a standby has shown before it answers
	// the same session.
	MonotonicReads() bool
	// KeepsListening reports that a session which listens survives the loss of its primary and listens
	// again on the next one. Else it ends.
	KeepsListening() bool
	// Synchronous reports that pgproxy has commits wait for a standby (failover.synchronous).
	Synchronous() bool
	// ParameterStatus is called for each ParameterStatus. own: the client is told of it.
	ParameterStatus(slot Slot, name, value []byte, own bool)
	// DenyOnStandby is called with a statement that was taken for a read and failed on a standby. It changes
	// Sharing.Schema, so that sessions which have prepared the statement classify it again.
	DenyOnStandby(sql []byte)
	// NotePrimaryOnly is called with the first query of a read-only transaction that a standby could
	// not finish. For a while IsPrimaryOnly reports transactions that begin with the same query.
	NotePrimaryOnly(first *lb.Verdict)
	IsPrimaryOnly(first *lb.Verdict) bool
	// NoteNoLastValue is called with a statement behind which the server could not tell lastval: its
	// sequence was not used, or the role may not read it. For a while HasNoLastValue reports the same
	// statement.
	NoteNoLastValue(v *lb.Verdict)
	HasNoLastValue(v *lb.Verdict) bool
	// CatalogReads counts the attempts to read the catalog, failed ones included.
	CatalogReads() uint64
	// CatalogChanged is called after a statement that may have changed functions or views. sql nil: its
	// text is not known.
	CatalogChanged(sql []byte)
	// CloseIdle is called before a statement that fails while others are connected to a database. It
	// closes the pool's idle connections.
	CloseIdle(slot Slot)
	// NoteWrites is called when statements that may write have been answered. tables are those whose
	// changes others can see now.
	NoteWrites(tables []lb.Tables)
	// ClockOff reports that the clock of that standby is off, so that it gets no statement that depends
	// on the time.
	ClockOff(standby string) bool
	// SetWritesInFlight is called when a statement that writes was sent to the primary. tables are all
	// that what is in flight may commit to; nil: nothing is in flight.
	SetWritesInFlight(tables []lb.Tables)
	// LastWrite returns the round of sampling that a standby must have replayed to have the last write
	// to these tables. 0: any standby has it.
	LastWrite(tables lb.Tables) uint64
	// Completed is called for each CommandComplete that the client gets, Failed for each ErrorResponse.
	Completed(slot Slot, tag []byte)
	Failed(slot Slot, fatal bool)
	// SuspectPrimary reports an error that may mean that the primary takes no writes. A client can provoke any error.
	SuspectPrimary()
	// Routed is called when a batch is sent, Answered when its ReadyForQuery has come.
	Routed(slot Slot)
	Answered(slot Slot)
}

// Attachment describes a server connection given to the session.
type Attachment struct {
	Backend string // its name in the configuration
	ID      uint64 // unique in the process; another one after a reconnect
	Uses    uint64 // sessions that have had it, this one included
	PID     uint32 // of its server process
	Name    string // application_name with which it was opened
	Fresh   bool   // no session has had it before
	// Writable: it is the primary's. For a read-only session it may be a standby's in slot Primary, too.
	Writable bool
	// Server identifies one run of the server, from its start to its end. 0: not known.
	Server uint64
	// Restores are settings that the session's login had and the login of this connection had not,
	// because the role or the database was altered in between. What the client sets goes before them.
	Restores []Setting
	// Defaults are the reported settings that each login like this one gets by now. nil: that is not known.
	Defaults []pgwire.Parameter
	// State is what earlier sessions have left in the connection. nil: it is as after its login.
	State *ConnState
}

// Setting is the name of a setting and its value.
type Setting struct{ Name, Value string }

// Detachment is a server connection that the session has released.
type Detachment struct {
	Slot Slot
	ReleaseState
	State *ConnState // for the Attachment of the next session, if the connection is not reset
}

// ReleaseState tells in what state a session leaves a server connection.
type ReleaseState struct {
	Disposal Disposal
	Clean    bool // DISCARD ALL would remove nothing that State does not tell of
	Tx       byte // transaction status of the last ReadyForQuery
}

// Disposal tells what is to become of a server connection that a session leaves.
type Disposal uint8

const (
	// Abandon closes it. What the server has not received yet must not run: the client was told that the
	// outcome is unknown, or nothing at all, and may have sent it again.
	Abandon Disposal = iota
	// Finish closes it, too. But the client has left by itself, and what it had sent before still runs.
	Finish
	// Reuse gives it back to the pool: nothing is in flight. A transaction may be open.
	Reuse
)

// Sharing tells the core on what conditions a server connection goes from one session to the next.
//
// A statement leaves its connection clean if its verdict says so and Proof has not changed between two
// moments: before the verdict was asked for, and when the next session gets the connection. Proof must
// not be read later than that, or it may be newer than the verdict.
//
// The guarantee: as far as was known no DDL has committed between the reading of the catalog and the
// hand-over. The server tells of DDL within about 1 ms of its commit. A connection that is handed over
// within that time may count as clean although its statement has run on the new schema.
type Sharing struct {
	// Proof changes with each change of the database's schema, which makes the proofs of older verdicts
	// void. No two schemas of a database have the same. 0: nothing is proven, because nobody would tell
	// of a change or the catalog is being read again.
	Proof uint64
	// Schema changes with everything that verdicts depend on: older ones may be wrong. It is never 0.
	Schema uint64
	lb.Traits
}
