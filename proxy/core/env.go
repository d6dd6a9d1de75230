package core

import (
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/postgres/signalsql"
	"github.com/pgproxy/pgproxy/internal/routing"
	"github.com/pgproxy/pgproxy/lb"
)

// Env is the interface through which the core queries and notifies the rest of the proxy. All of its methods are
// required, so that tests run the same core as the product. They must not block.
type Env interface {
	Classifier
	Balancer
	Consistency
	Preparation
	Member
	Monitor
}

// Classifier tells the core what a statement does, and learns from the statements that have run.
type Classifier interface {
	// Classify analyzes the SQL of a Query or Parse message. The result tells whether it is a read and how it
	// affects the session.
	Classify(sql []byte) *lb.Verdict
	// SetConfig returns the settings that the statement's set_config calls change. It returns false if they
	// cannot be determined from the query string.
	SetConfig(sql []byte) ([]lb.ConfigChange, bool)
	// Assignments and SettingsRead call the functions of package lb with the session's lexical settings.
	Assignments(sql []byte) []lb.Assignment
	SettingsRead(sql []byte) ([]lb.SettingRead, bool)
	// CheckReadOnly determines whether the primary may run a query string for a read-only session.
	CheckReadOnly(sql []byte) ReadOnlyCheck
	// Sharing returns the current schema version and the properties of the database (lb.Traits). They decide
	// whether a connection must be reset before another session uses it.
	Sharing() Sharing
	// CatalogReads returns the number of attempts to read the catalog, including failed ones.
	CatalogReads() uint64
	// CatalogChanged is called after a statement that may have changed functions or views. sql is nil if the
	// query string is unknown.
	CatalogChanged(sql []byte)
	// ParameterStatus is called when a server reports the value of a parameter. own is true if the message is
	// passed on to the client.
	ParameterStatus(slot Slot, name, value []byte, own bool)
	// DenyOnStandby is called with a statement that was classified as a read but failed on a standby. It
	// changes Sharing.Schema, so that sessions that have prepared the statement classify it again.
	DenyOnStandby(sql []byte)
	// NoteNoLastValue is called with a statement after which lastval() failed, because the statement used no
	// sequence or the role may not read the sequence. For a limited time, HasNoLastValue then returns true
	// for that statement.
	NoteNoLastValue(v *lb.Verdict)
	HasNoLastValue(v *lb.Verdict) bool
}

// Balancer decides which servers may run the reads and transactions of the session.
type Balancer interface {
	// Choose selects the server for a read. It returns the name of a standby, or "" for the primary. attached
	// names the standby that the session is using, or is "" if there is none.
	Choose(attached string, hint lb.Target) string
	// WhyPrimary returns the reason why Choose has returned the primary.
	WhyPrimary() routing.Reason
	// LongPoolWait reports whether acquiring a primary connection would take longer than taking a new sample
	// of WAL positions. standby names the standby that the session uses, or is "" if there is none.
	LongPoolWait(standby string) bool
	// ClockOff reports whether the standby's clock is skewed. Statements that depend on the current time are
	// not sent to such a standby.
	ClockOff(standby string) bool
	// HostDifferences returns the standbys whose hosts differ from the primary's.
	HostDifferences() lb.HostDifferences
	// LeavesServer is called with what a message of a read-only session may use, and with the session's time zone, while
	// Sharing.HostsDiffer is true. It reports whether the session needs another server for it.
	LeavesServer(uses lb.HostData, zone string) bool
	// EmptyByDefault reports whether health checks find the custom setting undefined or empty on the primary and on every
	// standby that may run a read. standby names the one that the session holds, or is "".
	EmptyByDefault(name, standby string) bool
	// SharesReadOnlyDefault reports whether the primary probably has the default_transaction_read_only that the standby
	// has just reported.
	SharesReadOnlyDefault(standby string, on bool) bool
	// AvoidStandby keeps Choose from returning the standby to this session for a short time.
	AvoidStandby(standby string)
	// NoteExport records that the session's open transaction has exported a snapshot on the named server. It returns false
	// if another server has a snapshot with that identifier.
	NoteExport(id, backend string) bool
	// SnapshotServer returns the server of a snapshot that a session has exported. It returns "" if the snapshot is unknown
	// or the session may not use that server now, and for the primary unless the session is read-only.
	SnapshotServer(id string) string
	// BackendIndex returns the position of a server in the list of backends.
	BackendIndex(backend string) int
	// PrimaryAbsent reports whether the proxy has no primary.
	PrimaryAbsent() bool
	// Readers returns the standbys that take the session's reads. Without a primary to fall back on, a read may use any
	// of them that is known to have the writes that it must see.
	Readers() []string
	// BalancesSnapshots reports whether a read-only REPEATABLE READ transaction may start on a standby although its BEGIN
	// has no hint.
	BalancesSnapshots() bool
	// BalancesTx reports whether the transaction that begins now may read before it begins on the primary. namesLevel
	// is true if its BEGIN asks for READ COMMITTED, so that the session's default isolation level does not matter.
	BalancesTx(namesLevel bool) bool
	// DefaultsToReadCommitted reports whether the session's statements outside a transaction are READ COMMITTED.
	DefaultsToReadCommitted() bool
	// NotePrimaryOnly is called with the first query of a read-only transaction that a standby could not
	// finish. For a limited time, IsPrimaryOnly then returns true for that query.
	NotePrimaryOnly(first *lb.Verdict)
	IsPrimaryOnly(first *lb.Verdict) bool
	// StartTxClock is called when a transaction that may move has begun. It is never called before the client's BEGIN
	// has completed, so TxAge does not exceed the time that a server would have counted.
	StartTxClock()
	// TxAge returns the time since the last call of StartTxClock.
	TxAge() time.Duration
}

// Consistency tells the core which writes a read must see, and how far the standbys have replayed them.
type Consistency interface {
	// ReadsOwnWrites reports whether a standby must have replayed everything that the session has written or
	// seen before it serves a read. If false, the session's earlier statements do not restrict the choice of
	// a standby.
	ReadsOwnWrites() bool
	// ReadsAllWrites reports whether a read must see every commit that preceded it, from any source. LastWrite
	// then names a new sampling round for each read. A read must wait for that round, or no read would ever run
	// on a standby.
	ReadsAllWrites() bool
	// ReadsFollowWrites reports whether the session writes on the primary, and its reads always see those writes.
	ReadsFollowWrites() bool
	// MonotonicReads reports whether all commits that a session saw on a standby must be visible on the
	// primary before the primary serves that session.
	MonotonicReads() bool
	// Synchronous reports whether pgproxy makes commits wait for a standby (failover.synchronous).
	Synchronous() bool
	// PrimaryHidesWarnings reports whether the primary's configuration sets client_min_messages to error.
	PrimaryHidesWarnings() bool
	// Samples returns the latest WAL position samples, Mark returns the current sampling round, and
	// RequestSample asks for samples until the standby has reached the round, which may be InFlight. See Sampler in package health.
	Samples() *cluster.Samples
	Mark() uint64
	RequestSample(standby string, round uint64)
	// NoteWrites is called when statements that may write have completed, and for a notification. tables lists the
	// tables whose changes are now visible to other sessions.
	NoteWrites(tables []lb.Tables)
	// SetWritesInFlight is called after a write is sent to the primary. tables lists all tables to which the
	// statements in flight may commit changes. It is called with nil when no write is in flight anymore.
	SetWritesInFlight(tables []lb.Tables)
	// LastWrite returns the round of WAL position sampling that a standby must have replayed to see the last
	// write to these tables. It returns 0 if every standby qualifies, and InFlight if the read must wait for
	// a write that has not completed.
	LastWrite(tables lb.Tables) uint64
	// SchemaRound returns the round of WAL position sampling that includes the last known change of the schema or of roles.
	SchemaRound() uint64
}

// Preparation decides which plain reads a session prepares (auto_prepare.go, constants.go). It
// counts them, and times them to find statements that are slower when they are prepared.
type Preparation interface {
	// PrepareTerms is called for each batch that may be a plain read.
	PrepareTerms() (PrepareMode, PrepareTerms)
	// ShouldPrepare is called for a plain read that its server connection has not prepared. hash is a
	// checksum of the statement.
	ShouldPrepare(hash uint32, sql []byte) bool
	// Guards returns the guards for a statement that is about to be prepared, or false if it cannot be guarded.
	Guards(sql []byte, byKey bool) (lb.Guards, bool)
	// NoteRead is called with the way in which a plain read runs.
	NoteRead(hash uint32, run ReadRun)
	// ReplacesConstants reports whether a rule of pool.prepare covers the session's simple queries.
	ReplacesConstants() bool
	// FindParameters sets found.List to the constants of a plain read that are to become parameters. It returns false
	// if the query must run unchanged.
	FindParameters(sql []byte, byKey bool, found *lb.Constants) bool
	// NoteParameters is called with the number of constants that were replaced in a query that runs prepared.
	NoteParameters(n int)
	// NoteUnfit is called under rule 8 of auto_prepare.go. ShouldPrepare must then refuse the hash while
	// Sharing.Schema is schema.
	NoteUnfit(hash uint32, schema uint64)
	// BeginRead is called before a plain read is sent that could use a prepared statement. It returns false if the read
	// must run as the client sent it. first is storage for the timer that lasts as long as the connection's statement.
	// The timer may use it only during this call and the matching call of EndRead.
	BeginRead(hash uint32, first *[5]time.Duration) (prepared bool)
	// BeginKeyedRead takes the place of BeginRead for a read by key. spent counts the executions of the connection's
	// statement. EndRead adds to it if the read was slow.
	BeginKeyedRead(first *[5]time.Duration, spent *int)
	// EndRead is called at most once for the last call of these two, when the server has ended that read. It is not called
	// if the connection is lost. timedOut is true if a timeout or a cancel request has ended the read.
	EndRead(timedOut bool)
}

// Member stands for the pgproxy process, whose event loops and pools the session shares with other sessions.
type Member interface {
	// Yield reports whether the session has used up its share of the current event loop iteration. If so,
	// Client stops consuming messages, and the proxy calls it again in the next iteration.
	Yield() bool
	// Show returns a SELECT statement that produces the rows of one of pgproxy's SHOW commands.
	Show(name string) string
	// HasWaiters reports whether another session is waiting for a pooled connection and could use the one in
	// slot.
	HasWaiters(slot Slot) bool
	// KeepsListening reports whether a session that ran LISTEN survives the loss of the primary and listens
	// again on the new one. If false, the session ends.
	KeepsListening() bool
	// Vacate closes the connections that would disturb a statement such as DROP DATABASE. It is called before a statement
	// whose verdict has Vacates runs on the primary, and must not retain its arguments.
	Vacate(sql []byte, parameters [][]byte)
	// Vacating reports whether the statement must still wait. The proxy calls Core.Client when that changes.
	Vacating() bool
	// FindSignalTarget looks for the session that call names. It calls found once, now or later, serialized with the calls
	// into the core. target is nil if the call needs no change. deliver sends the signal without blocking, and may be nil.
	FindSignalTarget(call signalsql.Call, found func(target *signalsql.Target, deliver func()))
}

// Monitor receives the events that feed the metrics and the health checks. The core expects no answer.
type Monitor interface {
	// Routed is called when a batch is assigned to a slot. Answered is called when the batch's ReadyForQuery
	// arrives.
	Routed(slot Slot)
	Answered(slot Slot)
	// Completed is called for each CommandComplete sent to the client, and Failed for each error of a server.
	Completed(slot Slot, tag []byte)
	Failed(slot Slot, fatal bool)
	// SentError is called once for each ErrorResponse that the client gets, whether it is a server's or the core's own.
	SentError()
	// CountRead is called once for each read, when it is first sent to a server. example is the read, or the
	// statement that took its transaction to the primary. preparation is routing.None if the reason depends on
	// the configuration of pool.prepare.
	CountRead(read, example *lb.Verdict, route, preparation routing.Reason)
	// CountConflict is called when a recovery conflict on the named standby fails a client's statement or transaction.
	CountConflict(standby string)
	// TxLeftStandby is called when a transaction that may write has ended on its standby, or moves to the primary.
	TxLeftStandby(moved bool)
	// TxEndedUnopened is called when a transaction has ended that no server has seen.
	TxEndedUnopened()
	// SuspectPrimary is called for an error that may mean that the primary cannot accept writes. It is only a
	// hint, because a client can provoke any error.
	SuspectPrimary()
	// StandbyDamaged is called with a standby's error that shows damaged data (XX001 or XX002), unless the primary has
	// returned such an error for the same batch.
	StandbyDamaged(backend, message string)
	// PrimaryDamaged is called with such an error of the primary.
	PrimaryDamaged(message string)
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
	// Params lists the ParameterStatus values of the connection's login, and must not be modified while the session
	// holds it. ChangedParams lists the current values that differ from them. The core does not retain that slice.
	Params, ChangedParams []pgwire.Parameter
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
	// HostsDiffer is true if Env.HostDifferences has a standby (host_data.go).
	HostsDiffer bool
}
