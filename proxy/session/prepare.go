package session

import (
	"bytes"
	"slices"

	"github.com/pgproxy/pgproxy/internal/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// What a text means is settled when the server parses it: a constant that is a time by TimeZone, a name by
// search_path. A shared name stands for a text and the settings of a session between its transactions. So:
//
//  1. A statement that is parsed while other settings may hold gets a name of its own (chooseName).
//  2. The server parses a statement again by itself when a table of it has changed, or behind DISCARD
//     PLANS, under the settings of who uses it then. So one that was used while other settings may hold is
//     not left for the next session either (hasStatement).

// byName are the effects of SQL that names a prepared statement.
const namedStatementEffects = lb.EffectPrepare | lb.EffectExecute | lb.EffectDeallocate

// preparer has one server connection prepare statements of the session.
type preparer struct {
	*statements
	s         *server
	parseKey  string // settings.meaning for what the server parses now, or unsettled
	inBatch   bool   // a batch has begun there, of which answers come with a Flush
	replaying bool   // batches that need several statements wait for them
}

func (x *exchange) preparer(slot Slot) preparer {
	s, replays := x.server[slot], x.replay.pending
	return preparer{x.statements, s, x.settings.currentParseKey(s), x.input.batch.begun() && !replays, replays}
}

// prepareParse gets the server ready for the Parse message b. It returns what the server gets instead
// of b; nil: b itself.
func (p preparer) prepareParse(m *message, e *pendingResponse, b []byte) (text []byte) {
	s := p.s
	if m.st == nil {
		return nil
	}
	name := m.name
	switch {
	case m.st.shared != nil && m.prev == nil:
		p.chooseName(m.st, b)
		// The server may have the statement from before a change of a table. It finds the types itself,
		// as they are now.
		name = m.st.shared.name
		text = parseAs(b, name)
		s.closeStatement(name)
		p.makeRoom()
		e.reason = describeLearn
	case name != "":
		if !m.renamed {
			s.reserveName(name, m.prev)
		}
		if m.st.shared == nil && m.prev == nil && bytes.IndexByte(m.st.sqlText(), '$') >= 0 {
			e.reason = describeLearn // another server must give the parameters the same types, also when a column has changed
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

// ensureForMessage calls ensureStatement for a message, unless the server is known to have its
// statement.
func (p preparer) ensureForMessage(m *message) string {
	if m.prepared {
		return m.st.nameOn(m.name)
	}
	return p.ensureStatement(m.name, m.st)
}

// ensureStatement has the server prepare a statement if it lacks it, and returns its name on the
// server. st nil: the session has no statement of that name, and the server must have none either.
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
		p.s.closeStatement(name) // it is another one
	}
	return name
}

// makeRoom closes the least recently used statements with names of ours while the server has as many as it may. It may have
// more while batches wait that need several of them.
func (p preparer) makeRoom() {
	s := p.s
	for p.store != nil && len(s.shared) >= max(int(p.perConn), 1) && !p.replaying {
		s.closeStatement(s.leastRecentlyUsed())
	}
}

// ensureNamed gets the server ready for a message whose SQL names a prepared statement (EXECUTE,
// PREPARE, DEALLOCATE).
func (p preparer) ensureNamed(m *message) {
	v := m.verdict
	if (m.typ == pgwire.Bind || m.typ == pgwire.Describe) && m.st != nil {
		v = m.st.verdict // the server looks for the named statement to describe an EXECUTE, too
	}
	if v == nil || v.Effects&namedStatementEffects == 0 {
		return
	}
	m.prepared = false // its name may change hands
	runs := v.Effects&lb.EffectExecute != 0
	if !runs && m.typ != pgwire.Execute {
		return
	}
	for _, name := range p.namedBy(v) {
		if st := p.lookupAt([]byte(name), m.seq); st != nil && runsByName(v, name) {
			p.ensureUnderName(name, st)
		} else {
			p.s.reserveName(name, st)
		}
	}
}

// ensureUnderName has the server prepare a statement under the name that the session has for it.
func (p preparer) ensureUnderName(name string, st *statement) {
	if p.s.version(name) != st.version && (st.sql != nil || st.parse != nil) {
		p.reprepare(name, st, describeNone)
	}
}

// ensureQueried does what ensureNamed does, for a Query.
func (p preparer) ensureQueried(m *message) {
	v := m.verdict
	if v.Effects&namedStatementEffects == 0 {
		return
	}
	s := p.s
	// To prepare it takes the transaction's snapshot, which must not be older than a lock or the isolation level that the text
	// begins with. So the server refuses what it does not have.
	late := v.Effects&(lb.EffectIsolation|lb.EffectLockTable) != 0 && (s.tx != pgwire.TxIdle || s.clientPending > 0)
	// Behind an error in messages without a Sync the server ignores the text. A Sync of ours would have it run.
	unsynced := s.pending() > 0 && slices.Contains([]byte{pgwire.Parse, pgwire.Bind, pgwire.Describe, pgwire.Execute, pgwire.Close}, s.responses[len(s.responses)-1].kind)
	for _, name := range p.namedBy(v) {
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

// asksNames reports a text that may look at pg_prepared_statements, which has the client's names in session mode.
func (n *statements) queriesPrepared(m *message, b []byte) bool {
	if n.store != nil || len(n.known) == 0 {
		return false
	}
	sql := m.sqlText(b)
	return bytes.Contains(sql, []byte("pg_prepared_statements")) || bytes.Contains(sql, []byte("PG_PREPARED_STATEMENTS"))
}

// prepareAll prepares what the server lacks of the session's statements. Nothing of the client may be in flight there.
func (p preparer) prepareAll() {
	for name, st := range p.known {
		pushed := len(p.s.responses)
		if p.ensureUnderName(name, st); len(p.s.responses) > pushed {
			p.s.injectSync()
		}
	}
}

// settingsDiffer reports that a statement would be parsed or used under a shared name while settings differ
// from those that the name stands for.
func (p preparer) settingsDiffer(name string, st *statement) bool {
	return st.shared != nil && name == st.shared.name && st.shared.parseKey != p.parseKey
}

// chooseName gives a shared statement that is about to be parsed a name of its own if other settings may hold now. One that
// is sent again has such a name already. b is its Parse message.
func (p preparer) chooseName(st *statement, b []byte) {
	if p.parseKey == unsettledParseKey && st.shared.parseKey != unknownSettings {
		own := p.store.unshare(b)
		st.shared, st.parse, st.version = own, own.parse, own.version
	}
}

// hasStatement reports that the server has that statement, and notes a use of it.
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

// statementReady reports that the prepared statement of a message is no reason for the message to wait.
// If the server must describe the statement first, statementReady sends the Describe and returns false.
func (p preparer) statementReady(m *message) bool {
	st := m.st
	name := m.name
	switch m.typ {
	case pgwire.Bind, pgwire.Describe:
		name = st.nameOn(name)
	case pgwire.Query:
		st, name = p.executedBy(m)
	default:
		return true
	}
	if st == nil || st.result == 0 {
		return true
	}
	s := p.s
	switch {
	case s.describing > 0:
		return false
	case p.hasStatement(name, st):
		m.prepared = m.typ != pgwire.Query
		return true
	case s.input == inputSkipped, p.isRejected(st), st.parse == nil && st.sql == nil:
		return true
	case !p.inBatch && s.clientPending > 0:
		return false // until then it is not known whether a transaction is open
	case s.tx == pgwire.TxFailed:
		return true
	}
	p.reprepare(name, st, describeFirst)
	return false
}

// reprepare prepares a statement on the server again, and has it described.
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

// describe has the server describe a statement that it has just prepared.
func (p preparer) describe(name string, st *statement, why describeReason) {
	s := p.s
	waits := why == describeFirst && p.inBatch
	s.inject(pgwire.AppendDescribe(nil, 'S', name), pendingResponse{kind: pgwire.Describe, st: st, name: name, reason: why, awaited: waits})
	switch { // inside of a batch a Flush brings the answer; in front of one a Sync keeps errors away from it
	case why == describeLearn: // nothing waits for the answer
	case p.inBatch:
		s.out.write(pgwire.AppendEmpty(nil, pgwire.Flush))
	case why == describeFirst:
		s.inject(pgwire.AppendSync(nil), pendingResponse{kind: pgwire.Sync, awaited: true})
	}
}

// readyToReplay prepares the statements that the logged batches use and the primary lacks. It returns false if answers must
// come first.
func (p preparer) readyToReplay(messages []message) bool {
	s := p.s
	if s.describing > 0 {
		return false
	}
	parsed := make(map[*statement]bool)
	for i := range messages {
		m := &messages[i]
		st, name := m.st, m.name
		switch m.typ {
		case pgwire.Parse:
			parsed[st] = true
			continue
		case pgwire.Bind, pgwire.Describe:
			name = st.nameOn(name)
		case pgwire.Query:
			st, name = p.executedBy(m)
		default:
			continue
		}
		if st != nil && st.result != 0 && (st.parse != nil || m.typ == pgwire.Query && st.sql != nil) && !parsed[st] && !p.isRejected(st) && s.version(name) != st.version {
			p.reprepare(name, st, describeFirst)
		}
	}
	return s.describing == 0
}

// rejectStatement has the server raise an error instead of a message that uses a rejected statement, so
// that it skips the rest of the batch. The client gets the error of the rejection. It returns false if
// the statement is not rejected.
func (p preparer) rejectStatement(typ byte, st *statement) bool {
	if !p.isRejected(st) {
		return false
	}
	const portal = "cached plan must not change result type" // a name that does not exist: the server's log has it
	body := append([]byte(portal), 0, 0, 0, 0, 0)
	p.s.inject(pgwire.AppendMessage(nil, pgwire.Execute, body), pendingResponse{kind: typ, st: st, rejects: true})
	return true
}

// learnPrepared has the server describe a statement that PREPARE has made, to compare it on other
// connections.
func (p preparer) describePrepared(st *statement) {
	if s := p.s; p.store != nil && s.clientPending == 0 && !p.inBatch && s.version(st.name) == st.version {
		p.describe(st.name, st, describeLearn)
		s.injectSync()
	}
}
