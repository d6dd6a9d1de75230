package core

import (
	"bytes"
	"hash/crc32"
	"strconv"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// With pool.prepare, the core runs a plain read (plain_read.go) through a named statement that stays on the
// server connection, so that the server need not parse and plan it again. The client receives the responses
// that the unnamed statement would have produced:
//
//  1. The connection's statement is used only for the same query string, declared types, settings and
//     PrepareTerms. PostgreSQL never infers the type of a parameter again, and does not notice a new table
//     earlier in search_path. The name is only a checksum, so the connection keeps all of these to compare them.
//  2. A standby prepares a statement only after it has replayed the last schema change. Otherwise it would keep
//     the former types.
//  3. The client's Parse is not sent. Its ParseComplete is written together with its BindComplete, so the client
//     receives no response before the server has accepted the statement.
//  4. After an error before the first row, the batch runs once more as the client sent it. That hides "cached plan must not
//     change result type", and gives any other error its usual text and place. It also hides the errors of expressions that a
//     custom plan would have removed. Rows that have not left the core yet are withdrawn. A cancellation or timeout is
//     forwarded, because it must end the statement. A notice of the parser causes a second try too, because later executions
//     would lack it. A notice at the client's Bind is forwarded.
//  5. If the client has described the statement in an earlier batch, the columns of the connection's statement
//     are compared with that description. If they differ, the batch runs once more too.
//  6. No later batch may overtake the second try. So a batch with more input behind it stays unnamed, and input
//     that arrives later waits.
//  7. A read stays unnamed if the proxy finds that the statement may be slower when it is prepared (timed_read.go).
//  8. After a notice before the Execute, after an error that came too late to hide, or if the second try succeeds, the
//     statement is unfit. It is not prepared again for this version of the schema.
//  9. A later Bind of the client's unnamed statement prepares that, with the types and columns of the connection's statement.
//
// guards.go checks each execution against the schema, and keyed_read.go has the rules for reads by key.

// PrepareMode says what the core does with a plain read.
type PrepareMode uint8

// The values of PrepareMode.
const (
	PrepareOff    PrepareMode = iota
	PrepareSample             // the read stays unnamed, and is reported as RunSampled
	PrepareOn
)

// PrepareTerms are the conditions under which a statement was prepared. It is used only while they are unchanged.
type PrepareTerms struct {
	// Proof is the current Sharing.Proof, or 0 if no statement may be prepared. A standby has that version of
	// the schema if it has replayed the WAL position that was sampled in Round.
	Proof, Round uint64
	// Roles counts the statements through this member that may have changed roles. Round includes them. Some
	// releases of PostgreSQL keep the former row security policies in a plan after such a change.
	Roles uint32
	// Rule identifies the behavior of ShouldPrepare, which sessions with different rules may not share.
	Rule uint32
	// Period changes from time to time. That limits the effect of changes that no event trigger reports, such
	// as those of roles through other members and of the server's configuration.
	Period uint32
	// ByKey is true if reads by key are prepared under any PrepareMode. In the terms of a statement, it means that
	// keyed_read.go applies. Proof is then Sharing.Schema.
	ByKey bool
}

// ReadRun is the way in which a plain read runs.
type ReadRun uint8

// The values of ReadRun.
const (
	RunUnnamed  ReadRun = iota
	RunPrepared         // through a statement that the core has prepared
	RunAgain            // as the client sent it, after RunPrepared has failed
	RunSampled          // unnamed, under PrepareSample
)

// autoPrefix begins the names of the statements that the core prepares for plain reads. No name from Statements
// has a second underscore.
const autoPrefix = sharedPrefix + "auto_"

// autoStatement is a statement that the core has prepared on one connection for plain reads.
type autoStatement struct {
	statement // result is the client's description, or 0 if the client has none
	hash      uint32
	terms     PrepareTerms
	settings  []byte // see settings.planKey
	guards    guards

	described description      // the server's description, if the core has asked for it
	bound     bool             // the server has completed the preparation and a first Bind
	firstRuns [5]time.Duration // see Preparation.BeginRead
	spent     int              // see Preparation.BeginKeyedRead
}

// definition returns the query string and the declared types from a Parse message of the statement.
func (st *statement) definition() []byte { return st.parse[pgwire.HeaderLen+len(st.name)+1:] }

// beginsPlainRead reports whether the queued messages may still become a plain read that is prepared. A read that
// needs the primary would otherwise be sent before its batch is complete.
func (c *Core) beginsPlainRead() bool {
	if !c.input.hasPlainStart() || !c.exchange.atRest() {
		return false
	}
	mode, _ := c.env.PrepareTerms()
	return mode == PrepareOn
}

// prepareRead returns the prepared statement that the queued messages must use, if they are a plain read that
// qualifies, and nil otherwise. base is the client input that starts with them.
func (c *Core) prepareRead(base []byte) *autoStatement {
	st := c.input.queued[0].st
	mode, terms := c.prepareTerms(st.verdict.Keyed && c.input.queued[0].typ == pgwire.Parse, true)
	if mode == PrepareOff || !c.input.hasPlainShape(base) || len(base) > c.input.queuedLen {
		return nil
	}
	if !st.isPreparable() || !c.exchange.atRest() && !c.exchange.atRestWithTenant() {
		return nil
	}
	if mode == PrepareSample {
		c.env.NoteRead(st.checksum(terms), RunSampled)
		return nil
	}
	return c.prepareStatement(st, terms, base)
}

// checksum identifies a plain read under the given terms, apart from the session's settings.
func (st *statement) checksum(terms PrepareTerms) uint32 {
	return crc32.Update(terms.Rule^uint32(st.result), castagnoli, st.definition())
}

// prepareStatement counts the queued plain read of st, and returns the result of autoStatementFor.
func (c *Core) prepareStatement(st *statement, terms PrepareTerms, base []byte) *autoStatement {
	hash := crc32.Update(st.checksum(terms), castagnoli, c.settings.planKey())
	auto := c.autoStatementFor(st, hash, terms, base)
	if auto == nil {
		c.env.NoteRead(hash, RunUnnamed)
		return nil
	}
	c.input.batch.leavesState = true
	c.env.NoteRead(hash, RunPrepared)
	return auto
}

// autoStatementFor returns the connection's statement for the queued plain read, and prepares it if
// necessary. It returns nil if the batch must stay unnamed.
func (c *Core) autoStatementFor(st *statement, hash uint32, terms PrepareTerms, base []byte) *autoStatement {
	slot := c.input.batch.slot
	s, settings := c.exchange.conn(slot), c.settings.planKey()
	switch {
	case !terms.ByKey && (terms.Proof == 0 || terms.Proof != c.exchange.batchSharing().Proof):
		return nil
	case slot == Standby && c.env.PrimaryAbsent(): // a second try would need the primary
		return nil
	case s.unnamed == st.version && st.version != 0: // the connection still has the client's statement from an earlier batch
		return nil
	case c.settings.currentParseKey(s) == unsettledParseKey || c.statements.isRejected(st) || !c.exchange.allowsQueued(base):
		return nil
	}
	var buf [len(autoPrefix) + 8]byte
	name := strconv.AppendUint(append(buf[:0], autoPrefix...), uint64(hash), 16)
	have := s.names[string(name)]
	serves := have != nil && have.auto.serves(st, terms, settings) && !have.settingsDiffer && s.hasGuard(have.auto)
	if serves && have.auto.spent < maxSpent {
		if !c.exchange.beginRead(have.auto) {
			return nil
		}
		s.noteUse(have)
		return have.auto
	}
	p := c.exchange.preparer(slot)
	switch {
	case serves: // the statement is only renewed
	case !c.env.ShouldPrepare(hash, st.sqlText()):
		return nil
	case terms.ByKey && have == nil && !p.admitsKeyed(), !terms.ByKey && !c.router.hasSchema(s, terms.Round):
		return nil
	}
	auto := &autoStatement{hash: hash, terms: terms, settings: settings}
	auto.schema = c.exchange.batchSharing().Schema
	var ok bool
	if auto.guards.sql, ok = c.guardsFor(st, terms.ByKey); !ok || auto.guards.sql.Columns != "" && !p.allowsTwo() {
		c.exchange.noteUnfit(auto)
		return nil
	}
	if !c.exchange.beginRead(auto) {
		return nil
	}
	auto.name, auto.result = string(name), st.result
	auto.parse, auto.version = parseAs(st.parse, auto.name), c.statements.nextVersion()
	p.prepareAuto(auto)
	return auto
}

// serves reports whether a, which may be nil, can take the place of the client's statement st (rule 1).
func (a *autoStatement) serves(st *statement, terms PrepareTerms, settings []byte) bool {
	return a != nil && a.bound && a.terms == terms && a.result == st.result && bytes.Equal(a.settings, settings) && bytes.Equal(a.definition(), st.definition())
}

// allowsQueued reports whether the session may run all queued messages now. Only a read-only session may not.
func (x *exchange) allowsQueued(base []byte) bool {
	for i := 0; x.readOnlySession.on && i < len(x.input.queued); i++ {
		if m := &x.input.queued[i]; !x.checkReadOnly(m, m.bytes(base)) || m.refused != notRefused {
			return false
		}
	}
	return true
}

// hasSchema reports whether the server of s is the primary, or has replayed the WAL position of the given
// sampling round (rule 2). A read-only session may have a standby in either slot.
func (pl *router) hasSchema(s *server, round uint64) bool {
	if s.slot == Primary && !pl.exchange.refusesWrites() {
		return true
	}
	if pl.env.PrimaryAbsent() { // the schema cannot be checked
		return false
	}
	samples := pl.env.Samples()
	return samples != nil && samples.Primary == s.backend || pl.replayed(s.backend, round, false)
}

// prepareAuto prepares a new statement and its guard on the connection.
func (p preparer) prepareAuto(a *autoStatement) {
	s := p.s
	s.closeStatement(a.name + guardSuffix)
	p.parseAuto(a, &a.statement)
	s.names[a.name].auto = a
	if a.result != 0 || a.terms.ByKey || !p.hasStore() {
		s.inject(pgwire.AppendDescribe(nil, 'S', a.name), pendingResponse{kind: pgwire.Describe, name: a.name, auto: a})
	}
	if a.guards.sql.Columns != "" {
		p.prepareGuard(a)
	}
	if !p.hasStore() {
		p.noteAuto()
		s.markDirty(connResettable)
	}
}

// parseAuto sends the Parse message of st, which is a or its guard.
func (p preparer) parseAuto(a *autoStatement, st *statement) {
	p.makeRoomFor(st.name)
	p.s.inject(st.parse, pendingResponse{kind: pgwire.Parse, st: st, named: true, name: st.name, auto: a})
	p.s.setVersion(st.name, st.version)
}

// describedAuto handles the description of a new statement or its guard, which e awaits. It returns true if the batch runs
// again (rule 5).
func (c *Core) describedAuto(s *server, e *pendingResponse, body []byte) (again bool) {
	a, fit := e.auto, true
	if e.name == a.name {
		a.described = description{types: string(s.types), result: resultOf(body)}
		if a.result != 0 && a.described.result != a.result {
			s.dropNext()
			c.runAgain(s, a)
			return true
		}
		fit = !a.terms.ByKey || allInTables(columnsOf(body))
	} else {
		fit = a.guards.learnKey(body, a.described.types)
	}
	if !fit { // this execution is still right, because the statement has just been parsed
		c.exchange.retire(s, a)
	}
	return false
}

// adoptDescription applies rule 9 to a statement, which may be nil, that a message is about to use.
func (st *statement) adoptDescription() {
	if st != nil && st.ranAs != nil {
		st.result, st.parse, st.ranAs = st.ranAs.result, withParameterTypes(st.parse, st.ranAs.types), nil
	}
}

// sendPrepared replaces send for the messages of a plain read that uses the statement a. The Bind takes over the
// change that the Parse makes to the session's statements.
func (x *exchange) sendPrepared(slot Slot, a *autoStatement, m *message, b []byte, at int) {
	s := x.server[slot]
	if m.typ != pgwire.Parse && m.typ != pgwire.Bind {
		if x.send(slot, m, b, at, false); m.typ == pgwire.Execute {
			s.allowSecondTry(a)
		}
		return
	}
	if x.readOnlySession.on {
		x.noteReadOnly(m)
	}
	if m.typ == pgwire.Parse {
		return
	}
	own, cut := bindTo(s.out.buffer(), b, m.n, a.name)
	s.out.written(own)
	s.putMessage(nil, cut, b, at)
	s.guardBind(a, m.st)
	s.push(pendingResponse{kind: pgwire.Bind, held: true, st: m.st, changeSeq: x.input.queued[0].changeSeq, auto: a})
}

// allowSecondTry lets an error of the Execute that has just been sent for a cause a second try.
func (s *server) allowSecondTry(a *autoStatement) {
	if !a.terms.ByKey {
		s.responses[len(s.responses)-1].auto = a
	}
}

var (
	parseComplete = pgwire.AppendEmpty(nil, pgwire.ParseComplete)
	bindComplete  = pgwire.AppendEmpty(nil, pgwire.BindComplete)
)

// completeBind answers the client's Bind of a prepared plain read, which is held and has become the oldest pending response. It
// also answers the client's Parse, if the batch has one (rule 3).
func (x *exchange) completeBind(s *server) {
	e := s.pop()
	if e.hidden { // the read has been abandoned
		return
	}
	if e.changeSeq != 0 {
		x.statements.confirm(e.changeSeq)
		if e.auto.described.result != 0 {
			e.st.ranAs = &e.auto.described
		}
		if x.shouldForwardResponse(s.slot, pgwire.ParseComplete, nil) {
			x.toClient(s.slot, parseComplete)
		}
	}
	if x.shouldForwardResponse(s.slot, pgwire.BindComplete, nil) {
		x.toClient(s.slot, bindComplete)
	}
}
