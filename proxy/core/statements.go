package core

import (
	"slices"

	"github.com/jackc/pgerrcode"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// statement is one of the session's prepared statements. It is updated when it is classified again, when a
// server describes it, and when the query behind one of pgproxy's SHOW commands is regenerated.
type statement struct {
	name string
	// version identifies the statement's definition. A server that has the same version under the statement's
	// name need not prepare it again.
	version uint64
	verdict *lb.Verdict
	schema  uint64 // schema version (Sharing.Schema) for which the verdict was computed
	// parse is the Parse message that prepares the statement on another connection. It includes the parameter
	// types after they are known. It is nil if the message was too large to retain or would exceed
	// maxRetained.
	parse []byte
	// sql is the PREPARE command that created the statement. It is nil if a Parse message created the
	// statement or the command was not retained.
	sql []byte
	// shared is the statement's entry in the store that sessions share, which gives its name on the servers.
	// If shared is nil, the servers use the client's name.
	shared *sharedStatement
	// result is the hash of the statement's result columns, or 0 if they are unknown. See resultOf.
	result uint64
	ranAs  *description    // see adoptDescription
	config *configCalls    // cached list of the settings that the statement's set_config calls change
	inText *settingsInText // nil until it is needed
	// retainedBytes and unretained record what this statement has added to the session's totals of the same
	// names (in type statements), so that the same amounts can be subtracted when it is removed.
	retainedBytes int
	unretained    bool
	// show is the name of the pgproxy SHOW command that the statement implements, or "".
	show string
	// lastValue is true if the statement consists only of SELECT lastval().
	lastValue bool
	// userTypes is true if the Parse message declares a parameter of a user-defined type. The meaning of such
	// a value depends on the schema.
	userTypes bool
}

// staleVersion is a statement version that matches none of the session's statements. It marks a statement on
// a server that must not be reused, such as one left by an earlier session.
const staleVersion = ^uint64(0)

// nameOn returns the server-side name of the statement that the client calls name.
func (st *statement) nameOn(name string) string {
	if st != nil && st.shared != nil {
		return st.shared.name
	}
	return name
}

// sqlText returns the query string in the statement's Parse message, or nil if the message was not retained.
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

// text returns the statement's PREPARE command or the query string of its Parse message. It returns nil if
// neither was retained.
func (st *statement) text() []byte {
	if st.sql != nil {
		return st.sql
	}
	return st.sqlText()
}

// setConfig returns the settings that the set_config calls in sql change. st is the prepared statement for
// sql, or nil. The result is cached in st, so that sql is not parsed again for each Execute.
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

// configCalls is a cached result of Env.SetConfig.
type configCalls struct {
	changes []lb.ConfigChange
	ok      bool
}

// executed returns the classification that applies when the statement is executed. For a statement created by
// PREPARE, that is the classification of the query after AS.
func (st *statement) executed() *lb.Verdict {
	if st.sql == nil {
		return st.verdict
	}
	v := *st.verdict
	v.Effects &^= lb.EffectPrepare
	v.Name, v.Read, v.Quiet = "", v.Inner, v.InnerQuiet
	return &v
}

// statements holds the session's prepared statements by name, and the unconfirmed changes to them.
type statements struct {
	env      Env
	settings *settings
	schema   uint64      // current schema version, recorded in newly classified statements
	store    *Statements // statements shared in transaction mode; nil in session mode
	perConn  int32       // maximum number of statements with pgproxy's names per server connection
	// versionsLeft is the number of statement versions (see statement.version) that the session has reserved
	// from store and not used yet. In session mode there is no store, and versions only need to be unique
	// within the session.
	versionsLeft int32

	rejections []rejection
	readOnly   bool // the session is read-only, so none of its statements can write
	hasAuto    bool // in session mode, the core has prepared a statement for a plain read
	renaming   renaming
	dropped    uint32 // counts the named statements that the session has dropped; may wrap (closed_statements.go)

	known      map[string]*statement
	unnamed    *statement
	spare      *statement   // previous unnamed statement, kept to reuse its memory; may be nil
	changeList *nameChanges // unconfirmed changes; nil until the first change
	versions   uint64
	seq        uint64 // sequence number of the last change to a prepared statement

	retainedBytes int // memory used by the named statements, in bytes
	unretained    int // number of statements too large to retain, including the unnamed one

	// portal and portals map each portal to its statement, so that the effects of an Execute are known.
	portal  *statement // statement of the unnamed portal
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

// lookup returns the statement with the given name, assuming that all messages in flight succeed. It returns
// nil if there is none.
func (n *statements) lookup(name []byte) *statement { return n.lookupAt(name, n.seq) }

// lookupAt is like lookup, but ignores unconfirmed changes made after sequence number seq.
func (n *statements) lookupAt(name []byte, seq uint64) *statement {
	if o := n.changeList.find(name, seq); o != nil {
		return o.st
	}
	if len(name) == 0 {
		return n.unnamed
	}
	return n.known[string(name)]
}

// unnamedPendingBefore reports whether the latest unconfirmed change to the unnamed statement was made at or
// before sequence number seq. It returns false if there is no unconfirmed change.
func (n *statements) unnamedPendingBefore(seq uint64) bool {
	o := n.changeList.find(nil, n.seq)
	return o != nil && o.seq <= seq
}

// dropUnnamed records that a simple query will drop the unnamed statement, and returns the sequence number of
// the change. It returns 0 if there is no unnamed statement.
func (n *statements) dropUnnamed() (seq uint64) {
	if n.lookup(nil) == nil {
		return 0
	}
	return n.change("", nil)
}

// change records that a client message will assign st to name, or remove name if st is nil. It returns the
// sequence number of the change.
func (n *statements) change(name string, st *statement) (seq uint64) {
	n.seq++
	if n.changeList == nil {
		n.changeList = new(nameChanges)
	}
	n.changeList.add(n.seq, name, st)
	return n.seq
}

// confirm applies a change after the server has acknowledged it.
func (n *statements) confirm(seq uint64) {
	if o, ok := n.cancel(seq); ok {
		n.set(o.name, o.st)
	}
}

// confirmDropped resolves a change whose Parse failed but still dropped the previous statement of that name,
// as a failed Parse of the unnamed statement does.
func (n *statements) confirmDropped(seq uint64) {
	if o, ok := n.cancel(seq); ok {
		n.set(o.name, nil)
	}
}

// cancel discards a change whose message failed or was skipped. It returns false if the change is not
// pending.
func (n *statements) cancel(seq uint64) (o nameChange, ok bool) { return n.changeList.remove(seq) }

// maxRetained limits the memory for a session's named statements, in bytes.
const maxRetained = 8 << 20

// statementOverhead is the memory that a statement uses in addition to its query string, in bytes.
const statementOverhead = 256

// hasRoom reports whether a statement of the given size can be retained without exceeding maxRetained.
func (n *statements) hasRoom(bytes int) bool {
	return n.retainedBytes+bytes+statementOverhead <= maxRetained
}

// countIn adds a statement to the retainedBytes and unretained totals. countOut subtracts it.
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

// set assigns st to name, or removes name if st is nil.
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
		n.dropped++
	default:
		if n.known == nil {
			n.known = make(map[string]*statement)
		}
		n.known[name] = st
	}
}

// drop removes the named statement, or all named statements if name is "".
func (n *statements) drop(name string) {
	if name != "" {
		n.set(name, nil)
		return
	}
	for _, st := range n.known {
		n.countOut(st)
	}
	n.dropped += uint32(len(n.known))
	n.known = nil // a map that was large once would make every later call slow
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
	if len(n.portals) > 64 { // a large map would make every later clear slow
		n.portals = nil
	}
	clear(n.portals)
}

// runsByName reports whether the query runs the named prepared statement with EXECUTE. The core prepares a
// statement for a query only in that case. A statement that the query merely mentions, as in DEALLOCATE, may
// no longer be valid, and preparing it would abort the transaction.
func runsByName(v *lb.Verdict, name string) bool {
	_, found := slices.BinarySearch(v.Executes, name)
	return found
}

// executedBy returns the statement that a Query or Bind of one EXECUTE runs, and its name. The statement
// is nil for any other query, or if the name is unknown.
func (n *statements) executedBy(m *message) (*statement, string) {
	v := m.statementVerdict()
	if v.Effects&lb.EffectExecute == 0 || v.Name == "" || v.Statements != 1 {
		return nil, ""
	}
	return n.lookupAt([]byte(v.Name), m.seq), v.Name
}

// isRejected reports whether the next use of the statement must fail.
func (n *statements) isRejected(st *statement) bool {
	return len(n.rejections) > 0 && slices.ContainsFunc(n.rejections, func(r rejection) bool { return r.st == st })
}

// takeRejection returns the error with which the next use of st must fail, and forgets that error. The error
// was saved when the statement could not be prepared again on this server, or its result columns had changed.
// The statement is checked again on its next use.
func (n *statements) takeRejection(st *statement) []byte {
	for i, r := range n.rejections {
		if r.st == st {
			n.rejections = slices.Delete(n.rejections, i, i+1)
			return r.raw
		}
	}
	return changedResult()
}

// rejectQuery handles a simple query that runs EXECUTE on a prepared statement whose next use must fail. It
// replaces the query with invalid SQL, so that the server fails too. The client receives the error saved for
// the statement.
func (n *statements) rejectQuery(m *message, e *pendingResponse) {
	if st, _ := n.executedBy(m); n.isRejected(st) {
		m.replacement = pgwire.AppendQuery(nil, "cached plan must not change result type")
		e.st, e.rejects = st, true
	}
}

// adoptDescription links a newly prepared statement to the shared statement that matches the description d
// from the server.
func (n *statements) adoptDescription(s *server, e *pendingResponse, d description) {
	st := e.st
	m := s.names[e.name]
	if m != nil && m.undescribed == st {
		m.undescribed = nil
	}
	now := n.store.learn(st.shared, d, m != nil && !m.settingsDiffer)
	if now.version != st.version && m != nil && m.version == st.version {
		// The description differs from the one that other sessions associate with this shared name, so they
		// must not reuse the server's copy of the statement.
		s.invalidate(e.name, st.version)
	}
	st.shared, st.parse, st.version, st.result = now, now.parse, now.version, d.result
}

// statementFailed handles an error for a message that uses or prepares a statement. before is true if the
// core sent the message on its own, ahead of the client batch that needs the statement.
func (n *statements) statementFailed(s *server, e *pendingResponse, before bool, body []byte) {
	switch st := e.st; {
	case st == nil:
	case string(pgwire.ErrorField(body, 'C')) == pgerrcode.InFailedSQLTransaction: // the error is not the statement's own
	case e.reason == describeFirst && before: // the client's next use of the statement receives this error
		n.rejections = append(n.rejections, rejection{st: st, raw: pgwire.AppendMessage(nil, pgwire.ErrorResponse, terminateError(body))})
	case st.shared != nil && isChangedResult(body):
		// The statement was prepared before a schema change. The next Parse of the same query creates a new
		// shared statement.
		n.store.forget(st.shared)
		s.invalidate(st.shared.name, s.version(st.shared.name))
	}
}

// setStore sets the store through which the session shares prepared statements with other sessions. perConn
// limits the number of shared statements per connection.
func (n *statements) setStore(store *Statements, perConn int) {
	n.store, n.perConn = store, int32(perConn)
}

// hasStore reports whether the session shares its prepared statements, which it does in transaction mode.
func (n *statements) hasStore() bool { return n.store != nil }

// noteAuto records that a connection of this session, which is in session mode, has an autoStatement.
func (n *statements) noteAuto() { n.hasAuto = true }

// setSchema sets the schema version under which the client's next statements are parsed.
func (n *statements) setSchema(schema uint64) { n.schema = schema }

// beginBatch is called before the first message of a batch is classified. It returns the sequence number of
// the last change to the session's prepared statements.
func (n *statements) beginBatch() uint64 {
	n.renaming = notRenaming
	return n.lastChange()
}

// lastChange returns the sequence number of the last change to the session's prepared statements.
func (n *statements) lastChange() uint64 { return n.seq }

// allRetained reports whether every prepared statement can be prepared again on another connection. If parsed
// is true, the unnamed statement is ignored, on the assumption that the client parses it again before each
// use.
func (n *statements) allRetained(parsed bool) bool {
	return n.unretained == 0 || parsed && n.unretained == 1 && n.unnamed != nil && n.unnamed.unretained
}

// pendingParse reports whether the Parse message that creates st is still unconfirmed.
func (n *statements) pendingParse(st *statement) bool {
	for o := n.changeList.find([]byte(st.name), n.seq); o != nil; o = n.changeList.inFlight(o.prev, n.seq) {
		if o.st == st {
			return true
		}
	}
	return false
}

// sharedAs returns a shared statement for a complete Parse message that the core generated.
func (n *statements) sharedAs(parse []byte, v *lb.Verdict) *statement {
	s := n.store.get(parse, n.settings.sessionParseKey(), "")
	return &statement{verdict: v, shared: s, parse: s.parse, version: s.version}
}

// verdictOn classifies sql using the current catalog.
func (n *statements) verdictOn(sql []byte) *lb.Verdict { return n.env.Classify(sql) }

// forgetRejections discards the errors saved for prepared statements that could not be prepared again or
// whose result columns had changed. Each statement is then checked against the server again on its next use.
func (n *statements) forgetRejections() { n.rejections = nil }
