package session

import (
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// server holds the core's state for one server connection.
type server struct {
	slot    Slot
	out     *Output // bytes to write to this connection
	status  serverStatus
	backend string
	run     uint64 // ID of the server run, or of the connection if the run is unknown
	pid     uint32
	// writable is true if the server is the primary, or may be promoted at any moment.
	writable bool
	// defaultsReadOnly is true if no client message has been sent since the SET from defaultToReadOnly.
	defaultsReadOnly bool
	loginAppName     string // application_name sent when the connection was opened
	use              connUse
	tx               byte // transaction status of the last ReadyForQuery

	responses     []pendingResponse // responses[head:] are pending, oldest first
	head          int
	clientPending int // number of pending responses that the client will see

	names    map[string]*serverStatement // named statements, assuming that all messages in flight succeed
	shared   map[string]*serverStatement // the entries of names that were named by Statements
	unshared int                         // number of statements that must be closed before release
	// parseSettingsDiffer is true if a setting that affects parsing may have changed in a way that the
	// session's parse key does not reflect yet.
	parseSettingsDiffer bool
	uses                uint64 // counts uses of named statements, for LRU eviction
	unnamed             uint64 // version of the unnamed statement; 0 if there is none

	residue, inherited residue // state left by this session and by earlier sessions
	proof              uint64  // Sharing.Proof for the first statement since the last reset
	proven             bool    // the proof field is valid
	// path is the key of the search_path under which functions were compiled, or "" if none were. See
	// search_path.go.
	path          string
	inheritsTypes bool        // earlier sessions may have compiled functions here
	plans         cachedPlans // plans cached by PL/pgSQL functions; see plans.go
	// usedSequences is true if a statement that may use sequences has been sent since the last attempt to
	// release the connection.
	usedSequences bool
	// movedPath is true if a statement in flight or in the open transaction may have changed search_path, so
	// that settings.pathKey may be out of date.
	movedPath    bool
	sequenceUser *lb.Verdict     // last statement that probably used a sequence; nil once lastval is fetched
	settings     string          // key of the connection's current settings; see settings.key
	custom       map[string]bool // custom settings that any session has named on this connection
	// sendsWarnings is true if client_min_messages is known to let warnings through. hidesWarnings is true if
	// that is only because the core lowered the setting. raisedToError is true if the last batch set it to
	// error or higher. See cancelled_wait.go.
	sendsWarnings, hidesWarnings, raisedToError bool

	setupPending int    // number of unanswered setup queries; used on the primary only
	describing   int    // pending responses for internal Describes that block client messages
	types        []byte // parameter types of the statement being described

	bytesLeft int  // remaining bytes of the server message being streamed
	dropping  bool // the message being streamed is discarded, not forwarded
	full      bool // the pipeline is full; see awaitsPipelineRoom
	input     inputMode
	unsynced  bool // the server ignored a Sync during COPY, so its transaction is open

	cleanliness cleanliness // whether the connection needs DISCARD ALL or must be closed
	writing     bool        // a statement that may write is in flight
	committed   bool        // a transaction committed since the last call to Env.NoteWrites
	writes      []lb.Tables // tables written by the open transaction and the statements in flight
	// commitUnconfirmed is true if a commit's wait for a synchronous standby was canceled and the client has
	// not been told yet.
	commitUnconfirmed bool
	openOutcome       txOutcome // outcome of the batch whose last message has not been sent yet
	txState           txState   // transaction state, updated by command tags between ReadyForQuery messages
	rollingBack       bool      // an internal ROLLBACK is in flight; the transaction counts as ended
}

// ConnState is the core's record of a pooled connection. It is passed from one session to the next.
type ConnState server

// serverStatus indicates whether a connection can be used.
type serverStatus uint8

const (
	serverGone    serverStatus = iota // the slot is empty, or the session has released the connection
	serverReady                       // the connection is usable
	serverEnding                      // the server sent FATAL or PANIC and will close the connection
	serverRefused                     // the server rejected a setup query and ran nothing after it
)

// cleanliness describes how much state the session has left in a connection. It only increases.
type cleanliness uint8

const (
	connClean      cleanliness = iota // no state that DISCARD ALL would remove
	connResettable                    // state that DISCARD ALL removes
	connUnusable                      // state that cannot be removed; no other session may use the connection
)

// markDirty raises the connection's cleanliness level to at least what.
func (s *server) markDirty(what cleanliness) { s.cleanliness = max(s.cleanliness, what) }

// attached reports whether the connection is currently in one of the session's slots.
func (s *server) attached() bool { return s.status != serverGone }

// inputMode describes how the server treats the messages that it receives.
type inputMode uint8

const (
	inputMessages inputMode = iota // the server executes messages normally
	inputCopy                      // the server is in COPY FROM STDIN and ignores Sync and Flush
	inputSkipped                   // the server skips messages after an error; no Sync has been sent yet
)

// pendingResponse describes the response that the core expects for one message sent to a server.
type pendingResponse struct {
	kind          byte      // type of the message sent; copyEnd for CopyDone and CopyFail
	hidden        bool      // the response is not forwarded to the client
	purpose       purpose   // why an internal message was sent
	failed        bool      // for Query and Sync, the batch has returned an error
	replacesFlush bool      // the Sync was sent in place of the client's Flush
	outcome       txOutcome // for Query, FunctionCall and Sync, the outcome of the batch

	verdict        *lb.Verdict    // verdict for a Query or Execute
	st             *statement     // statement of a Parse, Bind, Execute or Describe
	changeSeq      uint64         // the nameChange that the response confirms; 0 if none
	named          bool           // the Parse, Close or internal PREPARE creates or drops the statement name
	name           string         // statement name on the server; for purposeSetting, the SQL that was sent
	prevVersion    uint64         // version that the server had under name before the message
	settingsDiffer bool           // for Parse, the value for serverStatement.settingsDiffer
	reason         describeReason // why the core describes the statement of a Parse or Describe
	portal         bool           // the Describe refers to a portal, and st is the portal's statement
	awaited        bool           // client messages wait for this response
	rejects        bool           // the message is meant to fail because st is in statements.rejections
	refused        refusal        // the message is meant to fail in place of a refused client message
	text           []byte         // copy of the query string of a Query, if needsText is true
}

// purpose is the reason for an internal message, and determines how its response is handled. A client message
// whose response was hidden later has purposeNone.
type purpose uint8

const (
	purposeNone             purpose = iota // the response needs no handling
	purposeSetting                         // apply one of the session's settings to the connection
	purposeReset                           // remove state that sessions have left
	purposeDiscardSequences                // discard the sequence values of earlier sessions
	purposeDiscardPlans                    // discard the cached plans of earlier sessions
	purposeLastValue                       // fetch the session's lastval
	purposeState                           // fetch the session's pins and settings
	purposeFailTx                          // abort the open transaction
	purposeIsolation                       // fail if the transaction is REPEATABLE READ or SERIALIZABLE
	purposeRollback                        // roll back a transaction that is leaving the standby
	purposeWarnings                        // lower client_min_messages for the session
	purposeLocalWarnings                   // lower client_min_messages for the open transaction
)

// setsUp reports whether p marks a setup query. If a setup query fails, later messages would run with the
// wrong settings or with another session's state.
func (p purpose) setsUp() bool { return p == purposeSetting || p == purposeReset }

// unknownRun is set in server.run if the value is a connection ID, because the server run is unknown.
const unknownRun = 1 << 63

// noServer is the placeholder for an empty slot. It must not be modified.
var noServer = &server{}

// beginUse initializes s for a new use by a session. It keeps the fields that describe state left by earlier
// sessions.
func (s *server) beginUse(slot Slot, a Attachment, out *Output) {
	*s = server{
		slot: slot, out: out, status: serverReady, backend: a.Backend, run: a.Server, pid: a.PID, writable: a.Writable, loginAppName: a.Name,
		use: connUse{a.ID, a.Uses}, tx: pgwire.TxIdle,
		names: s.names, shared: s.shared, uses: s.uses, settings: s.settings, custom: s.custom, sendsWarnings: s.sendsWarnings, hidesWarnings: s.hidesWarnings,
		residue: s.residue, inherited: s.inherited, proof: s.proof, proven: s.proven, path: s.path, inheritsTypes: s.path != "",
		plans:     cachedPlans{made: s.plans.made, inherited: s.plans.made, parseKey: s.plans.parseKey},
		responses: s.responses[:0], writes: s.writes[:0],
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
		s.pop()
	}
	if s.head == len(s.responses) {
		return nil
	}
	return &s.responses[s.head]
}

func (s *server) pop() pendingResponse {
	e := s.responses[s.head]
	s.responses[s.head] = pendingResponse{}
	s.head++
	switch {
	case s.head == len(s.responses):
		s.responses, s.head = s.responses[:0], 0
	case s.head >= 64 && 2*s.head >= len(s.responses): // compact the slice, because a busy pipeline may never drain
		n := copy(s.responses, s.responses[s.head:])
		clear(s.responses[n:])
		s.responses, s.head = s.responses[:n], 0
	}
	if !e.hidden && e.kind != copyEnd {
		s.clientPending--
	}
	if e.awaited {
		s.describing--
	}
	if s.full && s.pending() <= maxInFlight/2 {
		s.full = false
	}
	return e
}

// hideResponses hides all pending responses from the client.
func (s *server) hideResponses() {
	for i := s.head; i < len(s.responses); i++ {
		s.responses[i].hidden = true
		s.responses[i].changeSeq = 0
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

// dropToSync removes the pending responses up to the next Sync after an error on a standby. Unlike
// skipToSync, it does not cancel changes to the session's prepared statements, because the primary's
// responses will decide them.
func (s *server) dropToSync() {
	if e := s.next(); e.kind == pgwire.Query {
		return
	}
	s.undoVersions()
	for e := s.next(); e != nil && e.kind != pgwire.Sync; e = s.next() {
		s.pop()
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
