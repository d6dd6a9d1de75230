package core

import (
	"bytes"
	"regexp"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// queuedCopy reports whether the queue starts with a message for a COPY that may be in progress.
func (x *exchange) queuedCopy() bool {
	switch x.input.queued[0].typ {
	case pgwire.CopyData, pgwire.CopyDone, pgwire.CopyFail:
		return !x.input.batch.open && x.busy() != None
	}
	return false
}

// send sends one client message to the server in slot, after preparing any statements that the message needs
// and the server lacks. b holds the message's bytes. at is their offset in the client input, or -1 if b is
// not part of the input. If inject is true, the response is hidden because the client has already received it
// from another server.
func (x *exchange) send(slot Slot, m *message, b []byte, at int, inject bool) {
	s := x.server[slot]
	if x.readOnlySession.on {
		if x.noteReadOnly(m); m.refused != notRefused {
			x.sendRefused(m, inject)
			return
		}
	}
	if m.lastValue && x.sequences.cached(m) {
		m.verdict, m.replacement = constantVerdict, pgwire.AppendQuery(nil, x.sequences.constantQuery(x.settings.hasRole()))
	}
	e := pendingResponse{kind: m.typ, hidden: inject, replacesFlush: m.replacesFlush}
	if !inject {
		e.changeSeq = m.changeSeq
	}
	cut := 0 // number of leading bytes of b for which a replacement was sent
	if s.input == inputSkipped {
		if m.typ != pgwire.Sync {
			x.statements.cancel(m.changeSeq)
			x.missBytes(m, b)
			x.endIfChanged()
			s.putMessage(m.replacement, 0, b, at)
			return
		}
		s.input, e.failed = inputMessages, true
	}
	before := s.openOutcome
	long := m.received < m.n && (m.typ == pgwire.Query || m.typ == pgwire.Parse && m.st != nil)
	switch m.typ {
	case pgwire.Query, pgwire.Execute, pgwire.FunctionCall:
		command := x.statements.commandOf(m)
		s.notePrelude(m, b)
		s.openOutcome.add(command)
		x.settings.notePinsBeforeTx(command, m.verdict)
	}
	expectsResponse := true
	switch m.typ {
	case pgwire.Query:
		if long {
			e.verdict = pendingVerdict
			x.preparer(slot).ensureForLong(*m, b)
			break
		}
		x.prepareQuery(slot, m, &e, b)
		x.statements.rejectQuery(m, &e)
	case pgwire.FunctionCall:
		e.verdict = m.verdict
		x.settings.predictPins(s, m.verdict)
		s.noteStatement(nil)
		x.noteResidue(s, nil)
	case pgwire.Parse:
		x.preparer(slot).ensureNamed(m)
		if own := x.preparer(slot).prepareParse(m, &e, b); own != nil {
			s.out.write(own)
			cut = len(b)
		}
	case pgwire.Bind:
		e.st, e.name = m.st, m.name
		p := x.preparer(slot)
		// pgproxy implements its SHOW commands as a SELECT that contains the result rows. Regenerate that
		// query, unless it was just parsed, so that the rows are current.
		if m.st != nil && m.st.show != "" && !x.statements.pendingParse(m.st) {
			x.statements.renewShow(m.st)
		}
		if p.rejectStatement(m) {
			break
		}
		p.ensureNamed(m)
		if x.sequences.cached(m) && m.received == m.n {
			if own := x.sequences.bindCached(p, b, x.settings.hasRole()); own != nil {
				s.out.write(own)
				cut = len(b)
				break
			}
		}
		if name := p.ensureForMessage(m); name != m.name {
			var own []byte
			own, cut = bindTo(s.out.buffer(), b, m.n, name)
			s.out.written(own)
		}
	case pgwire.Describe:
		if !m.stmt {
			if st := m.portal; st != nil && st.result == 0 && st.shared == nil && st.name != "" {
				e.st, e.portal = st, true
			}
			break
		}
		if x.preparer(slot).rejectStatement(m) {
			break
		}
		x.preparer(slot).ensureNamed(m)
		e.st, e.name = m.st, x.preparer(slot).ensureForMessage(m)
		if e.name != m.name {
			s.out.written(pgwire.AppendDescribe(s.out.buffer(), 'S', e.name))
			cut = len(b)
		}
	case pgwire.Close:
		if m.stmt {
			e.named, e.name, e.prevVersion = true, m.name, s.version(m.name)
			s.setVersion(m.name, 0)
		} else if m.namesPortal {
			x.settings.lowerCounts(pinCursor, 1)
		}
	case pgwire.Execute:
		e.verdict, e.st, e.setter = m.verdict, m.st, m.setter
		x.preparer(slot).ensureNamed(m)
		x.settings.predictTextPins(s, m.verdict, m.st, m.st.sqlText())
		s.noteStatement(m.verdict)
		x.noteResidue(s, m.verdict)
	case pgwire.Sync:
		expectsResponse = s.input != inputCopy
		s.unsynced = s.unsynced || s.input == inputCopy
	case pgwire.CopyDone, pgwire.CopyFail:
		if s.input == inputCopy {
			s.input, expectsResponse = inputMessages, false
		}
		e.kind = copyEnd
	default:
		expectsResponse = false
	}
	s.putMessage(m.replacement, cut, b, at)
	if long {
		x.beginLong(m, b, before)
	}
	if expectsResponse && m.endsBatch() {
		e.outcome, s.openOutcome = s.openOutcome, txOutcome{}
	}
	if expectsResponse {
		s.push(e)
	}
	if m.typ == pgwire.Parse && e.reason == describeLearn {
		x.preparer(slot).describe(e.name, e.st, describeLearn)
	}
}

// putMessage sends the client message b to the server. It omits the first cut bytes, for which the caller has
// already sent a replacement. If cut is 0 and text is not nil, it sends text instead of b. at is the offset
// of b in the input, or -1 if b must be copied.
func (s *server) putMessage(text []byte, cut int, b []byte, at int) {
	switch {
	case text != nil && cut == 0:
		s.out.write(text)
	case at >= 0:
		s.out.forward(at+cut, at+len(b))
	default:
		s.out.write(b[cut:])
	}
}

func (x *exchange) prepareQuery(slot Slot, m *message, e *pendingResponse, b []byte) {
	s := x.server[slot]
	v := m.verdict
	e.verdict, e.setter = v, m.setter
	if needsText(v, b[pgwire.HeaderLen:]) {
		sql, _, _ := pgwire.CString(b[pgwire.HeaderLen:])
		e.text = bytes.Clone(sql)
	}
	x.settings.predictTextPins(s, v, nil, e.text)
	if v.Effects&namedStatementEffects != 0 {
		if st, _ := x.statements.executedBy(m); !x.statements.isRejected(st) {
			x.preparer(slot).ensureQueried(m)
		}
	}
	s.noteStatement(v)
	x.noteResidue(s, v)
}

// needsText reports whether the SQL of a query must be kept until its response arrives, because the
// classification v alone does not determine its effect on the session.
func needsText(v *lb.Verdict, sql []byte) bool {
	const effects = lb.EffectSetConfig | lb.EffectSet | lb.EffectSetLocal | lb.EffectMeaning | lb.EffectResetAll | lb.EffectDiscardAll | lb.EffectPrepare | lb.EffectDeallocate | lb.EffectListen | lb.EffectUnpin
	switch {
	case v.Unknown:
		return true
	case v.Statements == 1 && v.Effects&lb.EffectEnd != 0:
		// Ending a transaction creates no session state. It can only drop some, such as temporary tables.
		return false
	}
	return v.Effects&lb.EffectUnknownInSession == 0 && (v.Effects&effects != 0 || v.Effects&lb.EffectDDL != 0 && spellsOutDDL(v, sql))
}

// spellsOutDDL reports whether sql appears to contain its DDL, as opposed to calling code that runs it. Without the text,
// Env.CatalogChanged must assume new code that changes settings, which pins all writers until the catalog is reloaded.
func spellsOutDDL(v *lb.Verdict, sql []byte) bool {
	return v.Effects&(lb.EffectCall|lb.EffectMayChangeState) == 0 && ddlCommand.Match(sql)
}

var ddlCommand = regexp.MustCompile(`(?i)\b(?:create|alter|drop|grant|revoke|comment)\s`)
