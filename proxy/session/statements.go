package session

import (
	"slices"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// statement is a prepared statement of the session. These fields change after it is made: verdict,
// what a description tells, and parse of a statement that stands for a SHOW of pgproxy's own.
type statement struct {
	name    string
	version uint64 // identifies its text on the servers, among all that may meet there
	verdict *lb.Verdict
	schema  uint64 // Sharing.Schema of when the verdict was made
	// parse is the Parse message that prepares it on another server, with the types of its parameters
	// once they are known. nil: it was too large to keep, or the session has too many.
	parse []byte
	// sql is the text of the PREPARE that has made it; nil: a Parse has.
	sql []byte
	// shared is what it is called on the servers; nil: the same as in the session.
	shared *sharedStatement
	// result identifies the columns of its result, see description.
	result uint64
	config *configCalls // see setConfig
	// kept and unkept are its part in the counts of names.
	retainedBytes int
	unretained    bool
	// show is the SHOW command of pgproxy's own that it stands for; "": none.
	show string
	// lastValue: it asks for lastval and nothing else.
	lastValue bool
	// userTypes: its Parse gives a parameter a type of users. What the value means is for the schema to say.
	userTypes bool
}

// staleVersion is the version of statements that earlier sessions have left.
const staleVersion = ^uint64(0)

// nameOn returns the name on the servers of the statement that the session knows as name.
func (st *statement) nameOn(name string) string {
	if st != nil && st.shared != nil {
		return st.shared.name
	}
	return name
}

// sqlText returns the text in the Parse message.
func (st *statement) sqlText() []byte {
	if st == nil || len(st.parse) < pgwire.HeaderLen {
		return nil
	}
	_, rest, ok := pgwire.CString(st.parse[pgwire.HeaderLen:])
	if !ok {
		return nil
	}
	sql, _, _ := pgwire.CString(rest)
	return sql
}

// text returns the text of the Parse message or of the PREPARE, or nil if it was not kept.
func (st *statement) text() []byte {
	if st.sql != nil {
		return st.sql
	}
	return st.sqlText()
}

// setConfig returns what the calls of set_config in a text set. st is the prepared statement that has the text, or nil.
// It keeps the result, so that the text is not read again for each Execute.
func (st *statement) setConfig(env Env, sql []byte) ([]lb.ConfigChange, bool) {
	if st == nil {
		return env.SetConfig(sql)
	}
	if st.config == nil {
		st.config = new(configCalls)
		st.config.changes, st.config.ok = env.SetConfig(sql)
	}
	return st.config.changes, st.config.ok
}

// configCalls is a result of Env.SetConfig.
type configCalls struct {
	changes []lb.ConfigChange
	ok      bool
}

// executed returns the verdict on an Execute. For a PREPARE that is the verdict on the text behind AS.
func (st *statement) executed() *lb.Verdict {
	if st.sql == nil {
		return st.verdict
	}
	v := *st.verdict
	v.Effects &^= lb.EffectPrepare
	v.Name, v.Read, v.Quiet = "", v.Inner, v.InnerQuiet
	return &v
}

// statements has the prepared statements of the session by name, and what is on the way to change them.
type statements struct {
	env          Env
	schema       uint64      // Sharing.Schema, for verdicts that are made now
	parseKey     string      // settings.meaning
	store        *Statements // what sessions in transaction mode share; nil: the session keeps its connections until it ends
	perConn      int32       // statements that a server connection keeps
	versionsLeft int32       // versions left in the block that store has given; without one they need only be unique in the session

	rejections []rejection
	readOnly   bool // the session is read-only: none of its statements writes
	renames    bool // the batch runs SQL behind which names may stand for other statements than before it

	known      map[string]*statement
	unnamed    *statement
	spare      *statement   // memory of the unnamed statement before, for the next one; nil: none
	changeList *nameChanges // nil: there has been none
	versions   uint64
	seq        uint64 // of the last change

	retainedBytes int // memory of the named statements, in bytes
	unretained    int // statements that were too large to keep, the unnamed one included

	// portal and portals have the statements of the portals, for the effects of Execute.
	portal  *statement // of the unnamed portal
	portals map[string]*statement
}

func (n *statements) nextVersion() uint64 {
	if n.store != nil {
		if n.versionsLeft == 0 {
			n.versions, n.versionsLeft = n.store.nextBlock()-1, versionBlock
		}
		n.versionsLeft--
	}
	n.versions++
	return n.versions
}

// lookup returns the statement of that name as it will be when everything in flight has succeeded.
func (n *statements) lookup(name []byte) *statement { return n.lookupAt(name, n.seq) }

// lookupAt returns it as it will be behind the change seq.
func (n *statements) lookupAt(name []byte, seq uint64) *statement {
	if o := n.changeList.find(name, seq); o != nil {
		return o.st
	}
	if len(name) == 0 {
		return n.unnamed
	}
	return n.known[string(name)]
}

// unnamedBefore reports that a message in flight which was sent before that change prepares or closes the unnamed statement,
// and that no later one does.
func (n *statements) unnamedPendingBefore(seq uint64) bool {
	o := n.changeList.find(nil, n.seq)
	return o != nil && o.seq <= seq
}

// dropUnnamed notes that a simple query will drop the unnamed statement. It returns 0 if there is none.
func (n *statements) dropUnnamed() (seq uint64) {
	if n.lookup(nil) == nil {
		return 0
	}
	return n.change("", nil)
}

// change notes that a message of the client will bind name to st; nil: free it.
func (n *statements) change(name string, st *statement) (seq uint64) {
	n.seq++
	if n.changeList == nil {
		n.changeList = new(nameChanges)
	}
	n.changeList.add(n.seq, name, st)
	return n.seq
}

// confirm is called when the server has made the change.
func (n *statements) confirm(seq uint64) {
	if o, ok := n.cancel(seq); ok {
		n.set(o.name, o.st)
	}
}

// confirmNone is called when it has failed and left the name free.
func (n *statements) confirmDropped(seq uint64) {
	if o, ok := n.cancel(seq); ok {
		n.set(o.name, nil)
	}
}

// cancel is called when the change has failed or was skipped. It returns false if the change is not in flight.
func (n *statements) cancel(seq uint64) (o nameChange, ok bool) { return n.changeList.remove(seq) }

// maxKept bounds the memory of the session's named statements, in bytes.
const maxRetained = 8 << 20

// statementOverhead is the memory of a statement beside its text, in bytes.
const statementOverhead = 256

// room reports that a statement of that size may be kept.
func (n *statements) hasRoom(bytes int) bool {
	return n.retainedBytes+bytes+statementOverhead <= maxRetained
}

// countIn adds a statement to the counts, countOut takes it off.
func (n *statements) countIn(name string, st *statement) {
	switch {
	case st == nil:
	case st.parse == nil && st.sql == nil:
		st.unretained = true
		n.unretained++
	case name != "":
		st.retainedBytes = len(st.parse) + len(st.sql) + statementOverhead
		n.retainedBytes += st.retainedBytes
	}
}

func (n *statements) countOut(st *statement) {
	if st == nil {
		return
	}
	if st.unretained {
		n.unretained--
	}
	n.retainedBytes -= st.retainedBytes
	st.retainedBytes, st.unretained = 0, false
}

// set is called when a name is bound, or freed (st nil).
func (n *statements) set(name string, st *statement) {
	if name == "" {
		n.countOut(n.unnamed)
	} else {
		n.countOut(n.known[name])
	}
	n.countIn(name, st)
	switch {
	case name == "":
		if n.unnamed != nil && n.unnamed.show == "" {
			n.spare = n.unnamed
		}
		n.unnamed = st
	case st == nil:
		delete(n.known, name)
	default:
		if n.known == nil {
			n.known = make(map[string]*statement)
		}
		n.known[name] = st
	}
}

// clear removes all named statements.
func (n *statements) clear() {
	for _, st := range n.known {
		n.countOut(st)
	}
	clear(n.known)
}

func (n *statements) bindPortal(portal []byte, st *statement) {
	if len(portal) == 0 {
		n.portal = st
		return
	}
	if n.portals == nil {
		n.portals = make(map[string]*statement)
	}
	n.portals[string(portal)] = st
}

func (n *statements) ofPortal(portal []byte) *statement {
	if len(portal) == 0 {
		return n.portal
	}
	return n.portals[string(portal)]
}

func (n *statements) forgetPortals() {
	if len(n.portals) > 64 { // each later clear would pass over all its memory
		n.portals = nil
	}
	clear(n.portals)
}

// namedBy returns the names of the prepared statements that a text names.
func (n *statements) namedBy(v *lb.Verdict) (names []string) {
	if v.Name != "" {
		return []string{v.Name}
	}
	for _, name := range v.Named {
		if n.known[name] != nil {
			names = append(names, name)
		}
	}
	return names
}

// runsByName reports that the text runs the prepared statement by EXECUTE. Another one whose name is in the text may be
// impossible to prepare by now, which would fail the transaction.
func runsByName(v *lb.Verdict, name string) bool {
	_, found := slices.BinarySearch(v.Executes, name)
	return found
}

// executedBy returns the statement that a Query with EXECUTE runs, and its name. It returns nil if the
// text does not tell.
func (n *statements) executedBy(m *message) (*statement, string) {
	v := m.verdict
	if v.Effects&lb.EffectExecute == 0 || v.Name == "" || v.Statements != 1 {
		return nil, ""
	}
	return n.lookupAt([]byte(v.Name), m.seq), v.Name
}

// isRejected reports that the next use of the statement must fail.
func (n *statements) isRejected(st *statement) bool {
	return len(n.rejections) > 0 && slices.ContainsFunc(n.rejections, func(r rejection) bool { return r.st == st })
}

// takeRejection returns the error for the use of a rejected statement. The next use asks the server
// again.
func (n *statements) takeRejection(st *statement) []byte {
	for i, r := range n.rejections {
		if r.st == st {
			n.rejections = slices.Delete(n.rejections, i, i+1)
			return r.raw
		}
	}
	return changedResult()
}

// rejectQuery does what rejectStatement does, for a Query with EXECUTE.
func (n *statements) rejectQuery(m *message, e *pendingResponse) {
	if st, _ := n.executedBy(m); n.isRejected(st) {
		m.replacement = pgwire.AppendQuery(nil, "cached plan must not change result type")
		e.st, e.rejects = st, true
	}
}

// learnShared gives a statement that was just prepared the shared name for what it turned out to be.
func (n *statements) adoptDescription(s *server, e *pendingResponse, d description) {
	st := e.st
	m := s.names[e.name]
	if m != nil && m.undescribed == st {
		m.undescribed = nil
	}
	now := n.store.learn(st.shared, d, m != nil && !m.settingsDiffer)
	if now.version != st.version && m != nil && m.version == st.version {
		s.invalidate(e.name, st.version) // other sessions know something else by that name
	}
	st.shared, st.parse, st.version, st.result = now, now.parse, now.version, d.result
}

// statementFailed is called when a message e has failed that uses or prepares a statement. before: the
// batch that needs the statement has not begun.
func (n *statements) statementFailed(s *server, e *pendingResponse, before bool, body []byte) {
	switch st := e.st; {
	case st == nil:
	case e.reason == describeFirst && before: // the client's use of it fails in the same way
		n.rejections = append(n.rejections, rejection{st: st, raw: pgwire.AppendMessage(nil, pgwire.ErrorResponse, terminateError(body))})
	case st.shared != nil && isChangedResult(body):
		// It was prepared before a change of the schema. The next Parse of the text makes a new one.
		n.store.forget(st.shared)
		s.invalidate(st.shared.name, s.version(st.shared.name))
	}
}

// share has the session share its statements with others. perConn is the number of them that a connection keeps.
func (n *statements) setStore(store *Statements, perConn int) {
	n.store, n.perConn = store, int32(perConn)
}

// shares reports that.
func (n *statements) hasStore() bool { return n.store != nil }

// readUnder tells under what schema and settings the client's next texts are read.
func (n *statements) setParseContext(schema uint64, settings string) {
	n.schema, n.parseKey = schema, settings
}

// beginBatch is called before the first message of a batch is classified, when it is known what the names stand for. It returns
// lastChange.
func (n *statements) beginBatch() uint64 {
	n.renames = false
	return n.lastChange()
}

// lastChange identifies the last change of the session's names.
func (n *statements) lastChange() uint64 { return n.seq }

// keepsAll reports that all statements can be prepared again on another connection. parsed: the unnamed one does not count,
// because it is parsed for each use.
func (n *statements) allRetained(parsed bool) bool {
	return n.unretained == 0 || parsed && n.unretained == 1 && n.unnamed != nil && n.unnamed.unretained
}

// changes reports that a message in flight binds a name to the statement.
func (n *statements) pendingParse(st *statement) bool {
	for o := n.changeList.find([]byte(st.name), n.seq); o != nil; o = n.changeList.inFlight(o.prev, n.seq) {
		if o.st == st {
			return true
		}
	}
	return false
}

// sharedAs returns a statement that all sessions share, for a whole Parse message of our own.
func (n *statements) sharedAs(parse []byte, v *lb.Verdict) *statement {
	s := n.store.get(parse, n.parseKey)
	return &statement{verdict: v, shared: s, parse: s.parse, version: s.version}
}

// verdictOn returns the verdict on a text by the present catalog.
func (n *statements) verdictOn(sql []byte) *lb.Verdict { return n.env.Classify(sql) }

// forgetRejections has the next uses of rejected statements ask the server again.
func (n *statements) forgetRejections() { n.rejections = nil }
