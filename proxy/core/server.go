package core

import (
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// server holds the core's state for one server connection.
type server struct {
	slot    Slot
	out     *Output // bytes to write to this connection
	status  serverStatus
	warning Warning
	backend string
	// run changes whenever the PostgreSQL server restarts. If restarts cannot be detected, run is the
	// connection ID with the unknownRun bit set.
	run uint64
	pid uint32
	// writable is true if the server is the primary, or may be promoted at any moment.
	writable bool
	// defaultsReadOnly is true if the core has turned default_transaction_read_only on and has sent no client
	// message since.
	defaultsReadOnly bool
	loginAppName     string // application_name sent when the connection was opened
	params           serverParams
	use              connUse
	tx               byte // transaction status of the last ReadyForQuery

	conflict *lossError // the recovery conflict with which a standby is ending the connection, or nil

	responses     []pendingResponse // responses[head:] are pending, oldest first
	head          int
	clientPending int // number of pending responses that the client will see

	names map[string]*serverStatement // named statements, assuming that all messages in flight succeed
	// shared is the subset of names whose statements have pgproxy-generated names, which sessions share.
	shared map[string]*serverStatement
	// unshared is the number of prepared statements that must be closed before another session gets the
	// connection.
	unshared int
	hasCheck bool // see ConnState.HasCheck
	// parseSettingsDiffer is true if a setting that affects parsing, such as search_path, may have changed on
	// this connection and the session has not recorded the change yet.
	parseSettingsDiffer bool
	droppedSeen         uint32 // value of statements.dropped at the last call of closeDropped
	mostNames           int    // largest size of names at such a call
	uses                uint64 // counts uses of named statements, for LRU eviction
	unnamed             uint64 // version of the unnamed prepared statement (statement.version); 0 if there is none

	residue, inherited residue // kinds of state left by this session (residue) and by earlier ones (inherited)
	// proof is the schema version (Sharing.Proof) for which the first statement since the last reset was
	// classified. If the version has changed since, the connection may hold unexpected state and must be
	// reset.
	proof  uint64
	proven bool // the proof field is valid
	// path identifies the search_path under which PL/pgSQL functions may have been compiled on this
	// connection. It is "" if none were. See search_path.go.
	path          string
	inheritsTypes bool        // earlier sessions may have compiled functions here
	plans         cachedPlans // plans cached by PL/pgSQL functions; see plans.go
	// usedSequences is true if a statement that may use sequences has been sent since the last attempt to
	// release the connection.
	usedSequences bool
	lastvalCheck  lastvalCheck
	// movedPath is true if a statement in flight or in the open transaction may have changed search_path, so
	// that the value recorded for the session may be out of date.
	movedPath    bool
	sequenceUser *lb.Verdict     // last statement that probably used a sequence; nil once lastval is fetched
	settings     string          // key of the connection's current settings; see settings.key
	custom       map[string]bool // custom settings that any session has named on this connection
	// These fields track client_min_messages (see cancelled_wait.go). sendsWarnings is true if the setting is
	// known to let warnings through. hidesWarnings is true if the core lowered the setting, so the client
	// must not see the warnings. raisedToError is true if the SQL of the last batch appears to raise the
	// setting to error or higher. quietDefault is the last result of Env.PrimaryHidesWarnings.
	sendsWarnings, hidesWarnings, raisedToError, quietDefault bool

	// setupPending counts the unanswered internal queries that reset the connection or apply settings to it.
	// It is maintained only for the primary.
	setupPending int
	// describing counts the pending responses that the core needs in order to check a statement that it has
	// prepared again for changed result columns. Client messages that use prepared statements wait for them.
	describing int
	types      []byte // parameter types of the statement being described

	bytesLeft int  // remaining bytes of the server message being streamed
	dropping  bool // the message being streamed is discarded, not forwarded
	full      bool // too many responses are pending, so client messages must wait
	input     inputMode
	unsynced  bool // the server ignored a Sync during COPY and still waits for the end of the batch

	cleanliness cleanliness // whether the connection needs DISCARD ALL or must be closed
	writing     bool        // a statement that may write is in flight
	committed   bool        // a transaction has committed since the last call to Env.NoteWrites
	writes      []lb.Tables // tables written by the open transaction and the statements in flight
	// commitUnconfirmed is true if a commit's wait for a synchronous standby was canceled and the client has
	// not been told yet.
	commitUnconfirmed bool
	// openOutcome is the effect on the transaction of the batch that has been sent only in part.
	openOutcome txOutcome
	txState     txState // transaction state, updated by command tags between ReadyForQuery messages
	// prelude holds the statements of the open transaction, each followed by a zero byte, while it can still import a
	// snapshot (snapshots.go). Otherwise it is empty.
	prelude     []byte
	rollingBack bool // an internal ROLLBACK is in flight; the transaction counts as ended
}

// ConnState is the core's record of a pooled connection. It is passed from one session to the next.
type ConnState server

// serverStatus indicates whether a connection can be used.
type serverStatus uint8

const (
	serverGone    serverStatus = iota // the slot is empty, or the session has released the connection
	serverReady                       // the connection is usable
	serverEnding                      // the server sent FATAL or PANIC, or a setup query failed; the connection is closing
	serverRefused                     // the server failed to reset or apply settings, and ran nothing afterward
)

// cleanliness describes how much state the session has left in a connection. A higher value means more state,
// and the value never decreases while the session holds the connection.
type cleanliness uint8

const (
	connClean      cleanliness = iota // no state that DISCARD ALL would remove
	connResettable                    // state that DISCARD ALL removes
	connUnusable                      // state that cannot be removed; no other session may use the connection
)

// markDirty records that the session has left state of the given level in the connection. It never lowers the
// level.
func (s *server) markDirty(what cleanliness) { s.cleanliness = max(s.cleanliness, what) }

// attached reports whether the connection is currently in one of the session's slots.
func (s *server) attached() bool { return s.status != serverGone }

// inTx reports whether the connection is attached and inside a transaction block that has not been given up.
func (s *server) inTx() bool { return s.attached() && s.tx != pgwire.TxIdle && !s.rollingBack }

// inputMode describes how the server treats the messages that it receives.
type inputMode uint8

const (
	inputMessages inputMode = iota // the server executes messages normally
	inputCopy                      // the server is in COPY FROM STDIN and ignores Sync and Flush
	inputSkipped                   // the server skips messages after an error; no Sync has been sent yet
)

// pendingResponse describes the response that the core expects for one message sent to a server.
type pendingResponse struct {
	kind    byte    // type of the message sent; copyEnd for CopyDone and CopyFail
	hidden  bool    // the response is not forwarded to the client
	purpose purpose // why an internal message was sent
	// held marks the client's Bind of a prepared plain read. The core answers it after the hidden Bind and the guards.
	held bool
	// failed is true if the batch that this Query or Sync ends has returned an error.
	failed        bool
	replacesFlush bool   // the Sync was sent in place of the client's Flush
	renamed       uint16 // number of the statements in verdict.Renames that have completed
	// outcome is the effect on the transaction of the batch that this Query, FunctionCall or Sync ends.
	outcome txOutcome

	verdict *lb.Verdict // classification of the statement that a Query or Execute runs
	st      *statement  // statement of a Parse, Bind, Execute or Describe
	setter  *setter     // set if the Query or Execute runs a setter
	signal  *signalCall // set if the row of the Query or Execute permits a signal
	// auto is set for the messages of a plain read whose failure may cause a second try. The read uses this
	// statement in place of the unnamed one.
	auto *autoStatement
	// changeSeq identifies the change to the session's prepared statements that the response confirms. It is
	// 0 if there is none.
	changeSeq uint64
	name      string // statement name on the server; for purposeSetting, the SQL that was sent
	// prevVersion is the version of the statement that the server had under this name before the message. It
	// is restored if the message fails.
	prevVersion uint64
	// named is true if the message (Parse, Close or an internal PREPARE) creates or drops the prepared
	// statement given by the name field.
	named bool
	// settingsDiffer is true if a Parse prepares a shared statement while the settings that affect parsing,
	// such as search_path, differ from those that its shared name represents.
	settingsDiffer bool
	reason         describeReason // why the core describes the statement of a Parse or Describe
	portal         bool           // the Describe refers to a portal, and st is the portal's statement
	awaited        bool           // client messages wait for this response
	// rejects is true if the core sent a deliberately failing message, because the prepared statement st can
	// no longer be used.
	rejects bool
	timed   bool // the message ends a read whose end the proxy awaits
	// refused is set if the core sent a deliberately failing message in place of one that a read-only session
	// may not run.
	refused refusal
	// text is a copy of a Query's SQL. It is kept only if it is needed to track the query's effect on the
	// session.
	text []byte
}

// purpose is the reason why the core sent a message of its own, and determines how the response is handled.
// Client messages have purposeNone, even if their responses are hidden.
type purpose uint8

const (
	purposeNone             purpose = iota // the response needs no handling
	purposeSetting                         // apply one of the session's settings to the connection
	purposeReset                           // remove state that sessions have left
	purposeReport                          // fetch the value of a parameter that a deferred setting may have changed
	purposeDiscardSequences                // discard the sequence values of earlier sessions
	purposeDiscardPlans                    // discard the cached plans of earlier sessions
	purposeLastValue                       // fetch the session's lastval
	purposeState                           // fetch the session's pins and settings
	purposeFailTx                          // abort the open transaction
	purposeIsolation                       // check that a transaction that moved from a standby is READ COMMITTED
	purposeResume                          // repeat a statement that began or built a transaction
	purposeRollback                        // roll back a transaction that is leaving the standby
	purposeWarnings                        // lower client_min_messages for the session
	purposeLocalWarnings                   // lower client_min_messages for the open transaction
)

// setsUp reports whether p marks a setup query, which resets a connection or applies the session's settings
// to it. If such a query fails, later messages would run with the wrong settings or with another session's
// state.
func (p purpose) setsUp() bool { return p == purposeSetting || p == purposeReset || p == purposeReport }

// checksTx reports whether p marks a message that decides if the transaction on the primary can continue.
func (p purpose) checksTx() bool {
	return p == purposeFailTx || p == purposeIsolation || p == purposeResume
}

// unknownRun is a flag bit in server.run. It means that server restarts cannot be detected, so the other bits
// hold the connection ID instead.
const unknownRun = 1 << 63

// noServer is the placeholder for an empty slot. It must not be modified.
var noServer = &server{}

// beginUse initializes s for a new use by a session. It keeps the fields that describe state left by earlier
// sessions.
func (s *server) beginUse(slot Slot, a Attachment, out *Output) {
	*s = server{
		slot: slot, out: out, status: serverReady, backend: a.Backend, run: a.Server, pid: a.PID, writable: a.Writable, loginAppName: a.Name,
		use: connUse{a.ID, a.Uses}, tx: pgwire.TxIdle,
		names: s.names, shared: s.shared, uses: s.uses, settings: s.settings, custom: s.custom,
		sendsWarnings: s.sendsWarnings, hidesWarnings: s.hidesWarnings, quietDefault: s.quietDefault,
		residue: s.residue, inherited: s.inherited, proof: s.proof, proven: s.proven, path: s.path, inheritsTypes: s.path != "",
		plans:     cachedPlans{made: s.plans.made, inherited: s.plans.made, parseKey: s.plans.parseKey},
		responses: s.responses[:0], writes: s.writes[:0], hasCheck: s.hasCheck, params: serverParams{changed: s.params.changed[:0]}, prelude: s.prelude[:0],
	}
	if s.run == 0 {
		s.run = a.ID | unknownRun
	}
	if !a.Fresh {
		s.unnamed = staleVersion
	}
}

// copyEnd is the pendingResponse kind for CopyDone and CopyFail. The server sends no response to these
// messages.
const copyEnd byte = 'c'

// sqlText returns the query string of the statement being run, or nil if it was not kept.
func (e *pendingResponse) sqlText() []byte {
	if e.kind == pgwire.Query {
		return e.text
	}
	return e.st.sqlText()
}

func (s *server) pending() int { return len(s.responses) - s.head }

func (s *server) push(e pendingResponse) {
	if !e.hidden && e.kind != copyEnd {
		s.clientPending++
	}
	if e.awaited {
		s.describing++
	}
	if e.kind == pgwire.Query {
		s.unnamed = 0 // a simple query drops the unnamed statement
	}
	s.responses = append(s.responses, e)
}

// next returns the oldest pending response, or nil if there is none.
func (s *server) next() *pendingResponse {
	for s.head < len(s.responses) && s.responses[s.head].kind == copyEnd {
		s.dropNext()
	}
	if s.head == len(s.responses) {
		return nil
	}
	return &s.responses[s.head]
}

// pop removes and returns the oldest pending response.
func (s *server) pop() pendingResponse {
	e := s.responses[s.head]
	s.dropNext()
	return e
}

// dropNext is pop without the copy.
func (s *server) dropNext() {
	e := &s.responses[s.head]
	if !e.hidden && e.kind != copyEnd {
		s.clientPending--
	}
	if e.awaited {
		s.describing--
	}
	*e = pendingResponse{}
	s.head++
	switch {
	case s.head == len(s.responses):
		s.responses, s.head = s.responses[:0], 0
	case s.head >= 64 && 2*s.head >= len(s.responses): // compact the slice, because a busy pipeline may never drain
		n := copy(s.responses, s.responses[s.head:])
		clear(s.responses[n:])
		s.responses, s.head = s.responses[:n], 0
	}
	if s.full && s.pending() <= maxInFlight/2 {
		s.full = false
	}
}

// hideResponses hides all pending responses from the client.
func (s *server) hideResponses() {
	for i := s.head; i < len(s.responses); i++ {
		s.responses[i].hidden = true
		s.responses[i].changeSeq, s.responses[i].auto, s.responses[i].timed = 0, nil, false
	}
	s.clientPending = 0
}

// inject sends an internal message, whose response is hidden from the client.
func (s *server) inject(raw []byte, e pendingResponse) {
	e.hidden = true
	s.out.write(raw)
	s.push(e)
}

// injectQuery sends an internal Query, whose response is hidden from the client.
func (s *server) injectQuery(sql string, why purpose) {
	s.inject(pgwire.AppendQuery(nil, sql), pendingResponse{kind: pgwire.Query, purpose: why})
}

// injectSync sends an internal Sync, whose ReadyForQuery is hidden from the client.
func (s *server) injectSync() {
	s.inject(pgwire.AppendSync(nil), pendingResponse{kind: pgwire.Sync})
}

// dropToSync removes the pending responses up to the next Sync, because the standby skips those messages
// after an error. The messages will run again on the primary, so their changes to the session's prepared
// statements stay pending.
func (s *server) dropToSync() {
	if e := s.next(); e.kind == pgwire.Query {
		return
	}
	s.undoVersions()
	for e := s.next(); e != nil && e.kind != pgwire.Sync; e = s.next() {
		s.dropNext()
	}
	if s.pending() == 0 { // the server skips everything, even a Query, until it receives a Sync
		s.input = inputSkipped
	}
	s.redoVersions()
}

// idle reports whether the connection is usable and has nothing in flight.
func (s *server) idle() bool {
	return s.status == serverReady && s.pending() == 0 && s.bytesLeft == 0 && s.input == inputMessages && !s.unsynced
}
