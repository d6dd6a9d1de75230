package core

import (
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// Env is the interface through which the core queries and notifies the rest of the proxy. Its methods must
// not block.
type Env interface {
	// Classify analyzes the SQL of a Query or Parse message. The result tells whether it is a read and how it
	// affects the session.
	Classify(sql []byte) *lb.Verdict
	// SetConfig returns the settings that the statement's set_config calls change. It returns false if they
	// cannot be determined from the query string.
	SetConfig(sql []byte) ([]lb.ConfigChange, bool)
	// CheckReadOnly determines whether the primary may run a query string for a read-only session.
	CheckReadOnly(sql []byte) ReadOnlyCheck
	// Yield reports whether the session has used up its share of the current event loop iteration. If so,
	// Client stops consuming messages, and the proxy calls it again in the next iteration.
	Yield() bool
	// Show returns a SELECT statement that produces the rows of one of pgproxy's SHOW commands.
	Show(name string) string
	// Choose selects the server for a read. It returns the name of a standby, or "" for the primary. attached
	// names the standby that the session is using, or is "" if there is none.
	Choose(attached string, hint lb.Target) string
	// LongPoolWait reports whether acquiring a primary connection would take longer than taking a new sample
	// of WAL positions. standby names the standby that the session uses, or is "" if there is none.
	LongPoolWait(standby string) bool
	// Samples returns the latest WAL position samples, Mark returns the current sampling round, and
	// RequestSample asks for a new sample. See Sampler in package health.
	Samples() *cluster.Samples
	Mark() uint64
	RequestSample()
	// ReadsOwnWrites reports whether a standby must have replayed everything that the session has written or
	// seen before it serves a read. If false, the session's earlier statements do not restrict the choice of
	// a standby.
	ReadsOwnWrites() bool
	// ReadsAllWrites reports whether a read must see every commit that preceded it, from any source. LastWrite
	// then names a new sampling round for each read. A read must wait for that round, or no read would ever run
	// on a standby.
	ReadsAllWrites() bool
	// Sharing returns the current schema version and the properties of the database (lb.Traits). They decide
	// whether a connection must be reset before another session uses it.
	Sharing() Sharing
	// HasWaiters reports whether another session is waiting for a pooled connection and could use the one in
	// slot.
	HasWaiters(slot Slot) bool
	// MonotonicReads reports whether all commits that a session saw on a standby must be visible on the
	// primary before the primary serves that session.
	MonotonicReads() bool
	// KeepsListening reports whether a session that ran LISTEN survives the loss of the primary and listens
	// again on the new one. If false, the session ends.
	KeepsListening() bool
	// Synchronous reports whether pgproxy makes commits wait for a standby (failover.synchronous).
	Synchronous() bool
	// ParameterStatus is called when a server reports the value of a parameter. own is true if the message is
	// passed on to the client.
	ParameterStatus(slot Slot, name, value []byte, own bool)
	// DenyOnStandby is called with a statement that was classified as a read but failed on a standby. It
	// changes Sharing.Schema, so that sessions that have prepared the statement classify it again.
	DenyOnStandby(sql []byte)
	// NotePrimaryOnly is called with the first query of a read-only transaction that a standby could not
	// finish. For a limited time, IsPrimaryOnly then returns true for that query.
	NotePrimaryOnly(first *lb.Verdict)
	IsPrimaryOnly(first *lb.Verdict) bool
	// NoteNoLastValue is called with a statement after which lastval() failed, because the statement used no
	// sequence or the role may not read the sequence. For a limited time, HasNoLastValue then returns true
	// for that statement.
	NoteNoLastValue(v *lb.Verdict)
	HasNoLastValue(v *lb.Verdict) bool
	// CatalogReads returns the number of attempts to read the catalog, including failed ones.
	CatalogReads() uint64
	// CatalogChanged is called after a statement that may have changed functions or views. sql is nil if the
	// query string is unknown.
	CatalogChanged(sql []byte)
	// CloseIdle closes the pool's idle connections. It is called before a statement, such as DROP DATABASE,
	// that fails while other connections to a database exist. A Vacater can ignore the call.
	CloseIdle(slot Slot)
	// NoteWrites is called when statements that may write have completed, and for a notification. tables lists the
	// tables whose changes are now visible to other sessions.
	NoteWrites(tables []lb.Tables)
	// ClockOff reports whether the standby's clock is skewed. Statements that depend on the current time are
	// not sent to such a standby.
	ClockOff(standby string) bool
	// SetWritesInFlight is called after a write is sent to the primary. tables lists all tables to which the
	// statements in flight may commit changes. It is called with nil when no write is in flight anymore.
	SetWritesInFlight(tables []lb.Tables)
	// LastWrite returns the round of WAL position sampling that a standby must have replayed to see the last
	// write to these tables. It returns 0 if every standby qualifies, and InFlight if the read must wait for
	// a write that has not completed.
	LastWrite(tables lb.Tables) uint64
	// Completed is called for each CommandComplete sent to the client, and Failed for each ErrorResponse.
	Completed(slot Slot, tag []byte)
	Failed(slot Slot, fatal bool)
	// SuspectPrimary is called for an error that may mean that the primary cannot accept writes. It is only a
	// hint, because a client can provoke any error.
	SuspectPrimary()
	// Routed is called when a batch is assigned to a slot. Answered is called when the batch's ReadyForQuery
	// arrives.
	Routed(slot Slot)
	Answered(slot Slot)
}

// Attachment describes a server connection given to the session.
type Attachment struct {
	Backend string // name of the server in the configuration
	ID      uint64 // connection ID, unique within the process; changes on reconnect
	Uses    uint64 // number of times the connection was acquired, including this one
	PID     uint32 // process ID of the PostgreSQL backend
	Name    string // application_name sent when the connection was opened
	Fresh   bool   // no session has used the connection before
	// Writable is true if the server is the primary. A read-only session may hold a standby connection in the
	// Primary slot.
	Writable bool
	// Server is an ID that changes whenever the PostgreSQL server restarts. It is 0 if unknown.
	Server uint64
	// Restores lists settings that the session got at login but this connection did not, because ALTER ROLE
	// or ALTER DATABASE ran in between. The core applies them to the connection, unless the client has set
	// its own values.
	Restores []Setting
	// Defaults lists the ParameterStatus values that this server currently reports to a new login like the
	// session's. It is nil if they are unknown.
	Defaults []pgwire.Parameter
	// State describes the state that earlier sessions left in the connection. It is nil if the connection is
	// unchanged since its login.
	State *ConnState
}

// Setting is a configuration parameter and its value.
type Setting struct{ Name, Value string }

// Detachment is a server connection that the session has released.
type Detachment struct {
	Slot Slot
	ReleaseState
	// State is to be passed to the next session in Attachment.State, unless the connection is reset.
	State *ConnState
}

// ReleaseState describes the state in which a session leaves a server connection.
type ReleaseState struct {
	Disposal Disposal
	// Clean is true if the connection needs no DISCARD ALL. Any state that remains in it is recorded in
	// Detachment.State, so the next session can deal with it.
	Clean bool
	Tx    byte // transaction status of the last ReadyForQuery
}

// Disposal specifies what the caller must do with a server connection that a session has released.
type Disposal uint8

const (
	// Abandon closes the connection and drops the messages that the server has not received yet. They must
	// not run, because the client got an error or no response for them and may have sent them again.
	Abandon Disposal = iota
	// Finish closes the connection, but lets the server run the messages already sent, because the client
	// disconnected on its own.
	Finish
	// Reuse returns the connection to the pool. No message is in flight, but a transaction may be open.
	Reuse
)

// Sharing holds the facts that decide whether a server connection can pass to the next session without a
// reset.
//
// The classifier may prove that a statement leaves no state, but the proof holds for only one version of the
// schema. The connection therefore counts as clean only if Proof has the same value before the statement is
// classified and when the next session acquires the connection. The first value must not be read after
// classification, because it could then be newer than the proof.
//
// This guarantees that, as far as pgproxy knew, no DDL committed between reading the catalog and handing over
// the connection. The server reports DDL within about 1 ms of its commit. A connection handed over within
// that time may count as clean even though its statement ran on the new schema.
type Sharing struct {
	// Proof identifies the version of the database schema. What the classifier has proven about a statement
	// holds only for that version. Proof changes with every schema change, and a value is never reused for a
	// database. It is 0 if nothing can be proven, because schema changes would go unreported or the catalog
	// is being reloaded.
	Proof uint64
	// Schema changes whenever any input to statement classification changes, which means that earlier results
	// may be wrong. It is never 0.
	Schema uint64
	lb.Traits
}
