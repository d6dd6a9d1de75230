package core

import (
	"encoding/binary"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// classify decodes a client message and determines its effect on the session. b may hold only the start of a
// large message. A message that cannot be parsed is left for the server to reject.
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
		name, fields, ok := pgwire.CString(rest)
		if !ok {
			break
		}
		m.wellFormed, m.namesPortal = bindsNothing(fields), len(portal) > 0
		name = significant(name)
		m.st = n.lookup(name)
		n.reclassify(m.st)
		m.st.adoptDescription()
		m.name, m.keepsPortal = m.st.nameOr(name), len(portal) > 0
		n.bindPortal(portal, m.st)
	case pgwire.Describe, pgwire.Close:
		if len(body) < 2 {
			break
		}
		name, rest, ok := pgwire.CString(body[1:])
		if !ok {
			break
		}
		m.wellFormed = (body[0] == 'S' || body[0] == 'P') && len(rest) == 0 && n.settings.isText(name)
		if body[0] != 'S' {
			m.portal, m.namesPortal = n.ofPortal(name), len(name) > 0
			break
		}
		m.stmt, name = true, significant(name)
		m.st = n.lookup(name)
		m.st.adoptDescription()
		m.name = m.st.nameOr(name)
		if typ == pgwire.Close {
			m.changeSeq = n.change(m.name, nil)
		}
	case pgwire.FunctionCall:
		m.verdict = callVerdict(body)
	case pgwire.Execute:
		if portal, limit, ok := pgwire.CString(body); ok {
			m.st, m.keepsPortal = n.ofPortal(portal), string(limit) != "\x00\x00\x00\x00"
			m.wellFormed, m.namesPortal = len(limit) == 4, len(portal) > 0
			n.reclassify(m.st)
			if m.st != nil {
				m.verdict = n.withExecuted(m.st.executed())
			}
		}
	case pgwire.Sync, pgwire.Flush:
		m.wellFormed = len(body) == 0
	}
	return m
}

// significant returns the part of a statement's name that the server compares, as lb.Verdict.Name does for a name in SQL.
// Where the server cuts a name that is not ASCII depends on its encoding.
func significant(name []byte) []byte {
	const maxName = 63
	if len(name) > maxName && ascii(string(name[:maxName])) {
		return name[:maxName]
	}
	return name
}

func (st *statement) nameOr(name []byte) string {
	if st != nil {
		return st.name
	}
	return string(name)
}

// unsafeVerdict is the classification that assumes the worst: the query may write and may leave unknown
// session state. It is used when the query string is incomplete and so cannot be classified.
var unsafeVerdict = &lb.Verdict{Statements: 2, Effects: lb.EffectMayChangeState | lb.EffectUnknownInSession, MayLock: true}

func (n *statements) classifyQuery(m *message, body []byte) {
	m.verdict = unsafeVerdict
	if sql, rest, whole := pgwire.CString(body); whole {
		m.verdict = n.withExecuted(n.env.Classify(sql))
		m.wellFormed = len(rest) == 0 && n.settings.isSQLText(m.verdict, sql)
		m.lastValue = n.store != nil && isLastvalQuery(m.verdict)
		if m.verdict.WaitsForLSN {
			if own := waitOnPrimary(n.env, sql); own != nil {
				m.replacement = pgwire.AppendQuery(nil, string(own))
			}
		}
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
	name = significant(name)
	st := n.newStatement(name, idle)
	if sql, types, whole := pgwire.CString(rest); whole {
		st.verdict, st.schema = n.env.Classify(sql), n.schema
		m.wellFormed = isList(types, 4) && n.settings.isSQLText(st.verdict, b[pgwire.HeaderLen:len(b)-len(types)])
		st.userTypes = hasType(types, func(oid uint32) bool { return oid >= firstUserOID })
		st.lastValue = n.store != nil && isLastvalQuery(st.verdict)
		if _, size, _, _ := pgwire.Header(b); size == len(b) {
			if st.verdict.WaitsForLSN {
				if own := waitOnPrimary(n.env, sql); own != nil {
					b = pgwire.AppendParse(nil, st.name, string(own), nil)
					m.replacement = b
				}
			}
			n.retainParse(st, b)
		}
	}
	if len(st.parse) == 0 { // a nil parse means that the Parse message was not kept
		st.parse = nil
	}
	m.st, m.verdict, m.name = st, st.verdict, st.name
	m.prev = n.lookup(name)
	m.changeSeq = n.change(st.name, st)
	if st.verdict.Show != "" && st.parse != nil {
		st.show = st.verdict.Show
		n.renewShow(st)
		m.replacement = st.parse
	}
}

// firstUserOID is the lowest OID of a user-defined object (FirstNormalObjectId in the PostgreSQL source).
const firstUserOID = 16384

// hasType reports whether the parameter type list of a Parse message contains a type that matches.
func hasType(types []byte, matches func(oid uint32) bool) bool {
	for i := 2; i+4 <= len(types); i += 4 {
		if matches(binary.BigEndian.Uint32(types[i:])) {
			return true
		}
	}
	return false
}

// retainParse stores the Parse message in st, so that the statement can be prepared on other connections. A
// named statement is not stored if it would exceed maxRetained.
func (n *statements) retainParse(st *statement, b []byte) {
	if st.name != "" && !n.hasRoom(len(b)) {
		return
	}
	if n.store != nil && st.name != "" && st.verdict.Show == "" && !st.verdict.WaitsForLSN {
		if st.shared = n.store.get(b, n.settings.sessionParseKey(), n.settings.tenantKey(st.verdict)); st.shared != nil {
			st.parse, st.version = st.shared.parse, st.shared.version
			return
		}
	}
	st.parse = append(st.parse, b...)
}

// renewShow regenerates the SELECT that implements one of pgproxy's SHOW commands. This is necessary because
// the result rows are embedded in the query string.
func (n *statements) renewShow(st *statement) {
	st.parse = pgwire.AppendParse(nil, st.name, n.env.Show(st.show), nil)
	st.version = n.nextVersion()
}

// reclassify classifies a prepared statement again if the schema, or any other input to classification, has
// changed since it was last classified.
func (n *statements) reclassify(st *statement) {
	if st == nil || st.schema == n.schema {
		return
	}
	sql := st.text()
	st.schema = n.schema
	switch {
	case st.show != "": // pgproxy generated the query, and it is always a read
	case sql != nil:
		st.verdict = n.env.Classify(sql)
	default: // the query string was not retained
		v := *st.verdict
		v.Read, v.Quiet, v.PresumedQuiet, v.Clean, v.Conditions = false, false, false, false, nil
		st.verdict = &v
	}
}

// withExecuted returns the classification v of a query, extended by the effects of the prepared statements
// that the query runs with EXECUTE.
func (n *statements) withExecuted(v *lb.Verdict) *lb.Verdict {
	for _, name := range v.Executes {
		if st := n.lookup([]byte(name)); st != nil {
			n.reclassify(st)
			v = v.Executing(st.executed())
		}
	}
	if v.Effects&renamingEffects != 0 {
		n.renaming = renamingUnflushed
	}
	return v
}

// standbyCanRun reports whether a standby can run a query that was classified as v. onStandby is true if the
// query belongs to a transaction that is already open on a standby.
func (n *statements) standbyCanRun(v *lb.Verdict, onStandby bool) bool {
	if v.Read || v.Show != "" || beginsReadOnly(v) {
		return true
	}
	if v.Effects == lb.EffectExecute && v.Inner {
		st := n.lookup([]byte(v.Name))
		n.reclassify(st)
		// EXECUTE names a statement that the core does not know, but a function may have prepared it on the
		// primary. So use the primary, unless a transaction is already open on the standby.
		if st == nil {
			return onStandby
		}
		// The conditions of a verdict were checked only for the last message that named the statement.
		return st.sql != nil && st.verdict.Inner || st.sql == nil && st.parse != nil && st.verdict.Read && st.verdict.Conditions == nil
	}
	return false
}

// kindOf returns the kind of server that the message needs. An Execute normally adds no requirement
// (batchNeutral), because the Bind of its portal has already determined the server.
func (n *statements) kindOf(m *message, onStandby bool) batchKind {
	switch m.typ {
	case pgwire.Query:
		switch {
		case !n.standbyCanRun(m.verdict, onStandby):
			return batchWrites
		case m.verdict.Show != "":
			return batchShows
		case m.beginsStandbyTx():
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
		if m.beginsStandbyTx() {
			return batchBegins
		}
		return batchNeutral
	case pgwire.Close, pgwire.Sync, pgwire.Flush:
		return batchNeutral
	}
	return batchWrites
}

// refuseWrites marks the session as read-only.
func (n *statements) refuseWrites() { n.readOnly = true }

// commandOf returns how the statement that m executes affects the transaction, for example by writing,
// beginning or committing.
func (n *statements) commandOf(m *message) txCommand {
	if m.typ == pgwire.FunctionCall {
		return commandWrite
	}
	v := m.verdict
	// These effects are confined to the session, so a statement that has only these commits nothing and is
	// safe to repeat.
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

// provenQuiet reports whether a statement is proven to change no data, take no locks and leave no state.
// Verdict.Read is not sufficient, because an administrator can declare a statement to be a read and rely on
// the standby to reject any write. A proof under an outdated catalog counts, because recheckWrites examines it again.
func (n *statements) provenQuiet(v *lb.Verdict) bool {
	if v.Effects != lb.EffectExecute || !v.InnerQuiet {
		return v.Quiet || v.PresumedQuiet
	}
	st := n.lookup([]byte(v.Name))
	return st != nil && (st.sql != nil && st.verdict.InnerQuiet || st.sql == nil && (st.verdict.Quiet || st.verdict.PresumedQuiet))
}

// repeatable reports whether the message may run again on another server if its server is lost. That is safe
// if the message changes nothing outside the session.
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

// newStatement returns a new statement with the given name. An unnamed statement reuses the memory of an
// earlier unnamed statement if nothing can refer to that one anymore. This requires idle, which is true if no
// client message is queued, in flight or kept for replay.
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
