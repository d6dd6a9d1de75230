package core

import (
	"bytes"
	"slices"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// The meaning of a statement is fixed when the server parses it: timestamp literals depend on TimeZone, and
// names on search_path. A shared statement name therefore represents a query string together with the
// settings that a session has between transactions. Two rules follow:
//
//  1. A statement that is parsed while other settings may be in effect gets a private name (chooseName).
//  2. The server parses a statement again after one of its tables changes or after DISCARD PLANS, with the
//     settings in effect at the next use. A statement that was used while other settings may have been in
//     effect is therefore not left for the next session (hasStatement).

// namedStatementEffects is the set of effects of SQL commands that refer to a prepared statement by name.
const namedStatementEffects = lb.EffectPrepare | lb.EffectExecute | lb.EffectDeallocate

// preparer prepares the session's statements on one server connection.
type preparer struct {
	*statements
	s *server
	// parseKey identifies the connection's current settings that affect parsing. It is unsettledParseKey if
	// they are uncertain.
	parseKey  string
	inBatch   bool // a client batch has started, so use Flush rather than Sync to get responses
	replaying bool // interrupted batches are waiting to be sent again, and may need many statements at once
}

func (x *exchange) preparer(slot Slot) preparer {
	s, replays := x.server[slot], x.replay.pending
	return preparer{x.statements, s, x.settings.currentParseKey(s), x.input.batch.begun() && !replays, replays}
}

// prepareParse gets the connection ready for the client's Parse message b. It returns the message to send
// instead of b, or nil to send b unchanged.
func (p preparer) prepareParse(m *message, e *pendingResponse, b []byte) (text []byte) {
	s := p.s
	if m.st == nil {
		return nil
	}
	name := m.name
	switch {
	case m.st.shared != nil && m.prev == nil:
		p.chooseName(m.st, b)
		// The server's copy of the statement may predate a table change. Parse it again, so that the server
		// infers the current types.
		name = m.st.shared.name
		text = parseAs(b, name)
		p.makeRoomFor(name)
		e.reason = describeLearn
	case name != "":
		s.reserveName(name, m.prev)
		if m.st.shared == nil && m.prev == nil && bytes.IndexByte(m.st.sqlText(), '$') >= 0 {
			// Ask for the statement's parameter types and record them. Other servers can then be given the
			// same types, even after the type of a column has changed.
			e.reason = describeLearn
		}
		s.markDirty(connResettable)
	}
	e.st, e.named, e.name, e.prevVersion, e.settingsDiffer = m.st, true, name, s.version(name), p.settingsDiffer(name, m.st)
	s.setVersion(name, m.st.version)
	if e.settingsDiffer {
		s.markSettingsDiffer(name)
	}
	s.awaitDescription(e)
	return text
}

// ensureForMessage prepares the statement that m refers to on the server, if it is missing there. It returns
// the statement's name on the server.
func (p preparer) ensureForMessage(m *message) string {
	if m.prepared {
		return m.st.nameOn(m.name)
	}
	return p.ensureStatement(m.name, m.st)
}

// ensureStatement prepares a statement on the server if it is missing there, and returns its name on the
// server. If st is nil, the session has no statement with that name, and any such statement on the server is
// closed.
func (p preparer) ensureStatement(name string, st *statement) string {
	name = st.nameOn(name)
	switch {
	case st == nil:
		p.s.closeStatement(name)
	case p.hasStatement(name, st):
	case st.parse != nil, st.sql != nil:
		why := describeNone
		if st.shared != nil {
			why = describeLearn
		}
		p.reprepare(name, st, why)
	default:
		p.s.closeStatement(name) // the server has a different statement under this name
	}
	return name
}

// makeRoom closes the least recently used shared statements until the connection has room for one more. It
// does nothing while interrupted batches wait to be sent again, because together they may need more
// statements than the limit allows.
func (p preparer) makeRoom() {
	s := p.s
	for !p.hasRoomFor(1) && !p.replaying {
		s.closeStatement(s.leastRecentlyUsed())
	}
}

// hasRoomFor reports whether the connection may have n more statements with pgproxy's names.
func (p preparer) hasRoomFor(n int) bool { return len(p.s.shared)+n <= max(int(p.perConn), 1) }

// allowsTwo reports whether the connection may have a statement and its guard at the same time.
func (p preparer) allowsTwo() bool { return p.perConn >= 2 }

// makeRoomFor frees a shared name on the connection, and makes room for a statement of that name.
func (p preparer) makeRoomFor(name string) {
	p.s.closeStatement(name)
	p.makeRoom()
}

// ensureNamed gets the connection ready for an extended-protocol message whose SQL refers to a prepared
// statement by name (EXECUTE, PREPARE or DEALLOCATE).
func (p preparer) ensureNamed(m *message) {
	v := m.verdict
	if (m.typ == pgwire.Bind || m.typ == pgwire.Describe) && m.st != nil {
		v = m.st.verdict // to describe an SQL EXECUTE, the server needs the statement that it names
	}
	if v == nil || v.Effects&namedStatementEffects == 0 {
		return
	}
	m.prepared = false // check the message's own statement again, because its name may be reassigned
	runs := v.Effects&lb.EffectExecute != 0
	if !runs && m.typ != pgwire.Execute {
		return
	}
	for _, name := range v.Named {
		if st := p.lookupAt([]byte(name), m.seq); st != nil && runsByName(v, name) {
			p.ensureUnderName(name, st)
		} else {
			p.s.reserveName(name, st)
		}
	}
}

// ensureUnderName prepares a statement on the server under the client's name for it, unless it is already
// there.
func (p preparer) ensureUnderName(name string, st *statement) {
	if p.s.version(name) != st.version && (st.sql != nil || st.parse != nil) {
		p.reprepare(name, st, describeNone)
	}
}

// ensureQueried gets the connection ready for a simple query that refers to prepared statements by name
// (EXECUTE, PREPARE or DEALLOCATE).
func (p preparer) ensureQueried(m *message) {
	v := m.verdict
	if v.Effects&namedStatementEffects == 0 {
		return
	}
	s := p.s
	// Preparing a statement takes the transaction's snapshot, and that must not happen before a LOCK TABLE or
	// SET TRANSACTION in this query. In that case (late) a missing statement is not prepared, and the server
	// rejects the EXECUTE.
	late := v.Effects&(lb.EffectIsolation|lb.EffectLockTable) != 0 && (s.tx != pgwire.TxIdle || s.clientPending > 0)
	// After an error in the extended protocol, the server skips everything up to the next Sync, including
	// this query. So if the client's earlier messages are not yet followed by a Sync, the core must not add
	// one. It would make this query run despite an earlier error.
	unsynced := s.pending() > 0 && slices.Contains([]byte{pgwire.Parse, pgwire.Bind, pgwire.Describe, pgwire.Execute, pgwire.Close}, s.responses[len(s.responses)-1].kind)
	for _, name := range v.Named {
		pushed := len(s.responses)
		switch st := p.lookupAt([]byte(name), m.seq); {
		case st == nil || !runsByName(v, name):
			s.reserveName(name, st)
		case !late:
			p.ensureUnderName(name, st)
		case s.version(name) != st.version:
			s.closeStatement(name)
		}
		if len(s.responses) > pushed && !unsynced {
			s.injectSync()
		}
	}
}

// ensureForLong is ensureQueried for a query that is streamed, and whose beginning is b. It sees only the names before the
// first parenthesis or string, because the classifier needs these to be closed.
func (p preparer) ensureForLong(m message, b []byte) {
	sql := b[pgwire.HeaderLen:min(len(b), maxWholeMessage)]
	if end := bytes.IndexAny(sql, "('$"); end >= 0 {
		sql = sql[:end]
	}
	if len(p.known) > 0 && (lb.Mentions(sql, "execute") || lb.Mentions(sql, "deallocate") || lb.Mentions(sql, "prepare")) {
		m.verdict = p.verdictOn(sql)
		p.ensureQueried(&m)
	}
}

// queriesPrepared reports whether the message may read pg_prepared_statements in session mode, where that
// view should list the client's statements and no others.
func (n *statements) queriesPrepared(m *message, b []byte) bool {
	if n.store != nil || len(n.known) == 0 && (!n.hasAuto || m.verdict == nil || m.verdict.Keyed) {
		return false
	}
	return lb.Mentions(m.sqlText(b), "pg_prepared_statements")
}

// prepareAll prepares all of the session's statements that the server lacks. No client message may be in
// flight on the connection.
func (p preparer) prepareAll() {
	for name, st := range p.known {
		pushed := len(p.s.responses)
		if p.ensureUnderName(name, st); len(p.s.responses) > pushed {
			p.s.injectSync()
		}
	}
}

// settingsDiffer reports whether the statement would be used under other settings than those it was shared
// for. That is the case if name is its shared name on the server, and the connection's current settings that
// affect parsing, such as search_path, differ from those that the name represents.
func (p preparer) settingsDiffer(name string, st *statement) bool {
	return st.shared != nil && name == st.shared.name && st.shared.parseKey != p.parseKey
}

// chooseName gives st a server-side name that no other session uses, if the settings that affect parsing are
// currently uncertain. A statement that already has such a name keeps it, for example when its Parse is sent
// again. b is the Parse message.
func (p preparer) chooseName(st *statement, b []byte) {
	if p.parseKey == unsettledParseKey && st.shared.parseKey != unknownSettings {
		own := p.store.unshare(b)
		st.shared, st.parse, st.version = own, own.parse, own.version
	}
}

// hasStatement reports whether the server has a usable copy of st under name, and records the use.
func (p preparer) hasStatement(name string, st *statement) bool {
	s := p.s
	switch {
	case !s.has(name, st.version):
		return false
	case p.settingsDiffer(name, st):
		s.markSettingsDiffer(name)
	case st.shared != nil && name == st.shared.name:
		have := s.names[name]
		return !have.settingsDiffer && (have.undescribed == nil || have.undescribed == st)
	}
	return true
}

// statementReady reports whether the message can be sent now, as far as its prepared statement is concerned.
// If the server lacks a statement whose result columns the client knows, statementReady normally prepares and
// describes it, and returns false. The message then waits until the new result columns have been compared
// with the known ones.
func (p preparer) statementReady(m *message) bool {
	st, name := p.resultSource(m)
	if st == nil || st.result == 0 {
		return true
	}
	s := p.s
	switch {
	case s.describing > 0:
		return false
	case p.hasStatement(name, st):
		m.prepared = st == m.st
		return true
	case s.input == inputSkipped, p.isRejected(st), st.parse == nil && st.sql == nil:
		return true
	case !p.inBatch && s.clientPending > 0:
		return false // the transaction status is unknown until the pending responses arrive
	case s.tx == pgwire.TxFailed:
		return true
	}
	p.reprepare(name, st, describeFirst)
	return false
}

// reprepare prepares a statement on the server again. Unless why is describeNone, it also sends a Describe.
func (p preparer) reprepare(name string, st *statement, why describeReason) {
	if st.sql != nil {
		p.s.prepareSQL(name, st, why)
	} else {
		p.reparse(name, st, why)
	}
	if why != describeNone {
		p.describe(name, st, why)
	}
}

func (p preparer) reparse(name string, st *statement, why describeReason) {
	s := p.s
	if name != "" {
		s.closeStatement(name)
	}
	if st.shared != nil && name == st.shared.name {
		p.makeRoom()
	}
	parse := st.parse
	if st.shared != nil && name != st.shared.name {
		parse = parseAs(parse, name)
	}
	differs := p.settingsDiffer(name, st)
	s.inject(parse, pendingResponse{kind: pgwire.Parse, st: st, named: true, name: name, prevVersion: s.version(name), settingsDiffer: differs, reason: why})
	s.setVersion(name, st.version)
	if differs {
		s.markSettingsDiffer(name)
	}
	if name != "" {
		s.markDirty(connResettable)
	}
}

// describe sends an internal Describe for a statement that was just prepared.
func (p preparer) describe(name string, st *statement, why describeReason) {
	s := p.s
	waits := why == describeFirst && p.inBatch
	s.inject(pgwire.AppendDescribe(nil, 'S', name), pendingResponse{kind: pgwire.Describe, st: st, name: name, reason: why, awaited: waits})
	// Make the server send the description. Inside a client batch, use Flush. Before a batch, use Sync, so
	// that an error does not make the server skip the client's batch.
	switch {
	case why == describeLearn: // no message waits for the description
	case p.inBatch:
		s.out.write(pgwire.AppendEmpty(nil, pgwire.Flush))
	case why == describeFirst:
		s.inject(pgwire.AppendSync(nil), pendingResponse{kind: pgwire.Sync, awaited: true})
	}
}

// readyToReplay prepares the primary for messages that are about to be sent again. It prepares and describes
// the statements that the primary lacks and whose result columns the client already knows. It returns false
// if the messages must wait for those descriptions.
func (p preparer) readyToReplay(messages []message) bool {
	if p.s.describing > 0 {
		return false
	}
	for _, m := range p.missingForReplay(messages) {
		if p.s.version(m.name) != m.st.version { // several messages may use one statement
			p.reprepare(m.name, m.st, describeFirst)
		}
	}
	return p.s.describing == 0
}

// namedStatement is a statement with its name on a server.
type namedStatement struct {
	name string
	st   *statement
}

// missingForReplay returns the statements that readyToReplay must prepare for the messages.
func (p preparer) missingForReplay(messages []message) (missing []namedStatement) {
	s := p.s
	parsed := make(map[*statement]bool)
	for i := range messages {
		m := &messages[i]
		if m.typ == pgwire.Parse {
			parsed[m.st] = true
		}
		st, name := p.resultSource(m)
		if st != nil && st.result != 0 && (st.parse != nil || st != m.st && st.sql != nil) && !parsed[st] && !p.isRejected(st) && s.version(name) != st.version {
			missing = append(missing, namedStatement{name, st})
		}
	}
	return missing
}

// rejectStatement handles a message that uses a prepared statement whose next use must fail, for example
// because its result columns changed. It sends the server a failing message, so that the server skips the
// rest of the batch. The client receives the error saved for the statement. rejectStatement returns false if
// the statement is usable.
func (p preparer) rejectStatement(m *message) bool {
	if len(p.rejections) == 0 {
		return false
	}
	st, _ := p.resultSource(m)
	if !p.isRejected(st) {
		return false
	}
	// name of a portal that does not exist, chosen to explain the error in the server log
	const portal = "cached plan must not change result type"
	body := append([]byte(portal), 0, 0, 0, 0, 0)
	p.s.inject(pgwire.AppendMessage(nil, pgwire.Execute, body), pendingResponse{kind: m.typ, st: st, rejects: true})
	return true
}

// describePrepared sends a Describe for a statement created by PREPARE. The result columns are recorded, so
// that a change can be detected when the statement is prepared on another connection. It acts only in
// transaction mode, and only if no client batch is in progress on the connection.
func (p preparer) describePrepared(st *statement) {
	if s := p.s; p.store != nil && s.clientPending == 0 && !p.inBatch && s.version(st.name) == st.version {
		p.describe(st.name, st, describeLearn)
		s.injectSync()
	}
}
