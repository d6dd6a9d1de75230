package session

import (
	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// server is what the core knows of one server connection.
type server struct {
	slot    Slot
	out     *Output // output of its slot
	status  serverStatus
	backend string
	run     uint64 // identifies the run of the server, or the connection if that is not known
	pid     uint32
	// writable: it is the primary's.
	writable bool
	// defaultsReadOnly: the last message was the SET of defaultToReadOnly.
	defaultsReadOnly bool
	loginAppName     string // application_name with which it was opened
	use              connUse
	tx               byte // transaction status of the last ReadyForQuery

	responses     []pendingResponse // answers that it owes, oldest first; it starts at head
	head          int
	clientPending int // how many of them are for the client

	names    map[string]*serverStatement // named statements that it has once all in flight has succeeded
	shared   map[string]*serverStatement // those of them with a name that Statements has given
	unshared int                         // how many of them no other session may meet
	// parseSettingsDiffer: settings beyond those of the key have changed on which the meaning of a text
	// may depend that is parsed now.
	parseSettingsDiffer bool
	uses                uint64 // counts uses of named statements
	unnamed             uint64 // version of the unnamed statement; 0: none

	residue, inherited residue     // what this session has left there, and what earlier ones have
	proof              uint64      // Sharing.Proof of when the first statement was sent after the last reset
	proven             bool        // proof is set
	path               string      // the search_path for which functions were compiled, see paths.go; "": none were
	inheritsTypes      bool        // earlier sessions have had functions compiled
	plans              cachedPlans // what functions have left, see plans.go
	// wroteValues: a statement that may use sequences has run since the session was last about to
	// release the connection.
	usedSequences bool
	// movedPath: what is in flight or in the open transaction may have changed search_path, so that
	// settings.pathKey does not tell it.
	movedPath    bool
	sequenceUser *lb.Verdict     // last statement that seems to have used a sequence; nil: lastval is known
	settings     string          // key of the settings that it has, see settings
	custom       map[string]bool // custom settings that some session has named there
	// warns: it is known to send warnings. muted: only because its client_min_messages was lowered. raised: the last batch has
	// set that to error. See cancelled_wait.go.
	sendsWarnings, hidesWarnings, raisedToError bool

	setupPending int    // answers of the primary that are due to messages which set it up
	describing   int    // answers that are due to Describes for which the client's messages wait
	types        []byte // of the parameters of the statement that is being described

	bytesLeft int  // bytes to come of the message that is passing through
	dropping  bool // the client does not get them
	full      bool // see awaitsRoom
	input     inputMode
	unsynced  bool // it has ignored a Sync, so that the transaction of a COPY is still open

	cleanliness       cleanliness // what DISCARD ALL can do for the next session
	writing           bool        // a statement that may write is in flight
	committed         bool        // a transaction has ended since Env.NoteWrites was called last
	writes            []lb.Tables // tables that the open transaction and what is in flight write to
	commitUnconfirmed bool        // a commit did not wait for its standby to the end, and the client must be told
	openOutcome       txOutcome   // of a batch whose end was not sent yet
	txState           txState     // by the answers since the last ReadyForQuery
	rollingBack       bool        // a ROLLBACK of our own is in flight: the transaction counts as over
}

// ConnState is what the core knows of a pooled connection. It goes from one session to the next.
type ConnState server

// serverStatus tells whether a connection can be used.
type serverStatus uint8

const (
	serverGone    serverStatus = iota // the slot is empty, or the session has released the connection
	serverReady                       // it can be used
	serverEnding                      // an ErrorResponse FATAL or PANIC has come: the server closes it
	serverRefused                     // it has refused a message that sets it up, and has run nothing behind that
)

// cleanliness tells what the session has left in a connection. It only goes up.
type cleanliness uint8

const (
	connClean      cleanliness = iota // nothing that DISCARD ALL would remove
	connResettable                    // something that DISCARD ALL removes
	connUnusable                      // something that stays: the connection ends with the session
)

// leaves notes what a session leaves in the connection.
func (s *server) markDirty(what cleanliness) { s.cleanliness = max(s.cleanliness, what) }

// attached reports that the connection is in its slot.
func (s *server) attached() bool { return s.status != serverGone }

// inputMode tells what the server does with the messages that it gets.
type inputMode uint8

const (
	inputMessages inputMode = iota // it runs them
	inputCopy                      // COPY FROM STDIN reads them, and ignores Sync and Flush
	inputSkipped                   // it ignores them after an error, until a Sync that was not sent yet
)

// expect is an answer that a server owes.
type pendingResponse struct {
	kind          byte      // type of the message that it answers; copyEnd for CopyDone and CopyFail
	hidden        bool      // the client does not see it
	purpose       purpose   // with inject
	failed        bool      // Query, and Sync: an error has come
	replacesFlush bool      // Sync: see message
	outcome       txOutcome // Query, FunctionCall, Sync: of the batch that ends here

	verdict        *lb.Verdict    // Query, Execute
	st             *statement     // Parse, Bind, Execute, Describe
	changeSeq      uint64         // change of the session's names that the answer confirms
	named          bool           // Parse, Close, PREPARE of ours: it changes what name stands for on the server
	name           string         // of the statement on the server; of a purposeSetting the text that sets it
	prevVersion    uint64         // version that name had on the server before
	settingsDiffer bool           // Parse: see serverStatement
	reason         describeReason // Parse, Describe: why the statement is described
	portal         bool           // Describe: of a portal; st is what that runs
	awaited        bool           // messages of the client wait for it
	rejects        bool           // it fails because the statement is in Core.rejections
	refused        refusal        // it fails in the place of a refused message
	text           []byte         // Query: a copy, if needsText
}

// purpose tells what a message of our own is for, and so what follows from its answer. An answer for
// the client that was swallowed later has none.
type purpose uint8

const (
	purposeNone             purpose = iota // nothing follows from the answer
	purposeSetting                         // gives the connection a setting of the session, or its channels
	purposeReset                           // undoes what sessions have left
	purposeDiscardSequences                // discards the values of sequences of earlier sessions
	purposeDiscardPlans                    // discards the plans of earlier sessions
	purposeLastValue                       // queries the session's lastval
	purposeState                           // queries what pins the session, and its settings
	purposeFailTx                          // fails the transaction
	purposeIsolation                       // fails if all queries of the transaction see one snapshot
	purposeRollback                        // ends a transaction that goes on elsewhere
	purposeWarnings                        // lowers client_min_messages
	purposeLocalWarnings                   // does so for the open transaction
)

// setsUp reports a message without which those behind it would run under other settings, or on what
// others have left.
func (p purpose) setsUp() bool { return p == purposeSetting || p == purposeReset }

// unknownRun marks a value of server.run that identifies a connection.
const unknownRun = 1 << 63

// noServer stands in an empty slot. It is never written to.
var noServer = &server{}

// lease begins a session's use of the connection. It keeps what is known of what earlier sessions have
// left.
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

// copyEnd is the kind of an expect for CopyDone and CopyFail. No answer comes for these.
const copyEnd byte = 'c'

// sqlText returns the text of the statement that is run, nil if it was not kept.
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
		s.unnamed = 0 // the server drops it
	}
	s.responses = append(s.responses, e)
}

// next returns the oldest answer that is due, nil if there is none.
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
	case s.head >= 64 && 2*s.head >= len(s.responses): // a pipeline may never be empty: move the rest to the start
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

// swallow hides all answers that are still due from the client.
func (s *server) hideResponses() {
	for i := s.head; i < len(s.responses); i++ {
		s.responses[i].hidden = true
		s.responses[i].changeSeq = 0
	}
	s.clientPending = 0
}

// inject sends a message of our own. The client does not see the answer.
func (s *server) inject(raw []byte, e pendingResponse) {
	e.hidden = true
	s.out.write(raw)
	s.push(e)
}

// injectQuery sends a Query of our own.
func (s *server) injectQuery(sql string, why purpose) {
	s.inject(pgwire.AppendQuery(nil, sql), pendingResponse{kind: pgwire.Query, purpose: why})
}

// injectSync ends a batch of our own.
func (s *server) injectSync() {
	s.inject(pgwire.AppendSync(nil), pendingResponse{kind: pgwire.Sync})
}

// dropOwed removes the answers up to Sync, as skipOwed does. The session's names change with the
// answers of the primary.
func (s *server) dropToSync() {
	if e := s.next(); e.kind == pgwire.Query {
		return
	}
	s.undoVersions()
	for e := s.next(); e != nil && e.kind != pgwire.Sync; e = s.next() {
		s.pop()
	}
	if s.pending() == 0 { // a Query behind the error has not ended the batch
		s.input = inputSkipped
	}
	s.redoVersions()
}

// idle reports that nothing is in flight on the connection.
func (s *server) idle() bool {
	return s.status == serverReady && s.pending() == 0 && s.bytesLeft == 0 && s.input == inputMessages && !s.unsynced
}
