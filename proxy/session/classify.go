package session

import (
	"encoding/binary"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// classify finds out what a message means for the session. b may be the start of a large one. A message
// that cannot be parsed is left to the server.
func (n *statements) classify(typ byte, b []byte, idle bool) message {
	m := message{typ: typ, seq: n.seq}
	body := b[pgwire.HeaderLen:]
	switch typ {
	case pgwire.Query:
		n.classifyQuery(&m, body)
	case pgwire.Parse:
		n.classifyParse(&m, b, idle)
	case pgwire.Bind:
		portal, rest, ok := pgwire.CString(body)
		if !ok {
			break
		}
		name, _, ok := pgwire.CString(rest)
		if !ok {
			break
		}
		m.st = n.lookup(name)
		n.reclassify(m.st)
		m.name = m.st.nameOr(name)
		n.bindPortal(portal, m.st)
	case pgwire.Describe, pgwire.Close:
		if len(body) < 2 {
			break
		}
		name, _, ok := pgwire.CString(body[1:])
		if !ok {
			break
		}
		if body[0] != 'S' {
			m.portal = n.ofPortal(name)
			break
		}
		m.stmt = true
		m.st = n.lookup(name)
		m.name = m.st.nameOr(name)
		if typ == pgwire.Close {
			m.changeSeq = n.change(m.name, nil)
		}
	case pgwire.Execute:
		if portal, _, ok := pgwire.CString(body); ok {
			m.st = n.ofPortal(portal)
			n.reclassify(m.st)
			if m.st != nil {
				m.verdict = n.withExecuted(m.st.executed())
			}
		}
	}
	return m
}

func (st *statement) nameOr(name []byte) string {
	if st != nil {
		return st.name
	}
	return string(name)
}

// unsafeText is the verdict on a text of which the end was not seen.
var unsafeVerdict = &lb.Verdict{Statements: 2, Effects: lb.EffectMayChangeState | lb.EffectUnknownInSession}

func (n *statements) classifyQuery(m *message, body []byte) {
	m.verdict = unsafeVerdict
	if sql, _, whole := pgwire.CString(body); whole {
		m.verdict = n.withExecuted(n.env.Classify(sql))
		m.lastValue = n.store != nil && isLastvalQuery(m.verdict, sql)
	}
	m.changeSeq = n.dropUnnamed()
	if m.verdict.Show != "" {
		m.replacement = pgwire.AppendQuery(nil, n.env.Show(m.verdict.Show))
	}
}

func (n *statements) classifyParse(m *message, b []byte, idle bool) {
	name, rest, ok := pgwire.CString(b[pgwire.HeaderLen:])
	if !ok {
		return
	}
	st := n.newStatement(name, idle)
	if sql, types, whole := pgwire.CString(rest); whole {
		st.verdict, st.schema = n.env.Classify(sql), n.schema
		st.userTypes = hasUserType(types)
		st.lastValue = n.store != nil && isLastvalQuery(st.verdict, sql)
		if _, size, _, _ := pgwire.Header(b); size == len(b) {
			n.retainParse(st, b)
		}
	}
	if len(st.parse) == 0 { // it has a spare buffer and no text
		st.parse = nil
	}
	m.st, m.verdict, m.name = st, st.verdict, st.name
	m.prev, m.renamed = n.lookup(name), n.renames
	m.changeSeq = n.change(st.name, st)
	if st.verdict.Show != "" && st.parse != nil {
		st.show = st.verdict.Show
		n.renewShow(st)
		m.replacement = st.parse
	}
}

// hasUserType reports that a type in the list of a Parse message is not PostgreSQL's own.
func hasUserType(types []byte) bool {
	const firstUserOID = 16384 // FirstNormalObjectId
	for i := 2; i+4 <= len(types); i += 4 {
		if binary.BigEndian.Uint32(types[i:]) >= firstUserOID {
			return true
		}
	}
	return false
}

// retainParse keeps the Parse message, to prepare the statement on other servers.
func (n *statements) retainParse(st *statement, b []byte) {
	if st.name != "" && !n.hasRoom(len(b)) {
		return
	}
	if n.store != nil && st.name != "" && st.verdict.Show == "" {
		if st.shared = n.store.get(b, n.parseKey); st.shared != nil {
			st.parse, st.version = st.shared.parse, st.shared.version
			return
		}
	}
	st.parse = append(st.parse, b...)
}

// renewShow makes a new SELECT for a statement that stands for a SHOW command of pgproxy's own: its
// rows are in the text.
func (n *statements) renewShow(st *statement) {
	st.parse = pgwire.AppendParse(nil, st.name, n.env.Show(st.show), nil)
	st.version = n.nextVersion()
}

// reclassify renews the verdict on a statement if the schema has changed.
func (n *statements) reclassify(st *statement) {
	if st == nil || st.schema == n.schema {
		return
	}
	sql := st.text()
	st.schema = n.schema
	switch {
	case st.show != "": // its text is pgproxy's own and always a read
	case sql != nil:
		st.verdict = n.env.Classify(sql)
	default: // it was not kept
		v := *st.verdict
		v.Read, v.Quiet, v.Clean = false, false, false
		st.verdict = &v
	}
}

// withExecuted adds to the verdict on a text what the prepared statements do that it runs by EXECUTE.
func (n *statements) withExecuted(v *lb.Verdict) *lb.Verdict {
	for _, name := range v.Executes {
		if st := n.lookup([]byte(name)); st != nil {
			n.reclassify(st)
			v = v.Executing(st.executed())
		}
	}
	if n.renames && len(v.Executes) > 0 && v.InnerQuiet { // lookup does not tell what it runs
		w := *v
		w.InnerQuiet = false
		v = &w
	}
	n.renames = n.renames || v.Effects&renamingEffects != 0
	return v
}

// readQuery reports whether a standby can run a text. onStandby: its read-only transaction has begun on one.
func (n *statements) standbyCanRun(v *lb.Verdict, onStandby bool) bool {
	if v.Read || v.Show != "" || beginsReadOnly(v) {
		return true
	}
	if v.Effects == lb.EffectExecute && v.Inner {
		st := n.lookup([]byte(v.Name))
		n.reclassify(st)
		if st == nil { // a function may have prepared it, on the primary; if none has, any server refuses it
			return onStandby
		}
		return st.sql != nil && st.verdict.Inner || st.sql == nil && st.parse != nil && st.verdict.Read
	}
	return false
}

// kindOf returns what the message asks of its server. Execute asks nothing more than the Bind of its portal.
func (n *statements) kindOf(m *message, onStandby bool) batchKind {
	switch m.typ {
	case pgwire.Query:
		switch {
		case !n.standbyCanRun(m.verdict, onStandby):
			return batchWrites
		case m.verdict.Show != "":
			return batchShows
		case m.beginsReadOnlyTx():
			return batchBegins
		}
		return batchReads
	case pgwire.Parse, pgwire.Bind:
		if m.st == nil || m.st.sql != nil || m.st.parse == nil || !m.st.verdict.Read && m.st.show == "" && !beginsReadOnly(m.st.verdict) {
			return batchWrites
		}
		return m.st.readKind()
	case pgwire.Describe:
		if m.stmt && m.st != nil {
			if m.st.show == "" && (!m.st.verdict.Read || m.st.parse == nil) {
				return batchWrites
			}
			return m.st.readKind()
		}
		return batchNeutral
	case pgwire.Execute:
		if m.beginsReadOnlyTx() {
			return batchBegins
		}
		return batchNeutral
	case pgwire.Close, pgwire.Sync, pgwire.Flush:
		return batchNeutral
	}
	return batchWrites
}

// refuseWrites is told when the session is read-only.
func (n *statements) refuseWrites() { n.readOnly = true }

// commandOf returns what a message does that executes a statement.
func (n *statements) commandOf(m *message) txCommand {
	if m.typ == pgwire.FunctionCall {
		return commandWrite
	}
	v := m.verdict
	// Effects that concern the session only, and can be repeated.
	const own = lb.EffectSet | lb.EffectSetLocal | lb.EffectMeaning | lb.EffectIsolation | lb.EffectPrepare | lb.EffectDeallocate
	switch {
	case v == nil:
		return commandUnknown
	case v.Statements == 0, n.provenQuiet(v), n.readOnly && v.Statements == 1 && v.Effects&(lb.EffectBegin|lb.EffectEnd|lb.EffectSavepoint) == 0:
		return commandNone
	case v.Statements != 1, v.Effects&lb.EffectCall != 0:
		return commandUnknown
	case v.Effects&lb.EffectBegin != 0:
		return commandBegin
	case v.Effects&(lb.EffectEnd|lb.EffectChain) == lb.EffectEnd|lb.EffectChain && v.Rollback:
		return commandRollbackChain
	case v.Effects&(lb.EffectEnd|lb.EffectChain) == lb.EffectEnd|lb.EffectChain:
		return commandCommitChain
	case v.Effects&lb.EffectEnd != 0 && v.Rollback:
		return commandRollback
	case v.Effects&lb.EffectEnd != 0:
		return commandCommit
	case v.Savepoint == lb.SavepointSet, v.Savepoint == lb.SavepointRelease:
		return commandNone
	case v.Effects&lb.EffectSavepoint != 0:
		return commandRollbackTo
	case v.Effects != 0 && v.Effects&^own == 0, v.Effects&(lb.EffectSet|lb.EffectSetLocal) != 0 && v.Effects&^(own|lb.EffectCustom) == 0:
		return commandNone
	}
	return commandWrite
}

// provenQuiet reports a statement that is proven to change, lock and keep nothing. It is not enough
// that a standby may run it: an operator can vouch for that, and a standby would refuse to write.
func (n *statements) provenQuiet(v *lb.Verdict) bool {
	if v.Effects != lb.EffectExecute || !v.InnerQuiet {
		return v.Quiet
	}
	st := n.lookup([]byte(v.Name))
	return st != nil && (st.sql != nil && st.verdict.InnerQuiet || st.sql == nil && st.verdict.Quiet)
}

// repeatable reports a message that may run on another server if this one is lost, because it changes
// nothing outside of the session.
func (n *statements) repeatable(m *message) bool {
	if m.received < m.n {
		return false
	}
	switch m.typ {
	case pgwire.Query, pgwire.Execute:
		command := n.commandOf(m)
		return command == commandNone || command == commandBegin
	case pgwire.Parse, pgwire.Bind, pgwire.Describe, pgwire.Close, pgwire.Sync, pgwire.Flush:
		return true
	}
	return false
}

// newStatement returns a statement of that name. An unnamed one reuses the memory of the unnamed one
// before, if nothing refers to that. idle: no message of the client is kept.
func (n *statements) newStatement(name []byte, idle bool) (st *statement) {
	if old := n.spare; len(name) > 0 || old == nil || !idle || old == n.portal || len(n.portals) > 0 || !n.changeList.empty() {
		st = &statement{name: string(name)}
	} else {
		n.spare = nil
		*old = statement{parse: old.parse[:0]}
		if cap(old.parse) > maxSpare {
			old.parse = nil
		}
		st = old
	}
	st.version, st.verdict = n.nextVersion(), unsafeVerdict
	return st
}
