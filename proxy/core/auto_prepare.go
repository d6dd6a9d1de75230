package core

import (
	"bytes"
	"hash/crc32"
	"strconv"
	"time"

	"github.com/jackc/pgerrcode"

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
//  3. The client's Parse is not sent. Its ParseComplete is written when BindComplete arrives, so the client
//     receives nothing before the server has accepted the statement.
//  4. After an error before BindComplete, the batch runs once more as the client sent it. That hides "cached
//     plan must not change result type", and gives any other error its usual text and place. A cancellation or
//     timeout is forwarded, because it must end the statement. A data exception before the first row also causes a
//     second try, because a generic plan evaluates expressions that a custom plan would have removed.
//  5. If the client has described the statement in an earlier batch, the columns of the connection's statement
//     are compared with that description. If they differ, the batch runs once more too.
//  6. No later batch may overtake the second try. So a batch with more input behind it stays unnamed, and input
//     that arrives later waits.
//  7. A read stays unnamed if the proxy finds that the statement may be slower when it is prepared (timed_read.go).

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

// autoStatement is a statement that the core has prepared on one connection for plain reads. Only firstRuns changes.
type autoStatement struct {
	statement // result is the client's description, or 0 if the client has none
	hash      uint32
	terms     PrepareTerms
	settings  []byte           // see settings.planKey
	firstRuns [5]time.Duration // see Preparation.BeginRead
}

// definition returns the query string and the declared types from a Parse message of the statement.
func (st *statement) definition() []byte { return st.parse[pgwire.HeaderLen+len(st.name)+1:] }

// beginsPlainRead reports whether the queued messages may still become a plain read that is prepared. A read that
// needs the primary would otherwise be sent before its batch is complete.
func (c *Core) beginsPlainRead() bool {
	if !c.input.hasPlainStart() || !c.exchange.pooled() || !c.exchange.atRest() {
		return false
	}
	mode, _ := c.env.PrepareTerms()
	return mode == PrepareOn
}

// prepareRead returns the prepared statement that the queued messages must use, if they are a plain read that
// qualifies, and nil otherwise. base is the client input that starts with them.
func (c *Core) prepareRead(base []byte) *autoStatement {
	mode, terms := c.env.PrepareTerms()
	if mode == PrepareOff || !c.input.hasPlainShape(base) || len(base) > c.input.queuedLen {
		return nil
	}
	st := c.input.queued[0].st
	if !st.isPlainRead() || !c.exchange.atRest() && !c.exchange.atRestWithTenant() {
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
	case terms.Proof == 0 || terms.Proof != c.exchange.batchSharing().Proof:
		return nil
	case s.unnamed == st.version && st.version != 0: // the connection still has the client's statement from an earlier batch
		return nil
	case c.settings.currentParseKey(s) == unsettledParseKey || c.statements.isRejected(st) || !c.exchange.allowsQueued(base):
		return nil
	}
	var buf [len(autoPrefix) + 8]byte
	name := strconv.AppendUint(append(buf[:0], autoPrefix...), uint64(hash), 16)
	if have := s.names[string(name)]; have != nil && have.auto.serves(st, terms, settings) && !have.settingsDiffer {
		if !c.exchange.beginRead(have.auto) {
			return nil
		}
		s.noteUse(have)
		return have.auto
	}
	if !c.env.ShouldPrepare(hash, st.sqlText()) || !c.router.hasSchema(s, terms.Round) {
		return nil
	}
	auto := &autoStatement{hash: hash, terms: terms, settings: settings}
	if !c.exchange.beginRead(auto) {
		return nil
	}
	auto.name, auto.result = string(name), st.result
	auto.parse, auto.version = parseAs(st.parse, auto.name), c.statements.nextVersion()
	c.exchange.preparer(slot).makeRoomFor(auto.name)
	s.prepareAuto(auto)
	return auto
}

// serves reports whether a, which may be nil, can take the place of the client's statement st (rule 1).
func (a *autoStatement) serves(st *statement, terms PrepareTerms, settings []byte) bool {
	return a != nil && a.terms == terms && a.result == st.result && bytes.Equal(a.settings, settings) && bytes.Equal(a.definition(), st.definition())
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

// prepareAuto sends the Parse message of a statement whose name is free on the connection.
func (s *server) prepareAuto(a *autoStatement) {
	s.inject(a.parse, pendingResponse{kind: pgwire.Parse, st: &a.statement, named: true, name: a.name, auto: a})
	s.setVersion(a.name, a.version)
	s.names[a.name].auto = a
	if a.result != 0 {
		s.inject(pgwire.AppendDescribe(nil, 'S', a.name), pendingResponse{kind: pgwire.Describe, st: &a.statement, auto: a})
	}
}

// sendPrepared replaces send for the messages of a plain read that uses the statement a. The Bind takes over the
// change that the Parse makes to the session's statements.
func (x *exchange) sendPrepared(slot Slot, a *autoStatement, m *message, b []byte, at int) {
	s := x.server[slot]
	if m.typ != pgwire.Parse && m.typ != pgwire.Bind {
		// A standby's error at Execute sends the batch to the primary anyway.
		if x.send(slot, m, b, at, false); m.typ == pgwire.Execute && slot == Primary {
			s.responses[len(s.responses)-1].auto = a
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
	s.push(pendingResponse{kind: pgwire.Bind, st: m.st, changeSeq: x.input.queued[0].changeSeq, auto: a})
}

var parseComplete = pgwire.AppendEmpty(nil, pgwire.ParseComplete)

// completeParse answers the client's Parse when the server has completed the Bind e (rule 3).
func (x *exchange) completeParse(slot Slot, e *pendingResponse) {
	x.statements.confirm(e.changeSeq)
	if x.shouldForwardResponse(slot, pgwire.ParseComplete, nil) {
		x.toClient(slot, parseComplete)
	}
}

// preparedReadFailed handles an error that a prepared plain read has received (rule 4). It
// returns true if the batch runs again, and false if the client must receive the error.
func (c *Core) preparedReadFailed(s *server, a *autoStatement, code string) (again bool) {
	simple := c.exchange.runsParameterized()
	if e := s.next(); e.kind == pgwire.Execute {
		retries := pgerrcode.IsDataException(code) || simple && (s.slot == Primary || !recoveryError(code))
		if !retries || c.exchange.resultSent() {
			e.auto = nil // the error is handled like that of any other statement
			return false
		}
	}
	if code != pgerrcode.QueryCanceled && (code != pgerrcode.LockNotAvailable || s.slot == Standby) {
		if simple && !mayPass(code) {
			c.exchange.suspectStatement(a)
		}
		s.dropToSync()
		c.runAgain(s, a)
		return true
	}
	// The client receives no ParseComplete, and a failed Parse drops the previous unnamed statement.
	for i := s.head; i < len(s.responses); i++ {
		c.statements.confirmDropped(s.responses[i].changeSeq)
	}
	return false
}

// runAgain abandons the plain read that uses the statement a on s, and sends the client's own messages to the
// primary.
func (c *Core) runAgain(s *server, a *autoStatement) {
	s.invalidate(a.name, a.version)
	for i := s.head; i < len(s.responses); i++ {
		c.exchange.endRead(&s.responses[i], false)
	}
	if s.slot == Primary { // replayOnPrimary does this for a standby
		s.hideResponses()
	}
	c.env.NoteRead(a.hash, RunAgain)
	c.replayOnPrimary()
}
